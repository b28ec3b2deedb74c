//! Connects a command with the declared outputs of the steps that it waits for.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::TaskId;
use muster_proto::text::script::Redirection;
use muster_proto::text::shell::quote_line;
use muster_store::glob::PathPattern;
use muster_study::dependency::{FINISHED_ELSEWHERE, StepWait, TaskDependency};
use muster_study::paths::{normalize, with_directories};
use muster_study::records::run_record::RunStart;

use super::{Ensemble, EnsembleSpec};
use crate::arguments::{CommandWord, Row};
use crate::command_files::parts_of;
use crate::task_options::values::parse_name;

impl EnsembleSpec {
    /// Replaces each `{@NAME}` in the command with `outputs_of(NAME)`, and returns the names.
    ///
    /// # Errors
    /// Returns the error of `outputs_of`.
    pub fn insert_step_outputs<E>(
        &mut self,
        mut outputs_of: impl FnMut(&str) -> Result<Vec<String>, E>,
    ) -> Result<Vec<String>, E> {
        let mut names = Vec::new();
        let is_line = self.command.get(1).is_none_or(|word| word.starts_with(":::"));
        for (index, word) in std::mem::take(&mut self.command).into_iter().enumerate() {
            let mut text = String::new();
            let mut rest = word.as_str();
            let mut words = None;
            while let Some((before, after)) = rest.split_once("{@") {
                text += before;
                let Some((name, after)) =
                    after.split_once('}').filter(|(name, _)| parse_name(name).is_ok())
                else {
                    text += "{@";
                    rest = after;
                    continue;
                };
                let mut outputs = outputs_of(name)?;
                // A name that begins with a dash would be taken for an option.
                outputs
                    .iter_mut()
                    .filter(|path| path.starts_with('-'))
                    .for_each(|path| path.insert_str(0, "./"));
                names.push(name.to_owned());
                rest = after;
                if word.len() == name.len() + "{@}".len() && !(is_line && index == 0) {
                    words = Some(outputs);
                } else {
                    text += &quote_line(&outputs);
                }
            }
            self.command.extend(words.unwrap_or_else(|| vec![text + rest]));
        }
        Ok(names)
    }
}

impl Ensemble {
    /// Returns the dependencies for `--after-each`, given the `predecessors` with their outputs.
    ///
    /// A task waits for the predecessors whose outputs it names. If it names none, it waits for the
    /// predecessor at its own position.
    pub fn pair_with(&self, predecessors: &[(TaskId, Vec<String>)]) -> Vec<TaskDependency> {
        let writers = index_writers(predecessors);
        let by_position = Vec::from_iter(predecessors.iter().map(|(task, _)| *task));
        let mut awaited = Vec::new();
        let mut has_match = false;
        for position in (0..self.task_count()).take_while(|_| !writers.is_empty()) {
            let row = self.sources.row(position).unwrap_or_else(Row::empty);
            let mut tasks = find_writers(self.words_and_inputs(Some(&row)), &writers);
            has_match |= !tasks.is_empty();
            if tasks.is_empty() {
                let Some(task) = by_position.get(position as usize) else { break };
                tasks.push(*task);
            }
            awaited.push(tasks);
        }
        if !has_match {
            return StepWait::Each.on(&by_position);
        }
        wait_for_each(&awaited)
    }

