//! A scientist who edits a study, meets mishaps, repairs the study and checks the results.
//!
//! A sequence is a series of episodes. Each episode ends with an idle project, and only a gate
//! keeps a task running across commands. The checks hold however the other tasks are timed.

mod edits;
mod mishaps;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use muster_proto::rng::Rng;

use super::starts::{Repeats, StartBound};
use super::study::{Row, Sample, Study};
use super::terminal::Terminal;

const EPISODES: usize = 4;
/// The exit statuses of a wait: success, failed tasks, and cancelled tasks.
const ANY_OUTCOME: [i32; 3] = [0, 1, 5];
/// The resume options that repeat failed rows.
const REPAIRING_OPTIONS: [&str; 2] = ["--resume-changed", "--resume-failed"];

pub struct User<'a, 'b> {
    terminal: &'a mut Terminal<'b>,
    rng: Rng,
    study: Study,
    bound: StartBound,
    /// The command line with which each step was last submitted.
    submitted_lines: BTreeMap<usize, String>,
    /// The sheet that each step has last read.
    submitted_sheets: BTreeMap<usize, Vec<Sample>>,
    /// The earlier values of each file and cell, to which an edit can return.
    earlier_values: BTreeMap<String, Vec<String>>,
    /// The number in the newest value.
    last_value: u64,
    /// The outputs that the user has deleted and not seen again.
    deleted: BTreeSet<String>,
    /// How many lines of the ledger have been checked.
    checked_lines: usize,
    is_idle: bool,
    /// Whether a wait has ended since the last submit.
    is_downloaded: bool,
    /// Whether the last command was a wait that found every wanted row up to date.
    is_finished: bool,
}

impl<'a, 'b> User<'a, 'b> {
    pub fn new(terminal: &'a mut Terminal<'b>, seed: u64) -> User<'a, 'b> {
        let mut rng = Rng::new(seed);
        let study = Study::draw(&mut rng);
        let commands = study.versions.keys().map(|file| study.file_command(file));
        terminal.shell(&Vec::from_iter(commands.chain([study.sheet_command()])).join("\n"));
        User {
            terminal,
            rng,
            study,
            bound: StartBound::default(),
            submitted_lines: BTreeMap::new(),
            submitted_sheets: BTreeMap::new(),
            earlier_values: BTreeMap::new(),
            last_value: 0,
            deleted: BTreeSet::new(),
            checked_lines: 0,
            is_idle: true,
            is_downloaded: true,
            is_finished: false,
        }
    }

    pub fn play(&mut self) {
        // Some studies begin with a mishap, before any step has a result.
        if self.rng.permille(750) {
            self.edit_some(0..2);
            self.submit(self.all_steps(), "");
            self.settle();
        }
        for _ in 0..EPISODES {
            if self.is_finished && self.rng.permille(100) {
                self.keep_outdated();
            }
            self.edit_some(0..3);
            match self.rng.below(10) {
                0..=2 => self.repair(),
                3 | 4 => {
                    self.submit_some();
                    self.settle();
                }
                5 => self.fail_for_a_while(),
                6 => self.delete_output(),
                _ => self.act_while_a_task_runs(),
            }
        }
        self.correct_bad_values();
        self.repair();
        assert!(self.is_finished, "the corrected study is not finished");
        // The bound allows this repair to start nothing but the rows of deleted outputs.
        self.repair();
    }

    /// Brings the study up to date, and checks the exit status and the files against a clean run.
    fn repair(&mut self) {
        if self.rng.permille(200) {
            self.run_or_submit_all("--resume");
            let is_certain = self.study.all_rows().iter().all(|row| self.bound.is_current(row));
            if is_certain {
                return self.check_repair(&BTreeSet::new());
            }
            // `--resume` does not repeat failures, so another command has to follow.
            self.wait();
        }
        if self.can_retry() && self.rng.permille(650) {
            self.retry();
            self.check_repair(&self.deleted.clone());
        } else {
            let option = *self.rng.pick(&REPAIRING_OPTIONS);
            self.run_or_submit_all(option);
            self.check_repair(&BTreeSet::new());
        }
    }

    fn check_repair(&mut self, may_be_missing: &BTreeSet<String>) {
        let clean = self.terminal.run_clean(&self.study);
        let has_succeeded = clean.len() == self.study.all_rows().len();
        self.terminal.muster("wait .", &[i32::from(!has_succeeded)]);
        self.compare_files(&clean, may_be_missing);
        self.on_idle();
        self.is_downloaded = true;
        self.is_finished = has_succeeded;
    }

    /// Lets all tasks end, with or without downloading their results.
    fn settle(&mut self) {
        if self.rng.permille(500) {
            self.wait();
        } else {
            self.terminal.wait_until_idle();
            self.on_idle();
        }
    }

    /// Runs `wait .` at a time when the study need not be up to date.
    fn wait(&mut self) {
        let status = self.terminal.muster("wait .", &ANY_OUTCOME).code;
        // A wait reads no inputs, so it cannot know of edits that no command has seen.
        let rows = self.study.all_rows();
        if status == Some(0) && rows.iter().all(|row| self.bound.is_submitted(row)) {
            let clean = self.terminal.run_clean(&self.study);
            assert_eq!(clean.len(), rows.len(), "the wait succeeds, but the clean run fails");
            self.compare_files(&clean, &self.deleted);
        }
        self.on_idle();
        self.is_downloaded = true;
    }

    fn compare_files(&self, clean: &BTreeMap<String, String>, may_be_missing: &BTreeSet<String>) {
        for (output, expected) in clean {
            let actual = self.terminal.read_output(output);
            if actual.is_some() || !may_be_missing.contains(output) {
                assert_eq!(actual.as_ref(), Some(expected), "{output} differs from the clean run");
            }
        }
    }

