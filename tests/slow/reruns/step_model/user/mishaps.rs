//! Episodes in which tasks fail, are stopped or corrected while they run, or lose their outputs.

use super::{REPAIRING_OPTIONS, User};
use crate::reruns::step_model::study::Source;

/// A task that stands at the gate.
struct HeldTask {
    step: usize,
    /// The line of the sheet whose input it depends on.
    line: usize,
    output: String,
    pid: u32,
}

impl User<'_, '_> {
    /// Lets a row fail once or twice for a cause that is none of its inputs.
    pub(super) fn fail_for_a_while(&mut self) {
        let step = self.pick_index(self.study.steps.len());
        let line = self.pick_index(self.study.sheet.len());
        let output = self.outdate(step, line);
        self.terminal.shell(&format!("touch $CONTROL/broken-{output}"));
        self.bound.broken.insert(output.clone());
        for _ in 0..self.rng.between(1, 2) {
            self.resume();
            self.settle();
        }
        self.terminal.shell(&format!("rm $CONTROL/broken-{output}"));
        self.bound.broken.clear();
    }

    pub(super) fn delete_output(&mut self) {
        // Download all results first, so that none arrives after the deletion.
        if self.submitted_lines.is_empty() {
            self.repair();
        } else if !self.is_finished {
            self.wait();
        }
        let rows = self.study.all_rows();
        for _ in 0..self.rng.between(1, 2) {
            let output = &self.rng.pick(&rows).output;
            if self.terminal.read_output(output).is_some() {
                self.terminal.shell(&format!("rm {output}"));
                self.deleted.insert(output.clone());
            }
        }
        self.repair();
    }

    /// Checks that `--keep-outdated` starts nothing in a finished study.
    pub(super) fn keep_outdated(&mut self) {
        self.outdate(0, 0);
        self.terminal.muster("retry . --keep-outdated", &[0]);
        self.terminal.muster("wait .", &[0]);
        self.on_idle();
        // The accepted results differ from a clean run, so make them outdated again.
        self.outdate(0, 0);
        self.repair();
    }

    pub(super) fn act_while_a_task_runs(&mut self) {
        self.correct_bad_values();
        let step = self.pick_index(self.study.steps.len());
        let line = self.pick_index(self.study.sheet.len());
        let output = self.outdate(step, line);
        self.terminal.shell(&format!("touch $CONTROL/gate-{output}"));
        if self.rng.permille(200) {
            let pid = self.interrupt_run(step);
            return self.go_on_after_stop(&HeldTask { step, line, output, pid });
        }
        self.resume();
        let task = HeldTask { step, line, output, pid: self.terminal.wait_until_held(None) };
        if self.rng.permille(250) {
            self.interrupt_wait();
        }
        match self.rng.below(10) {
            0..=2 => {
                self.cancel(task.step);
                self.go_on_after_stop(&task);
            }
            3 | 4 if self.can_refuse_removal(&task) => self.remove_running_sample(&task),
            _ => self.correct_and_release(&task),
        }
    }

    /// Edits an input so that a row of `step` has to run, and returns the output of that row.
    fn outdate(&mut self, step: usize, line: usize) -> String {
        let sample = self.study.sheet[line].name;
        self.write_new_version(&format!("{sample}.in"));
        let step = &self.study.steps[step];
        step.output(if step.source == Source::Merge { "all" } else { sample })
    }

    /// Presses Ctrl-C in `muster run`, which cancels its tasks. Returns the held task's process.
    fn interrupt_run(&mut self, step: usize) -> u32 {
        let option = *self.rng.pick(&REPAIRING_OPTIONS);
        self.submit(0..step, option);
        let line = self.prepare_submit(step, option);
        let mut run = self.terminal.start(&format!("run --on p {line}"));
        let pid = self.terminal.wait_until_held(Some(&mut run));
        self.terminal.interrupt(run);
        self.bound.on_cancel();
        pid
    }

    /// Presses Ctrl-C in `muster wait`, which leaves the tasks running.
    fn interrupt_wait(&mut self) {
        let wait = self.terminal.start("wait .");
        // The wait makes some progress meanwhile, and any amount is a valid case.
        self.terminal.muster("status", &[0]);
        self.terminal.interrupt(wait);
    }

    fn cancel(&mut self, step: usize) {
        let step = &self.study.steps[step];
        let is_by_name = step.is_named && self.rng.permille(500);
        let selector = if is_by_name { format!("@{}", step.name) } else { ".".to_owned() };
        self.terminal.muster(&format!("cancel {selector}"), &[0]);
        self.bound.on_cancel();
    }

    /// Continues after `task` was told to stop, either at once or when it has stopped.
    fn go_on_after_stop(&mut self, task: &HeldTask) {
        let first_line = self.terminal.ledger().len();
        if self.rng.permille(500) {
            self.terminal.wait_for_exit(task.pid);
            self.settle();
        }
        if self.rng.permille(500) {
            return self.correct_and_release(task);
        }
        self.resume();
        self.terminal.wait_for_exit(task.pid);
        self.release(task);
        if self.study.steps[task.step].has_checkpoints {
            let event = format!("continued {}", task.output);
            let has_continued = self.terminal.ledger()[first_line..].contains(&event);
            assert!(has_continued, "{} has not continued from its checkpoint", task.output);
        }
    }

    /// Edits the study and submits the changes, while `task` may still be running.
    fn correct_and_release(&mut self, task: &HeldTask) {
        for _ in 0..self.rng.between(1, 2) {
            self.edit_some(0..3);
            match self.rng.below(4) {
                0 => {}
                1 => self.submit_some(),
                _ => self.resume(),
            }
        }
        self.release(task);
    }

    fn can_refuse_removal(&self, task: &HeldTask) -> bool {
        let are_all_named = self.study.steps.iter().all(|step| step.is_named);
        are_all_named && task.step == 0 && self.study.sheet.len() > 1
    }

    /// Checks that a named step refuses to drop a running row, and that its advice works.
    fn remove_running_sample(&mut self, task: &HeldTask) {
        self.remove_sample(task.line);
        let line = format!("submit {}", self.study.command_line(task.step));
        let refusal = self.terminal.muster(&line, &[1, 2]);
        assert!(refusal.stderr.contains("muster cancel"), "the refusal gives no advice");
        self.terminal.muster("cancel .", &[0]);
        self.bound.on_cancel();
        self.resume();
        self.release(task);
    }

    fn release(&mut self, task: &HeldTask) {
        self.terminal.open_gate(task.pid);
        self.settle();
    }
}