    /// Makes each task wait for those rows of one step whose files it names. `predecessors` has these
    /// rows, and `unnamed` the step's other files, whose readers wait for all rows. Returns `None` if no
    /// task names any file.
    pub fn wait_for_named_files(
        &self,
        predecessors: &[(TaskId, Vec<String>)],
        mut unnamed: Vec<String>,
        start: &RunStart,
    ) -> Option<Vec<TaskDependency>> {
        let words_of = |row: Option<&Row>| {
            let read = self.words_and_inputs(row).filter(|word| {
                word.redirection.is_none_or(|kind| kind == Redirection::Read)
                    && !self.has_output_named(&word.text)
            });
            Vec::from_iter(read.map(|word| CommandWord {
                text: start.recorded_text(&word.text),
                pattern: word.pattern.as_ref().map(|pattern| start.recorded_text(pattern)),
                ..word
            }))
        };
        // The first list is for the words that all rows share.
        let find = |find_in: &dyn Fn(Vec<CommandWord>) -> Vec<TaskId>| {
            let rows = (0..self.task_count()).map_while(|position| self.sources.row(position));
            let words = [words_of(None)].into_iter().chain(rows.map(|row| words_of(Some(&row))));
            Some(Vec::from_iter(words.map(find_in)))
                .filter(|all| all.iter().any(|tasks| !tasks.is_empty()))
        };
        let writers = index_writers(predecessors);
        let has_one_writer = |path: &str| writers.get(path).is_some_and(Option::is_some);
        unnamed.retain(|path| !with_directories(path).any(has_one_writer));
        let unnamed = index_writers(&[(FINISHED_ELSEWHERE, unnamed)]);
        if !unnamed.is_empty() && find(&|words| find_writers(words.into_iter(), &unnamed)).is_some()
        {
            return Some(
                StepWait::Succeeded.on(&Vec::from_iter(predecessors.iter().map(|(task, _)| *task))),
            );
        }
        let mut awaited = find(&|words| find_writers(words.into_iter(), &writers))
            .or_else(|| find(&|words| find_writers_below(&words, &writers)))?;
        let mut shared = awaited.remove(0);
        // A row that has never run may write a file that a wildcard or a new row needs.
        let unknown = predecessors.iter().filter(|(_, files)| files.is_empty());
        let unknown = Vec::from_iter(unknown.map(|(task, _)| *task));
        if shared.is_empty() {
            awaited
                .iter_mut()
                .filter(|tasks| tasks.is_empty())
                .for_each(|tasks| tasks.clone_from(&unknown));
        } else {
            shared.extend(unknown);
        }
        Some([StepWait::Succeeded.on(&shared), wait_for_each(&awaited)].concat())
    }

    /// Returns the words and the inputs that only `row` has, or else those that all rows share.
    fn words_and_inputs(&self, row: Option<&Row>) -> impl Iterator<Item = CommandWord> {
        let inputs = self.inputs.iter().chain(&self.inputs_in_place);
        let inputs = inputs.filter(move |input| input.has_placeholders() == row.is_some());
        let values = row.into_iter().flat_map(|row| row.values.iter().cloned());
        (self.words_of(row).into_iter())
            .chain(values.map(CommandWord::literal))
            .chain(inputs.filter_map(move |input| input.as_word(row.unwrap_or(&Row::empty()))))
    }
}

/// The task that declares each path, or `None` if several do.
type Writers = BTreeMap<String, Option<TaskId>>;

fn index_writers(predecessors: &[(TaskId, Vec<String>)]) -> Writers {
    let mut writers = Writers::new();
    for (task, outputs) in predecessors {
        for path in outputs {
            writers
                .entry(normalize(path))
                .and_modify(|writer| *writer = writer.filter(|writer| writer == task))
                .or_insert(Some(*task));
        }
    }
    writers
}

/// Returns the dependencies by which the nth task waits for all tasks in `awaited[n]`.
fn wait_for_each(awaited: &[Vec<TaskId>]) -> Vec<TaskDependency> {
    let list = |index| {
        let task_of = |tasks: &Vec<TaskId>| {
            *tasks.get(index).or(tasks.first()).unwrap_or(&FINISHED_ELSEWHERE)
        };
        StepWait::Each.on(&Vec::from_iter(awaited.iter().map(task_of)))
    };
    (0..awaited.iter().map(Vec::len).max().unwrap_or(0)).flat_map(list).collect()
}

/// Returns the tasks among `writers` that have files in the directories that `words` name.
fn find_writers_below(words: &[CommandWord], writers: &Writers) -> Vec<TaskId> {
    let mut tasks = BTreeSet::new();
    for word in words {
        let prefix = format!("{}/", normalize(&word.text));
        let below =
            writers.range(prefix.clone()..).take_while(|(path, _)| path.starts_with(&prefix));
        tasks.extend(below.filter_map(|(_, task)| *task));
    }
    tasks.into_iter().collect()
}

/// Returns the tasks among `writers` whose outputs `words` name.
fn find_writers(words: impl Iterator<Item = CommandWord>, writers: &Writers) -> Vec<TaskId> {
    let mut tasks = BTreeSet::new();
    for word in words {
        if let Some(wildcard) = &word.pattern {
            let wildcard = wildcard.trim_start_matches("./");
            let pattern = PathPattern::new(wildcard);
            let prefix = wildcard.split(['*', '?', '[']).next().unwrap_or_default();
            let candidates =
                writers.range(prefix.to_owned()..).take_while(|(path, _)| path.starts_with(prefix));
            tasks.extend(
                candidates.filter(|(path, _)| pattern.covers(path)).filter_map(|(_, task)| *task),
            );
        }
        for path in [word.text.as_str()].into_iter().chain(parts_of(&word.text)).map(normalize) {
            tasks.extend(with_directories(&path).find_map(|path| *writers.get(path)?));
        }
    }
    tasks.into_iter().collect()
}
