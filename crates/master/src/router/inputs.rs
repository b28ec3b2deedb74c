//! Implements `Machine` for the master: dispatches each input and each frame to its handler.

use muster_bookkeeping::{send_after, send_now};
use muster_proto::machine::{Deadline, Input, Machine, Output, Relation, StoreEvent};
use muster_proto::wire::{CancelTasks, CancelWaiting, CloseCode, Frame, KeysReleased, StopTasks};
use muster_proto::{LinkId, Time};

use crate::attempts::Attempts;
use crate::attempts::leases::Leases;
use crate::users::accept_submit::end_sessions;
use crate::users::cancellation::RunningTasks;
use crate::users::drains::change_drains;
use crate::users::keys::release_keys;
use crate::users::known_sites::{forget_site, note_sites};
use crate::users::ownership::{Person, limit_to_own};
use crate::users::submit_table::send_submit;
use crate::views::demand::answer_demand;
use crate::views::task_states::{describe_queue, send_states};
use crate::{Effect, LogReply, Master};

impl Machine for Master {
    type Input = Input<LogReply>;
    type Output = Effect;

    fn handle(&mut self, now: Time, input: Self::Input, out: &mut Vec<Self::Output>) {
        // The first input makes the master record its start in the journal.
        if self.start.record_once(&mut self.journal, out) {
            self.finish_start(now, out);
        }
        // If the process was suspended, that time must not count towards the timeouts for sites.
        self.discount_sleep(now);
        // `advance_drains` also sets the scheduler's clock. Do that first, because ending a lease
        // or a link may start a `--delay` interval, which must count from the current time.
        self.attempts.leases.sched.advance_drains(now);
        match input {
            Input::Tick => return self.finish_turn(now, out),
            Input::LinkUp { link, peer, relation } => match relation {
                Relation::Child => self.connect_child(now, link, peer, out),
                Relation::User => {
                    self.views.pools.connect_user(link, &peer, None);
                    self.users.watchers.connect(link, Person::of(&peer));
                }
                Relation::Parent => out.push(Output::Close { link, code: CloseCode::WrongRole }),
            },
            Input::LinkDown { link } => self.disconnect(now, link, out),
            Input::Frame { link, frame } => {
                self.meter_frame(now, link, &frame);
                self.attempts.leases.reserves.note_frame(now, link);
                self.handle_frame(now, link, frame, out)
            }
            Input::Fetched { link, digest, end } => self.finish_fetch(now, link, digest, end, out),
            Input::Missed { digest } => self.handle_missed(digest, out),
            // The master ignores partly downloaded files, because an outcome needs them stored
            // completely.
            Input::Arriving { .. } => {}
            Input::Announced { digest, sender } => {
                self.files.collector.keep_for_submit(now, digest, sender)
            }
            Input::Store(event) => self.handle_store_event(now, event, out),
            Input::Drain => self.is_draining = true,
            Input::Local(LogReply { link, frame }) => out.push(send_now(link, frame)),
        }
        self.needs_tick = true;
    }

