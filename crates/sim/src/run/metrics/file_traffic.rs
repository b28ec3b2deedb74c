//! Attributes the network traffic of a simulation to the files that caused it.

use std::collections::BTreeMap;

use muster_proto::Digest;
use muster_proto::task::Template;

use crate::run::metrics::ActorLevel;
use crate::run::report::FileReport;
use crate::run::submits::named_input;
use crate::scenario::Scenario;

/// Counts the traffic of each shared input, and the totals of single-task inputs and of results.
#[derive(Debug)]
pub(super) struct FileTraffic {
    shared: BTreeMap<Digest, FileReport>,
    single_task_inputs: FileReport,
    results: FileReport,
}

impl FileTraffic {
    /// Creates the counters. Where the scenario lists its tasks (jobs) individually, a file gets
    /// its own counter if several tasks read it and no task writes it.
    pub fn new(scenario: &Scenario) -> FileTraffic {
        let mut shared = BTreeMap::new();
        for work in &scenario.work {
            // A job's `links` hold its dependencies and files.
            let links = work.listed().iter().flat_map(|job| &job.links);
            for file in links
                .flat_map(|links| &links.inputs)
                .filter(|input| input.reader_count > 1 && input.writer.is_none())
            {
                let input = named_input(work, file);
                shared.entry(input.file.digest).or_insert_with(|| FileReport {
                    name: input.name.to_string(),
                    bytes: input.file.bytes,
                    ..FileReport::default()
                });
            }
        }
        let aggregate = |name: &str| FileReport { name: name.to_owned(), ..FileReport::default() };
        FileTraffic {
            shared,
            single_task_inputs: aggregate("inputs of single tasks"),
            results: aggregate("results"),
        }
    }

    /// Adds a counter for each input in `template`, the settings that all tasks of a submit share.
    pub fn add_shared_inputs(&mut self, template: &Template) {
        for input in &template.inputs {
            let entry = self.shared.entry(input.file.digest);
            entry.or_insert_with(|| FileReport {
                name: format!("{}, {}", template.category, input.name),
                bytes: input.file.bytes,
                ..FileReport::default()
            });
        }
    }

    /// Counts a file that arrived at a process whose role is `level`. A file without its own
    /// counter is an input if it came from the parent, and otherwise a result.
    pub fn file_arrived(
        &mut self,
        digest: Digest,
        bytes: u64,
        level: ActorLevel,
        from_parent: bool,
    ) {
        let aggregate = if from_parent { &mut self.single_task_inputs } else { &mut self.results };
        let report = self.shared.get_mut(&digest).unwrap_or(aggregate);
        match level {
            ActorLevel::Worker { .. } => report.to_workers += 1,
            ActorLevel::Foreman => report.to_foremen += 1,
            ActorLevel::Master => report.to_masters += 1,
            // Ignore downloads by users, whose links are not reported.
            ActorLevel::User => return,
        }
        report.crossed_bytes += bytes;
    }

    /// Returns the files that caused most traffic, at most [`REPORTED_MAX`].
    pub fn reports(&self) -> Vec<FileReport> {
        let all = self.shared.values().chain([&self.single_task_inputs, &self.results]);
        let transferred = all.filter(|file| file.crossed_bytes > 0);
        let mut transferred: Vec<FileReport> = transferred.cloned().collect();
        transferred.sort_by_key(|file| std::cmp::Reverse(file.crossed_bytes));
        transferred.truncate(REPORTED_MAX);
        transferred
    }
}

/// Maximum number of files in a report.
const REPORTED_MAX: usize = 20;
