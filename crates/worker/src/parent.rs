//! The link to the parent: handles assignments, acknowledgements and cancellations, and resends the
//! worker's state after a reconnect.

use muster_bookkeeping::{send_inventory, send_now, send_results};
use muster_proto::limits::TEMPLATES_PER_MASTER_MAX;
use muster_proto::machine::{Gate, Output};
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_proto::wire::{
    Ack, Assign, Cancel, CloseCode, CopyStarted, HeldAttempt, Recall, RetireTemplates, Revise,
    Stop, TimeLeft,
};
use muster_proto::{AttemptId, Epoch, LinkId, MasterId, Peer, Span, Time};

use crate::attempts::{AttemptStage, StopCause};
use crate::{Effect, ParentLink, RunnerCommand, Worker};

impl Worker {
    /// Sets the parent's link, and sends the parent the worker's offer, results and attempts.
    pub(crate) fn connect_parent(
        &mut self,
        now: Time,
        link: LinkId,
        peer: Peer,
        out: &mut Vec<Effect>,
    ) {
        if let Some(old) = self.parent.replace(ParentLink { link, peer }) {
            self.cache.disconnect(old.link);
            out.push(Output::Close { link: old.link, code: CloseCode::Superseded });
        }
        self.templates.clear();
        self.send_time_left(now, out);
        self.report_activity(now, out);
        self.send_offer(link, out);
        send_results(link, &self.results, Gate::Now, out);
        let held = self.attempts.iter().map(|(key, attempt)| HeldAttempt {
            attempt: AttemptId { key: *key, attempt_no: attempt.attempt_no },
            resources: attempt.template.request().resources,
            basis: attempt.body.basis(),
            run_time: if attempt.has_started() { attempt.clock.read(now) } else { Span::ZERO },
        });
        // `true` marks the list as complete, because a worker has no children to wait for.
        send_inventory(link, held, true, Gate::Now, out);
        self.cache.resume_fetches(link, |_| true, out);
    }

    /// Tells the parent when the worker exits, if it has a time limit.
    pub(crate) fn send_time_left(&self, now: Time, out: &mut Vec<Effect>) {
        if let Some((link, ends)) = self.link().zip(self.config.ends) {
            out.push(send_now(link, TimeLeft { span: ends.since(now) }));
        }
    }

    /// Accepts the attempts in an `Assign` frame, and stores their templates.
    pub(crate) fn accept_assignment(
        &mut self,
        now: Time,
        link: LinkId,
        assign: Assign,
        out: &mut Vec<Effect>,
    ) {
        let Assign { master, epoch, templates, tasks, .. } = assign;
        if !self.note_epoch(now, master, epoch) {
            return;
        }
        if self.templates.len() + templates.len() > TEMPLATES_PER_MASTER_MAX {
            let code = CloseCode::Protocol;
            return out.push(Output::Close { link, code });
        }
        let templates = templates.into_iter();
        self.templates.extend(templates.map(|(id, template)| ((master, id), template)));
        for task in tasks {
            let attempt = AttemptId::new(master, task.task, task.attempt_no);
            match self.templates.get(&(master, task.template)).cloned() {
                Some(template) if !self.is_draining => {
                    self.accept(attempt, template, task.body, out);
                }
                Some(_) => self.report(attempt, AttemptEnd::Lost(Loss::Evicted)),
                None => self.report(attempt, AttemptEnd::Lost(Loss::Forgotten)),
            }
        }
        self.return_if_stalled(out);
        self.drop_replaced_attempts(master, out);
    }

    /// Records a master's epoch. Returns `false` if a higher epoch is already known, which means
    /// that the sender is outdated.
    fn note_epoch(&mut self, now: Time, master: MasterId, epoch: Epoch) -> bool {
        // `latest` is `(highest epoch, when it was first seen)`.
        let latest = self.epochs.or_insert_with(master, || (epoch, now));
        if latest.0 < epoch {
            *latest = (epoch, now);
        }
        latest.0 == epoch
    }

    /// Handles a master that was started from a copied state directory, such as a backup.
    ///
    /// The original master may have reached a higher epoch since the copy was made. If the copy has
    /// explicitly taken over since the worker first saw that epoch, the worker asks the copy to
    /// raise its epoch above the original's. Otherwise the copy is outdated, and the worker closes
    /// the link.
    pub(crate) fn handle_copied_master(
        &mut self,
        now: Time,
        link: LinkId,
        copy: CopyStarted,
        out: &mut Vec<Effect>,
    ) {
        let latest = self.epochs.get(copy.master);
        if let Some(raise) = latest.and_then(|(epoch, since)| copy.reply(*epoch, now.since(*since)))
        {
            out.push(send_now(link, raise));
        } else if !self.note_epoch(now, copy.master, copy.epoch) {
            let code = CloseCode::OtherCopy;
            out.push(Output::Close { link, code });
        }
    }

    /// Drops the templates that the parent no longer uses.
    pub(crate) fn retire_templates(&mut self, retire: &RetireTemplates) {
        for template in &retire.templates {
            self.templates.remove(&(retire.master, *template));
        }
    }