    fn deadline(&self) -> Option<Deadline> {
        let Attempts { leases, queues } = &self.attempts;
        let tick = self
            .needs_tick
            .then_some(Deadline { at: Time(0), why: "a turn has something to hand out" });
        [
            tick,
            // Ignore this deadline while leasing is paused. A tick would place no tasks then, so
            // the deadline would stay due and cause a busy loop.
            leases.placement_deadline().filter(|_| self.may_lease()),
            leases.stopping().deadline(leases.tasks()),
            leases.children.deadline(),
            leases.writes.deadline(),
            leases.reserves.deadline(),
            self.heartbeat_deadline(),
            queues.deadline(),
            self.chains.awaited_outputs.deadline(),
            self.users.deadline(),
            self.files.deadline(),
            self.views.deadline(),
            self.ledger.as_ref().and_then(|ledger| ledger.deadline()),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn check(&self) {
        self.state().check();
        self.attempts.leases.sched.check();
        self.attempts.leases.check(self.state());
    }
}

impl Master {
    /// Finishes startup before the first input is handled: ends old sessions, completes the event
    /// log, evicts cached outputs, and looks for lost results.
    fn finish_start(&mut self, now: Time, out: &mut Vec<Effect>) {
        // No connection survives a restart, so all sessions have ended.
        let sessions = self.state().sessions.keys().copied().collect();
        end_sessions(&mut self.journal, sessions, out);
        self.journal.write_unlogged(out);
        // Evict now. Otherwise a task could be given a cached output whose file is missing from the
        // store.
        let arrivals = &self.attempts.leases.arrivals;
        self.files.evict_outputs(now, &mut self.journal, arrivals, out);
        self.check_undelivered_files(out);
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each kind of frame")]
    fn handle_frame(&mut self, now: Time, link: LinkId, frame: Frame, out: &mut Vec<Effect>) {
        let Master { journal, users, views, .. } = self;
        let state = journal.state();
        let leases = &mut self.attempts.leases;
        let person = users.watchers.person(link);
        let name = users.watchers.name(link);
        // A user with limited rights may act only on their own tasks, so filter the frame first.
        match limit_to_own(now, state, &mut leases.history, person, frame) {
            Frame::Offer(offer) => self.accept_offer(now, link, &offer),
            Frame::ForgetSite(frame) => {
                leases.reserves.forget_site(state, &frame.site);
                forget_site(journal, frame.site, out)
            }
            Frame::WithdrawReserves(_) => {
                leases.reserves.suspend(now);
                // Withdraw the reserves immediately, so that the next status request on this link
                // shows the result.
                self.attempts.update_reserves(
                    now,
                    journal,
                    &self.chains.dependents,
                    &views.pools,
                    out,
                );
            }
            Frame::Activity(report) => {
                if views.activity.is_some() {
                    note_sites(journal, &report, out);
                }
                views.note_activity(now, |table| table.set_report(now, link, report))
            }
            Frame::Inspect(inspect) => self.inspect(now, link, inspect, out),
            Frame::InspectReply(reply) => views.queries.add_workers(link, reply),
            Frame::Inventory(inventory) => self.reconcile_inventory(now, link, &inventory, out),
            Frame::Reports(reports) => self.accept_reports(now, link, reports, out),
            Frame::Started(started) => leases.mark_started(now, state, link, &started),
            Frame::Speculate(frame) => leases.permit_speculation(state, link, &frame),
            Frame::Backlog(frame) => {
                if let Some(child) = leases.children.child_at(link) {
                    let unfit_classes = frame
                        .startable
                        .unfit
                        .iter()
                        .copied()
                        .filter_map(|template| self.attempts.queues.classes.get(template));
                    leases.sched.set_backlog(child, &frame, &Vec::from_iter(unfit_classes));
                }
            }
            Frame::JobEnded(frame) => {
                if frame.master == state.master && leases.children.child_at(link).is_some() {
                    self.attempts.queues.job_ends.add(frame);
                }
            }
            Frame::TimeLeft(time_left) => self.set_time_left(now, link, time_left.span),
            Frame::PoolCapacity(capacity) => {
                let Leases { sched, children, .. } = leases;
                answer_demand(&mut views.pools, sched, children, link, capacity.workers, out);
            }
            Frame::Submit(submit) => self.submit(now, link, submit, out),
            Frame::Watch(watch) => users.watchers.watch(state, link, watch, out),
            Frame::Follow(follow) => users.watchers.follow(state, link, follow.task),
            Frame::DescribeQueue(_) => {
                let person = self.users.watchers.person(link).filter(|person| !person.is_limited);
                let owner = person.and_then(|person| person.name.as_deref()).or(self.owner());
                describe_queue(self.state(), self.config.open_max, owner, link, out)
            }
            Frame::QueryStates(query) => {
                let watchers = &self.users.watchers;
                let mut caller_names = vec![watchers.name(link)];
                // A deputy is a user who may treat the project owner's results as their own.
                if watchers.person(link).is_some_and(|person| person.is_deputy) {
                    caller_names.push(
                        self.owner().filter(|owner| *owner != muster_proto::served_people::OWNER),
                    );
                }
                send_states(&self.journal, link, &caller_names, query.range, out)
            }
            Frame::QuerySubmit(query) => send_submit(journal, link, name, query, out),
            Frame::RaiseEpoch(raise) => {
                self.start.raise_epoch(journal, &leases.children, link, raise, out)
            }
            Frame::Delivered(frame) => {
                let tasks = users.watchers.acknowledge(state, link, frame.tasks);
                self.record_delivery(now, tasks, out);
            }
            Frame::CancelTasks(CancelTasks { ranges }) => {
                users.cancellations.push(Some(link), ranges, RunningTasks::Dropped)
            }
            Frame::StopTasks(StopTasks { ranges }) => {
                users.cancellations.push(Some(link), ranges, RunningTasks::Stopped)
            }
            Frame::CancelWaiting(CancelWaiting { ranges }) => {
                users.cancellations.push(Some(link), ranges, RunningTasks::Kept)
            }
            Frame::UpdateTasks(update) => users.updates.push(link, update),
            Frame::UsageRows(frame) => self.record_usage(frame.rows, out),
            Frame::CallingTask(caller) => {
                if caller.key.master == state.master {
                    views.calling_tasks.by_link.insert(link, caller.key.task);
                }
            }
            Frame::RetryTasks(frame) => self.retry_tasks(now, link, frame.into(), out),
            Frame::RetryChanged(frame) => self.retry_tasks(now, link, frame, out),
            Frame::ReleaseKeys(frame) => {
                let undelivered = release_keys(journal, name, frame, out);
                self.record_delivery(now, undelivered, out);
                out.push(send_after(self.journal.last(), link, KeysReleased {}));
            }
            Frame::Drains(drains) => {
                let sched = &mut leases.sched;
                let children = &leases.children;
                let wall = self.config.wall;
                change_drains(journal, sched, children, wall, link, &drains, out);
            }
            Frame::Pools(frame) => {
                if !frame.notes.is_empty() {
                    leases.reserves.request_plan();
                }
                views.note_activity(now, |table| table.set_paused(link, &frame));
                if leases.children.child_at(link).is_none() {
                    self.attempts.queues.job_ends.workers.apply_pool_report(&frame);
                }
                views.pools.set_reported(link, frame, &leases.children, &mut leases.sched);
            }
            Frame::Status(_) => views.queries.ask_status(now, link, &leases.children, out),
            Frame::StatusReply(reply) => {
                leases.reserves.note_status(link, &reply.reserves);
                views.queries.add_status(link, reply, &leases.children)
            }
            Frame::Explain(explain) => self.explain(now, link, explain.subject, out),
            Frame::ExplainReply(reply) => views.queries.add_file(link, reply, &leases.children),
            Frame::FindData(find) => {
                let requests = &mut self.files.data_requests;
                requests.find(state, &leases.children, link, name, find, out);
            }
            Frame::WriteData(check) => self.files.data_requests.check_writable(
                state,
                &leases.children,
                link,
                name,
                check,
                out,
            ),
            Frame::DataWritten(answer) => self.accept_written(now, link, answer, out),
            Frame::FoundData(found) => self.answer_data(now, link, found, out),
            Frame::ReadOutput(read) => self.read_output(link, read, out),
            Frame::ReadOutputReply(reply) => self.views.queries.forward_output(link, reply, out),
            // The state machine never expects the remaining frames, so they are protocol errors.
            Frame::Hello(_)
            | Frame::Addresses(_)
            | Frame::DataPaths(_)
            | Frame::Demand(_)
            | Frame::Assign(_)
            | Frame::Reserve(_)
            | Frame::Ack(_)
            | Frame::Cancel(_)
            | Frame::Stop(_)
            | Frame::Vacate(_)
            | Frame::Recall(_)
            | Frame::Revise(_)
            | Frame::Updated(_)
            | Frame::RetireTemplates(_)
            | Frame::RetainFiles(_)
            | Frame::CatalogRequest(_)
            | Frame::CatalogCancel(_)
            | Frame::Trust(_)
            | Frame::MasterProcess(_)
            | Frame::ProjectInfo(_)
            | Frame::CopyStarted(_)
            | Frame::QueueInfo(_)
            | Frame::TaskStates(_)
            | Frame::SubmitInfo(_)
            | Frame::KeyedTasks(_)
            | Frame::KeysReleased(_)
            | Frame::CatalogResponse(_)
            | Frame::ReplicaHello(_)
            | Frame::RaftMessage(_)
            | Frame::Submitted(_)
            | Frame::Outcomes(_)
            | Frame::Cancelled(_)
            | Frame::Retried(_) => out.push(Output::Close { link, code: CloseCode::Protocol }),
        }
    }

    fn handle_store_event(&mut self, now: Time, event: StoreEvent, out: &mut Vec<Effect>) {
        let Master { journal, users, files, .. } = self;
        match event {
            StoreEvent::Measured(space) => {
                files.disk.set_space(now, journal.state(), space);
                files.full_sites.request_check();
            }
            StoreEvent::Stalls(stalls) => self.is_stalled = stalls.holds_work,
            // Nothing can be cleaned: the master's store is not a cache, so a deleted file could
            // not be fetched again.
            StoreEvent::CleanRequested => {}
            StoreEvent::SenderGone { sender, may_return } => {
                files.collector.end_connection(sender, may_return)
            }
            StoreEvent::Saved(pack) => {
                // A pack holds the stdout and stderr of undelivered outcomes. Let the garbage
                // collector check it, because all of them may have been delivered during the save.
                files.collector.add_candidates(pack.map(|file| file.digest));
                users.streams.record_pack(now, journal, pack, out);
            }
            StoreEvent::Loaded(digest, bytes) => {
                users.streams.unpack(&mut users.watchers, digest, bytes.as_deref());
                self.handle_lost(now, Vec::from_iter(bytes.is_none().then_some(digest)), out);
            }
            StoreEvent::Lost(digests) => self.handle_lost(now, digests, out),
            StoreEvent::Unreadable(digests) => self.set_unreadable(digests),
            StoreEvent::Listed => self.check_undelivered_files(out),
        }
    }
}
