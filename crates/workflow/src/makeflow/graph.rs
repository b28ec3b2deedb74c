//! The dependency graph: which rule produces each file, and which rules read it.

use std::collections::BTreeSet;

use super::{Makeflow, SyntaxError};

/// The dependency graph of a workflow's rules and files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Graph {
    /// The rule that makes each file.
    makers: Vec<Option<u32>>,
    /// Files that a rule reads in its own output directory. No rule makes them.
    sources: BTreeSet<u32>,
    /// The direct successors of each rule.
    pub followers: Vec<Vec<u32>>,
    /// The direct predecessors of each rule.
    pub needed: Vec<Vec<u32>>,
}

/// The reason why a workflow's rules have no valid order.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GraphError {
    /// Two rules make a file.
    #[error("{file} is made by two rules: {first} and {second}")]
    ConflictingInputName {
        file: String,
        first: String,
        second: String,
    },
    /// Rules need each other's files.
    #[error("these rules form a dependency cycle: {0}")]
    Cycle(String),
    /// The text cannot be read.
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
}

impl Graph {
    /// Orders the rules of a workflow.
    ///
    /// # Errors
    /// Fails if two rules make the same file, or the rules form a cycle.
    pub fn of(makeflow: &Makeflow) -> Result<Graph, GraphError> {
        let mut makers: Vec<Option<u32>> = vec![None; makeflow.files.len()];
        for (number, rule) in (0..).zip(&makeflow.rules) {
            for output in &rule.outputs {
                let before = makers[output.file as usize].replace(number);
                if let Some(before) = before.filter(|before| *before != number) {
                    return Err(GraphError::ConflictingInputName {
                        file: makeflow.name(output).to_owned(),
                        first: describe(makeflow, before),
                        second: describe(makeflow, number),
                    });
                }
            }
        }
        let mut graph = Graph {
            followers: vec![Vec::new(); makeflow.rules.len()],
            needed: vec![Vec::new(); makeflow.rules.len()],
            makers,
            sources: BTreeSet::new(),
        };
        for (number, rule) in (0..).zip(&makeflow.rules) {
            for input in &rule.inputs {
                let is_named = graph.makers[input.file as usize].is_some();
                if !is_named && graph.maker_of(makeflow, input.file) == Some(number) {
                    graph.sources.insert(input.file);
                }
            }
        }
        for (number, rule) in (0..).zip(&makeflow.rules) {
            let makers = rule.inputs.iter();
            let makers = makers.filter_map(|input| graph.maker_of(makeflow, input.file));
            let mut needed: Vec<u32> = makers.collect();
            needed.sort_unstable();
            needed.dedup();
            for maker in &needed {
                graph.followers[*maker as usize].push(number);
            }
            graph.needed[number as usize] = needed;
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

    /// The rule that makes a file, or a directory above it.
    pub fn maker_of(&self, makeflow: &Makeflow, file: u32) -> Option<u32> {
        if let Some(maker) = self.makers[file as usize] {
            return Some(maker);
        }
        if self.sources.contains(&file) {
            return None;
        }
        let mut name = makeflow.files.name(file);
        while let Some((above, _)) = name.rsplit_once('/') {
            let directory = makeflow.files.find(above);
            if let Some(maker) = directory.and_then(|file| self.makers[file as usize]) {
                return Some(maker);
            }
            name = above;
        }
        None
    }

    /// Returns rules that wait for each other, if any.
    fn find_cycle(&self) -> Option<Vec<u32>> {
        let mut missing: Vec<usize> = self.needed.iter().map(Vec::len).collect();
        let numbers = 0..u32::try_from(missing.len()).unwrap_or(u32::MAX);
        let mut ready: Vec<u32> = numbers
            .filter(|rule| missing[*rule as usize] == 0)
            .collect();
        while let Some(rule) = ready.pop() {
            for follower in &self.followers[rule as usize] {
                missing[*follower as usize] -= 1;
                if missing[*follower as usize] == 0 {
                    ready.push(*follower);
                }
            }
        }
        // Every remaining rule depends on another remaining rule, so following the dependencies
        // leads to a cycle.
        let mut rule = u32::try_from(missing.iter().position(|missing| *missing > 0)?).ok()?;
        let mut path = Vec::new();
        loop {
            if let Some(start) = path.iter().position(|before| *before == rule) {
                return Some(path.split_off(start));
            }
            path.push(rule);
            let needed = &self.needed[rule as usize];
            rule = *needed.iter().find(|rule| missing[**rule as usize] > 0)?;
        }
    }

    /// Returns the rules in dependency order, completing one branch before starting the next so
    /// that few files are needed at a time.
    pub fn order(&self) -> Vec<u32> {
        let mut order = Vec::with_capacity(self.needed.len());
        let mut is_known = vec![false; self.needed.len()];
        let numbers = 0..u32::try_from(self.needed.len()).unwrap_or(u32::MAX);
        let last = numbers.filter(|rule| self.followers[*rule as usize].is_empty());
        for last in last {
            // Each entry is a rule and the number of its dependencies that are already ordered.
            let mut open = vec![(last, 0)];
            is_known[last as usize] = true;
            while let Some((rule, next)) = open.last_mut() {
                match self.needed[*rule as usize].get(*next) {
                    Some(needed) => {
                        *next += 1;
                        if !std::mem::replace(&mut is_known[*needed as usize], true) {
                            open.push((*needed, 0));
                        }
                    }
                    None => {
                        order.push(*rule);
                        open.pop();
                    }
                }
            }
        }
        order
    }
}

/// Names a rule for use in messages.
fn describe(makeflow: &Makeflow, rule: u32) -> String {
    let rule = &makeflow.rules[rule as usize];
    let made = rule
        .outputs
        .first()
        .map_or("", |output| makeflow.name(output));
    match rule.line {
        0 => made.to_owned(),
        line => format!("{made} (line {line})"),
    }
}