    fn on_idle(&mut self) {
        let ledger = self.terminal.ledger();
        let new_lines = ledger[self.checked_lines..].iter();
        let started = Vec::from_iter(new_lines.filter_map(|line| line.strip_prefix("started ")));
        self.bound.on_idle(&started);
        self.checked_lines = ledger.len();
        self.deleted.retain(|output| self.terminal.read_output(output).is_none());
        self.is_idle = true;
    }

    /// Submits what is out of date, in any way that also repeats failed rows.
    fn resume(&mut self) {
        if self.can_retry() && self.rng.permille(500) {
            self.retry();
        } else {
            let option = *self.rng.pick(&REPAIRING_OPTIONS);
            self.submit(self.all_steps(), option);
        }
    }

    /// Returns whether `retry .` reaches every step that is out of date, with its present command.
    fn can_retry(&self) -> bool {
        let mut is_resumed = Vec::new();
        self.study.steps.iter().enumerate().all(|(index, step)| {
            let rows = self.study.rows(index);
            is_resumed.push(
                step.is_named
                    || step.predecessor.is_some_and(|earlier| is_resumed[earlier])
                    || rows.iter().any(|row| self.has_failed(row)),
            );
            let is_complete =
                |row: &Row| self.bound.is_current(row) && !self.deleted.contains(&row.output);
            let is_untouched = self.has_read_sheet(index) && rows.iter().all(is_complete);
            self.submitted_lines.get(&index) == Some(&self.study.command_line(index))
                && (is_resumed[index] || is_untouched)
        })
    }

    /// Returns whether the last try of `row` is known to have failed or been stopped.
    fn has_failed(&self, row: &Row) -> bool {
        let ledger = self.terminal.ledger();
        let suffix = format!(" {}", row.output);
        let last_event = ledger.iter().rev().find_map(|line| line.strip_suffix(&suffix));
        self.is_idle && matches!(last_event, Some("failed" | "stopped"))
    }

    fn has_read_sheet(&self, index: usize) -> bool {
        self.submitted_sheets.get(&index) == Some(&self.study.sheet)
    }

    fn retry(&mut self) {
        // A deleted output is made again only for a row that runs. Its other readers may then run
        // too, and need further deleted outputs.
        let rows = self.study.all_rows();
        let mut running = BTreeSet::new();
        for _ in 0..rows.len() {
            for row in &rows {
                let reads_new_file = row.predecessors.iter().any(|file| running.contains(file));
                if reads_new_file || running.contains(&row.output) || !self.bound.is_current(row) {
                    let needed =
                        row.predecessors.iter().filter(|file| self.deleted.contains(*file));
                    running.extend(needed.chain([&row.output]));
                }
            }
        }
        for row in rows.iter().filter(|row| running.contains(&row.output)) {
            self.bound.on_submit(row, Repeats::All);
        }
        self.submitted_sheets =
            self.all_steps().map(|index| (index, self.study.sheet.clone())).collect();
        self.is_idle = false;
        self.is_downloaded = false;
        self.is_finished = false;
        self.terminal.muster("retry .", &[0]);
    }

    /// Repeats the commands of some steps, with or without a resume option.
    fn submit_some(&mut self) {
        let count = self.study.steps.len() as u64;
        let mut first = self.rng.below(count) as usize;
        let last = self.rng.between(first as u64, count - 1) as usize;
        let mut option = *self.rng.pick(&["", "", "--resume", "--resume-changed"]);
        if !self.deleted.is_empty() {
            option = "--resume-changed";
        }
        // The earlier steps must provide the files that the submitted steps read.
        if !self.deleted.is_empty() || !(0..first).all(|index| self.has_read_sheet(index)) {
            first = 0;
        }
        // `here` selects the previous command.
        let steps = &self.study.steps;
        while let Some(earlier) = steps[first].predecessor.filter(|index| !steps[*index].is_named) {
            first = earlier;
        }
        self.submit(first..last + 1, option);
    }

    fn run_or_submit_all(&mut self, option: &str) {
        if self.rng.permille(800) {
            return self.submit(self.all_steps(), option);
        }
        for index in self.all_steps() {
            let line = self.prepare_submit(index, option);
            self.terminal.muster(&format!("run --on p {line}"), &[0, 1]);
        }
    }

    fn submit(&mut self, steps: Range<usize>, option: &str) {
        let statuses: &[_] = if option == "--resume" { &[0, 1] } else { &[0] };
        for index in steps {
            let line = self.prepare_submit(index, option);
            self.terminal.muster(&format!("submit {line}"), statuses);
        }
    }

    /// Tells the model that a step is about to be submitted, and returns the command line.
    fn prepare_submit(&mut self, index: usize, option: &str) -> String {
        let repeats = match option {
            "" if !self.study.steps[index].is_named => Repeats::All,
            "" | "--resume" => Repeats::PerhapsUnsuccessful,
            _ => Repeats::Unsuccessful,
        };
        for row in self.study.rows(index) {
            let is_missing = self.deleted.contains(&row.output) && self.bound.is_current(&row);
            self.bound.on_submit(&row, if is_missing { Repeats::All } else { repeats });
        }
        let line = self.study.command_line(index);
        self.submitted_lines.insert(index, line.clone());
        self.submitted_sheets.insert(index, self.study.sheet.clone());
        self.is_idle = false;
        self.is_downloaded = false;
        self.is_finished = false;
        format!("{option} {line}").trim_start().to_owned()
    }

    fn all_steps(&self) -> Range<usize> {
        0..self.study.steps.len()
    }

    fn pick_index(&mut self, count: usize) -> usize {
        self.rng.below(count as u64) as usize
    }
}
