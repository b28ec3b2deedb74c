//! The user's changes to inputs, programs, commands and the sample sheet.

use std::ops::Range;

use super::User;
use crate::reruns::step_model::study::{BAD, SAMPLES, Sample, Source};

impl User<'_, '_> {
    /// Makes a number of random edits that lies in `counts`.
    pub(super) fn edit_some(&mut self, counts: Range<u64>) {
        for _ in 0..self.rng.between(counts.start, counts.end - 1) {
            let step = self.pick_index(self.study.steps.len());
            let line = self.pick_index(self.study.sheet.len());
            match self.rng.below(14) {
                0..=2 => self.edit_file(&format!("{}.in", self.study.sheet[line].name)),
                3 => self.edit_file("ref"),
                4 | 5 => self.edit_file(self.study.steps[step].name),
                6 | 7 => self.study.steps[step].parameter ^= self.rng.between(1, 3),
                8 => self.study.steps[step].priority += 1,
                9 | 10 => self.edit_cell(line),
                11 => self.add_sample(line),
                12 if self.can_remove_sample() => self.remove_sample(line),
                _ => {
                    self.study.sheet.rotate_left(1);
                    self.write_sheet();
                }
            }
        }
    }

    /// Corrects or removes everything that makes the clean run fail.
    pub(super) fn correct_bad_values(&mut self) {
        for line in (0..self.study.sheet.len()).rev() {
            if self.study.sheet[line].genome != BAD {
                continue;
            }
            if self.can_remove_sample() && self.rng.permille(500) {
                self.remove_sample(line);
            } else {
                self.study.sheet[line].genome = self.new_value();
                self.write_sheet();
            }
        }
        for (file, version) in self.study.versions.clone() {
            if version == BAD {
                self.write_new_version(&file);
            }
        }
    }

    /// Gives a file contents that it has never had.
    pub(super) fn write_new_version(&mut self, file: &str) {
        let version = self.new_value();
        self.write_file(file, version);
    }

    fn edit_file(&mut self, file: &str) {
        if self.study.is_in_place && !self.is_downloaded {
            // An in-place task may read a version that no command has seen. If the file is changed
            // back before the download, only the user can say what is right.
            self.earlier_values.remove(file);
            return self.write_new_version(file);
        }
        let version = self.next_value(file, self.study.versions[file].clone());
        self.write_file(file, version);
    }

    fn write_file(&mut self, file: &str, version: String) {
        self.study.versions.insert(file.to_owned(), version);
        self.terminal.shell(&self.study.file_command(file));
    }

    fn edit_cell(&mut self, line: usize) {
        let Sample { name, genome } = self.study.sheet[line].clone();
        self.study.sheet[line].genome = self.next_value(name, genome);
        self.write_sheet();
    }

    /// Returns a new, a bad or an earlier value for a file or cell, which may equal `present`.
    fn next_value(&mut self, key: &str, present: String) -> String {
        let earlier = self.earlier_values.entry(key.to_owned()).or_default();
        earlier.push(present);
        match self.rng.below(10) {
            0 | 1 => BAD.to_owned(),
            2..=4 => self.rng.pick(earlier).clone(),
            5 | 6 if earlier.len() > 1 => earlier[earlier.len() - 2].clone(),
            _ => self.new_value(),
        }
    }

    fn new_value(&mut self) -> String {
        self.last_value += 1;
        format!("v{}", self.last_value)
    }

    /// Inserts a sample, which may have been in the sheet before.
    fn add_sample(&mut self, line: usize) {
        let is_absent = |name: &&str| self.study.sheet.iter().all(|sample| sample.name != *name);
        if let Some(name) = SAMPLES.into_iter().find(is_absent) {
            self.study.sheet.insert(line, Sample { name, genome: "g0".to_owned() });
            self.write_sheet();
        }
    }

    /// Returns whether the rows of a removed sample would stop counting. A named step forgets them
    /// once they have ended. In an unnamed step they remain, so they must be and stay successful.
    fn can_remove_sample(&self) -> bool {
        let steps = self.study.steps.iter();
        let mut unnamed = steps.filter(|step| !step.is_named && step.source != Source::Merge);
        self.study.sheet.len() > 1
            && self.is_idle
            && unnamed.all(|step| self.is_finished && !step.waits_for_all)
    }

    pub(super) fn remove_sample(&mut self, line: usize) {
        let sample = self.study.sheet.remove(line);
        for step in &self.study.steps {
            self.bound.on_remove(&step.output(sample.name));
        }
        self.write_sheet();
    }

    fn write_sheet(&mut self) {
        self.terminal.shell(&self.study.sheet_command());
    }
}
