//! The dependency graph: which rule produces each file, and which rules read it.
//!
//! Files and rules are identified by their indices. A file's *producer* is the rule that writes the
//! file. A rule's *predecessors* are the producers of its inputs, and its *successors* are the
//! rules that read its outputs.

use std::collections::BTreeSet;

use super::{Makeflow, SyntaxError};

/// The dependency graph of a workflow's rules and files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Graph {
    /// The rule that produces each file, by file index.
    producers: Vec<Option<u32>>,
    /// Files that a rule reads from inside its own output directory. They are treated as having no
    /// producer, because the rule would otherwise depend on itself.
    inputs_in_own_output: BTreeSet<u32>,
    /// The direct successors of each rule.
    pub successors: Vec<Vec<u32>>,
    /// The direct predecessors of each rule.
    pub predecessors: Vec<Vec<u32>>,
}

/// The reason why a workflow's rules have no valid order.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GraphError {
    /// Two rules produce the same file.
    #[error("{file} is made by two rules: {first} and {second}")]
    DuplicateProducer { file: String, first: String, second: String },
    /// The rules form a dependency cycle.
    #[error("these rules form a dependency cycle: {0}")]
    Cycle(String),
    /// The workflow has a syntax error.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
}

impl Graph {
    /// Builds the dependency graph of a workflow.
    ///
    /// # Errors
    /// Fails if two rules make the same file, or the rules form a cycle.
    pub fn of(makeflow: &Makeflow) -> Result<Graph, GraphError> {
        let mut producers: Vec<Option<u32>> = vec![None; makeflow.files.len()];
        for (number, rule) in (0..).zip(&makeflow.rules) {
            for output in &rule.outputs {
                let previous = producers[output.file as usize].replace(number);
                if let Some(previous) = previous.filter(|previous| *previous != number) {
                    return Err(GraphError::DuplicateProducer {
                        file: makeflow.name(output).to_owned(),
                        first: describe(makeflow, previous),
                        second: describe(makeflow, number),
                    });
                }
            }
        }
        let mut graph = Graph {
            successors: vec![Vec::new(); makeflow.rules.len()],
            predecessors: vec![Vec::new(); makeflow.rules.len()],
            producers,
            inputs_in_own_output: BTreeSet::new(),
        };
        for (number, rule) in (0..).zip(&makeflow.rules) {
            for input in &rule.inputs {
                let is_declared_output = graph.producers[input.file as usize].is_some();
                if !is_declared_output && graph.producer_of(makeflow, input.file) == Some(number) {
                    graph.inputs_in_own_output.insert(input.file);
                }
            }
        }
        for (number, rule) in (0..).zip(&makeflow.rules) {
            let producers = rule.inputs.iter();
            let producers = producers.filter_map(|input| graph.producer_of(makeflow, input.file));
            let mut rule_predecessors: Vec<u32> = producers.collect();
            rule_predecessors.sort_unstable();
            rule_predecessors.dedup();
            for producer in &rule_predecessors {
                graph.successors[*producer as usize].push(number);
            }
            graph.predecessors[number as usize] = rule_predecessors;
        }
        match graph.find_cycle() {
            Some(cycle) => {
                let rules: Vec<String> =
                    cycle.iter().map(|rule| describe(makeflow, *rule)).collect();
                Err(GraphError::Cycle(rules.join(", ")))
            }
            None => Ok(graph),
        }
    }

    /// Returns the rule that produces a file or one of its ancestor directories.
    pub fn producer_of(&self, makeflow: &Makeflow, file: u32) -> Option<u32> {
        if let Some(producer) = self.producers[file as usize] {
            return Some(producer);
        }
        if self.inputs_in_own_output.contains(&file) {
            return None;
        }
        let mut name = makeflow.files.name(file);
        while let Some((parent, _)) = name.rsplit_once('/') {
            let directory = makeflow.files.find(parent);
            if let Some(producer) = directory.and_then(|file| self.producers[file as usize]) {
                return Some(producer);
            }
            name = parent;
        }
        None
    }

    /// Returns the rules of one dependency cycle, if there is any.
    fn find_cycle(&self) -> Option<Vec<u32>> {
        // Repeatedly remove the rules that have no predecessors left. `unmet[rule]` is the number
        // of the rule's predecessors that have not been removed yet.
        let mut unmet: Vec<usize> = self.predecessors.iter().map(Vec::len).collect();
        let numbers = 0..u32::try_from(unmet.len()).unwrap_or(u32::MAX);
        let mut ready: Vec<u32> = numbers.filter(|rule| unmet[*rule as usize] == 0).collect();
        while let Some(rule) = ready.pop() {
            for successor in &self.successors[rule as usize] {
                unmet[*successor as usize] -= 1;
                if unmet[*successor as usize] == 0 {
                    ready.push(*successor);
                }
            }
        }
        // Every remaining rule depends on another remaining rule, so following the dependencies
        // leads to a cycle.
        let mut rule = u32::try_from(unmet.iter().position(|unmet| *unmet > 0)?).ok()?;
        let mut path = Vec::new();
        loop {
            if let Some(start) = path.iter().position(|previous| *previous == rule) {
                return Some(path.split_off(start));
            }
            path.push(rule);
            let rule_predecessors = &self.predecessors[rule as usize];
            rule = *rule_predecessors.iter().find(|rule| unmet[**rule as usize] > 0)?;
        }
    }

    /// Returns the rules in dependency order, completing one branch before starting the next so
    /// that few files are needed at a time.
    pub fn order(&self) -> Vec<u32> {
        let mut order = Vec::with_capacity(self.predecessors.len());
        let mut is_visited = vec![false; self.predecessors.len()];
        let numbers = 0..u32::try_from(self.predecessors.len()).unwrap_or(u32::MAX);
        // Search depth-first from each rule that has no successors.
        let sinks = numbers.filter(|rule| self.successors[*rule as usize].is_empty());
        for sink in sinks {
            // Each entry is a rule and the number of its predecessors that are already ordered.
            let mut stack = vec![(sink, 0)];
            is_visited[sink as usize] = true;
            while let Some((rule, next)) = stack.last_mut() {
                match self.predecessors[*rule as usize].get(*next) {
                    Some(predecessor) => {
                        *next += 1;
                        if !std::mem::replace(&mut is_visited[*predecessor as usize], true) {
                            stack.push((*predecessor, 0));
                        }
                    }
                    None => {
                        order.push(*rule);
                        stack.pop();
                    }
                }
            }
        }
        order
    }

    /// Returns the rules in the order in which they should start: the longest remaining path first,
    /// so that no chain is left to run alone at the end. Ties keep their place in [`Graph::order`].
    pub fn start_order(&self) -> Vec<u32> {
        let mut order = self.order();
        let mut remaining = vec![0_u32; self.successors.len()];
        for rule in order.iter().rev().map(|rule| *rule as usize) {
            let paths = self.successors[rule].iter().map(|next| remaining[*next as usize] + 1);
            remaining[rule] = paths.max().unwrap_or(0);
        }
        order.sort_by_key(|rule| std::cmp::Reverse(remaining[*rule as usize]));
        order
    }
}

/// Names a rule for use in messages.
fn describe(makeflow: &Makeflow, rule: u32) -> String {
    let rule = &makeflow.rules[rule as usize];
    let first_output = rule.outputs.first().map_or("", |output| makeflow.name(output));
    match rule.line {
        // The rules of a JSON workflow have no line numbers.
        0 => first_output.to_owned(),
        line => format!("{first_output} (line {line})"),
    }
}