    /// Drops results that the parent has acknowledged.
    pub(crate) fn release_acknowledged(&mut self, ack: &Ack) {
        for (task, attempt_no) in &ack.attempts {
            self.drop_result(AttemptId::new(ack.master, *task, *attempt_no));
        }
    }

    /// Cancels attempts, whether they are waiting, running or already finished.
    ///
    /// A finished attempt's result is dropped, unless the attempt overlapped. The parent needs that
    /// result to learn that the task's files may be corrupt.
    pub(crate) fn cancel_attempts(&mut self, cancel: &Cancel, out: &mut Vec<Effect>) {
        for (task, attempt_no) in &cancel.attempts {
            let id = AttemptId::new(cancel.master, *task, *attempt_no);
            if self.results.get(&id).is_some_and(|run_result| !run_result.has_overlapped()) {
                self.drop_result(id);
            }
            let attempt = self.attempts.get(&id.key);
            if attempt.is_some_and(|attempt| attempt.attempt_no == id.attempt_no) {
                self.drop_attempt(id.key, out);
            }
        }
    }

    /// Stops attempts. Running attempts are told to exit, and are reported after they have exited.
    pub(crate) fn stop_attempts(&mut self, stop: &Stop, out: &mut Vec<Effect>) {
        for (task, attempt_no) in &stop.attempts {
            let id = AttemptId::new(stop.master, *task, *attempt_no);
            // Skip an attempt that is gone, because its end has already been reported.
            let attempt = self.attempts.get_mut(&id.key);
            let Some(attempt) = attempt.filter(|attempt| attempt.attempt_no == id.attempt_no)
            else {
                continue;
            };
            if let AttemptStage::Running { execution } = attempt.stage {
                attempt.stop = Some(StopCause::Cancelled);
                out.push(Output::Local(RunnerCommand::Stop(execution)));
            } else if !self.interrupt_held(id.key, StopCause::Cancelled) {
                self.drop_attempt(id.key, out);
                self.report(id, AttemptEnd::Lost(Loss::Evicted));
            }
        }
    }

    /// Hands back the attempts that the parent asks for, if they still wait for resources or
    /// inputs.
    pub(crate) fn return_waiting(&mut self, recall: &Recall, out: &mut Vec<Effect>) {
        for (task, attempt_no) in &recall.attempts {
            let id = AttemptId::new(recall.master, *task, *attempt_no);
            let attempt = self.attempts.get(&id.key);
            let is_waiting = attempt.is_some_and(|attempt| {
                attempt.attempt_no == id.attempt_no && !attempt.has_started()
            });
            if is_waiting {
                self.drop_attempt(id.key, out);
                self.report(id, AttemptEnd::Lost(Loss::Evicted));
            }
        }
    }

    /// Hands back unstarted attempts whose options have changed, and extends the time limits of
    /// running attempts.
    pub(crate) fn revise_attempts(&mut self, revise: &Revise, out: &mut Vec<Effect>) {
        for (task, attempt_no) in &revise.attempts {
            let id = AttemptId::new(revise.master, *task, *attempt_no);
            let Some(attempt) = self
                .attempts
                .get_mut(&id.key)
                .filter(|attempt| attempt.attempt_no == id.attempt_no)
            else {
                continue;
            };
            if let AttemptStage::Running { execution } = attempt.stage {
                attempt.has_changed_options = true;
                // All attempts of a task share one time limit, so subtract what earlier attempts
                // used.
                let time_used =
                    attempt.body.checkpoint().map_or(Span::ZERO, |saved| saved.charged_time);
                if attempt.template.policy.wall_max.is_some() {
                    out.push(Output::Local(RunnerCommand::Extend(
                        execution,
                        revise.time_limit.map(|limit| limit - time_used),
                    )));
                }
            } else if !attempt.is_held() {
                self.drop_attempt(id.key, out);
                self.report(id, AttemptEnd::Lost(Loss::Returned));
            }
        }
    }

    /// Withdraws the worker's offer, and gives back the attempts that have not started.
    pub(crate) fn start_nothing_more(&mut self, out: &mut Vec<Effect>) {
        self.withdraw_offer(out);
        let waiting = self.attempts.iter().filter(|(_, attempt)| !attempt.has_started());
        for id in Vec::from_iter(waiting.map(|(key, attempt)| attempt.id(*key))) {
            self.drop_attempt(id.key, out);
            self.report(id, AttemptEnd::Lost(Loss::Returned));
        }
    }

    fn withdraw_offer(&mut self, out: &mut Vec<Effect>) {
        self.is_draining = true;
        if let Some(link) = self.link() {
            self.send_offer(link, out);
        }
    }

    /// Starts shutting down: withdraws the worker's offer and gives back every unfinished attempt.
    pub(crate) fn drain(&mut self, out: &mut Vec<Effect>) {
        self.withdraw_offer(out);
        let attempts = self.attempts.iter();
        let attempts: Vec<AttemptId> = attempts
            .map(|(key, attempt)| AttemptId { key: *key, attempt_no: attempt.attempt_no })
            .collect();
        for attempt in attempts {
            self.vacate(attempt, out);
        }
    }

    pub(crate) fn drop_result(&mut self, attempt: AttemptId) {
        if let Some(run_result) = self.results.remove(&attempt) {
            run_result.files().for_each(|file| self.cache.unpin(file.digest));
        }
    }
}
