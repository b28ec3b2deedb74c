//! Dispatches each of the foreman's inputs to the component that handles it.
//!
//! The longer handlers are in `links::parents`, `links::children`, `attempts::results` and
//! `files::fetches`. Work that can be batched across inputs is deferred to the next tick (see
//! the module `turn`).
//!
//! The `meter_*` calls record core time for usage accounting.

use muster_bookkeeping::ActivityTable;
use muster_proto::machine::{Input, Output, Relation, StoreEvent};
use muster_proto::wire::{CloseCode, Demand, ExplainSubject, Frame, Pools};
use muster_proto::{LinkId, Time};

use crate::attempts::{job_ends, long_attempts, placement, releases, stragglers};
use crate::budgets::BudgetTimer;
use crate::files::{inputs, retention, site_data};
use crate::links::site_rules::Access;
use crate::links::{masters, site_rules};
use crate::views::demand;
use crate::views::demand::SiteAnswer;
use crate::{Effect, Foreman, ForemanInput, LocalRequest, SiteRules};

impl Foreman {
    /// Dispatches any input other than a tick.
    pub(crate) fn route(&mut self, now: Time, input: Input<ForemanInput>, out: &mut Vec<Effect>) {
        if may_concern_pools(&input) && self.pools.has_requested_demand(OWN_POOLS) {
            out.push(Output::Local(LocalRequest::WakePools));
        }
        match input {
            Input::LinkUp { link, peer, relation } => match relation {
                Relation::Parent => self.connect_parent(now, link, peer, out),
                Relation::Child => self.connect_child(link, peer, out),
                Relation::User => self.pools.connect_user(link, &peer, self.links.site.as_deref()),
            },
            Input::LinkDown { link } => self.disconnect(now, link, out),
            Input::Frame { link, frame } => {
                self.meter_frame(now, link, &frame, out);
                self.handle_frame(now, link, frame, out)
            }
            Input::Fetched { link, digest, end } => self.finish_fetch(now, link, digest, end, out),
            Input::Arriving { digest } => {
                inputs::start_streaming(&mut self.leases, &mut self.cache, digest)
            }
            Input::Missed { digest } => inputs::replace_missing_input(
                &self.leases.by_task,
                &mut self.cache,
                &self.links.parents,
                digest,
                out,
            ),
            Input::Store(StoreEvent::Measured(space)) => {
                self.cache.set_space(now, space);
                // Evict unused files after any write found the disk full, because tasks may share
                // this disk.
                self.disk.is_clean_requested |= space.was_full;
            }
            Input::Store(StoreEvent::Stalls(stalls)) => self.offers.set_stalled(stalls.holds_work),
            Input::Store(StoreEvent::CleanRequested) => self.disk.is_clean_requested = true,
            Input::Store(
                StoreEvent::SenderGone { .. }
                | StoreEvent::Saved(_)
                | StoreEvent::Loaded(..)
                | StoreEvent::Lost(_)
                | StoreEvent::Unreadable(_)
                | StoreEvent::Listed,
            )
            | Input::Announced { .. }
            | Input::Tick => {}
            Input::Drain => self.policy.is_draining = true,
            Input::Local(ForemanInput::Rules(rules)) => {
                self.budget_sums.set_budgets(&rules.budgets, &self.journal.spool().usage);
                self.set_rules(rules);
                self.budget_timer = BudgetTimer::default();
                self.apply_reserve_rule();
            }
            Input::Local(ForemanInput::OwnPools { pools, room: capacity }) => {
                self.meter_jobs(now, &pools, out);
                self.answer_own_pools(pools, capacity, out)
            }
            Input::Local(ForemanInput::Written(answer)) => {
                // The write may have found that a cached file is missing from the store.
                let missed = self.writes.missing_file(&answer);
                self.writes.answer(&mut self.cache, None, answer, out);
                if let Some(digest) = missed {
                    self.route(now, Input::Missed { digest }, out);
                }
            }
            Input::Local(ForemanInput::Found(request, found)) => {
                site_data::answer_data(&mut self.cache, &mut self.journal, &request, found, out);
            }
        }
    }

    #[expect(clippy::too_many_lines, reason = "one arm for each kind of frame")]
    fn handle_frame(&mut self, now: Time, link: LinkId, frame: Frame, out: &mut Vec<Effect>) {
        let Self { leases, cache, links, journal, policy, .. } = self;
        match frame {
            Frame::MasterProcess(process) => {
                self.master_copies.note_process(now, journal, link, process, out)
            }
            Frame::ProjectInfo(project) => self.note_project(link, project, out),
            Frame::FoundData(found) => {
                self.data_requests.fetch_found(&mut leases.arrivals, journal, link, found, out)
            }
            Frame::CopyStarted(copy) => {
                self.master_copies.note_copy(now, journal.spool(), link, copy, out)
            }
            Frame::Assign(assign) => self.accept_assignment(now, link, assign, out),
            Frame::Ack(ack) => releases::release_acknowledged(
                leases,
                cache,
                &links.parents,
                journal,
                link,
                &ack,
                out,
            ),
            Frame::Cancel(cancel) => {
                releases::cancel_attempts(leases, cache, links, journal, link, &cancel, out)
            }
            Frame::Stop(stop) => releases::stop_attempts(leases, cache, links, link, &stop),
            Frame::Revise(revise) => releases::revise_attempts(leases, cache, links, link, &revise),
            Frame::UsageRows(frame) => self.accept_usage(link, frame.rows, out),
            Frame::Vacate(vacate) => {
                long_attempts::vacate_attempts(leases, cache, links, link, &vacate)
            }
            Frame::Speculate(frame) => {
                stragglers::relay_speculation(leases, links, journal, policy, link, &frame, out)
            }
            Frame::Recall(recall) => self.recalls.note_recall(&links.parents, link, &recall),
            Frame::RetainFiles(retain) => {
                retention::set_retention(cache, &links.parents, journal, link, &retain, out)
            }
            Frame::Reserve(change) => self.change_reserve(now, link, change, out),
            Frame::Drains(drains) => {
                self.record_drains(link, &drains, out);
                masters::set_drains(
                    &mut self.leases,
                    &mut self.links,
                    self.config.wall,
                    link,
                    drains,
                    out,
                )
            }
            Frame::RetireTemplates(retire) => {
                masters::retire_templates(leases, links, link, &retire)
            }
            Frame::Offer(offer) => self.accept_offer(now, link, offer),
            Frame::Activity(report) => {
                self.note_activity(|table| table.set_report(now, link, report))
            }
            Frame::Inspect(inspect) => self.inspect(now, link, inspect, out),
            Frame::InspectReply(reply) => self.queries.add_workers(link, reply),
            Frame::Inventory(inventory) => self.reconcile_inventory(now, link, &inventory, out),
            Frame::Reports(reports) => self.accept_reports(now, link, reports, out),
            Frame::Started(started) => placement::mark_started(now, leases, links, link, &started),
            Frame::Backlog(backlog) => {
                if let Some(child) = links.children.child_at(link) {
                    leases.set_backlog(child, &backlog);
                }
            }
            Frame::JobEnded(ended) => {
                if links.children.child_at(link).is_some() {
                    job_ends::send_job_end(links, ended, out);
                }
            }
            Frame::TimeLeft(time_left) => self.set_time_left(now, link, time_left.span),
            Frame::PoolCapacity(capacity) => {
                let demand = self.demand_for(link, capacity.workers, out);
                out.push(muster_bookkeeping::send_now(link, demand));
            }
            Frame::Demand(demand) => self.accept_demand(link, demand, out),
            Frame::Pools(frame) => self.accept_pools(link, frame),
            Frame::Status(_) => self.queries.ask_status(now, link, &links.children, out),
            Frame::StatusReply(reply) => self.queries.add_status(link, reply, &links.children),
            Frame::Explain(explain) => self.explain(now, link, explain.subject, out),
            Frame::ExplainReply(reply) => self.queries.add_file(link, reply, &links.children),
            Frame::FindData(find) => {
                self.data_requests.find_data(links, journal, policy, link, find, out)
            }
            Frame::ReadOutput(read) => self.read_output(link, read, out),
            Frame::ReadOutputReply(reply) => self.queries.forward_output(link, reply, out),
            Frame::WriteData(frame) => {
                if let Some(number) =
                    self.writes.accept(links, journal.spool(), policy, link, frame, out)
                {
                    self.writes.begin(cache, number, out);
                }
            }
            Frame::DataWritten(answer) => self.writes.answer(cache, Some(link), answer, out),
            Frame::DataPaths(paths) => {
                if links.parents.contains(link)
                    && policy.permits(journal.spool(), paths.master, Access::ProjectOnly)
                {
                    out.push(Output::Local(LocalRequest::DataPaths(paths.files)));
                }
            }
            // No other frame is valid here, so close the link.
            Frame::Hello(_)
            | Frame::Addresses(_)
            | Frame::RaiseEpoch(_)
            | Frame::DescribeQueue(_)
            | Frame::QueueInfo(_)
            | Frame::QueryStates(_)
            | Frame::QuerySubmit(_)
            | Frame::SubmitInfo(_)
            | Frame::KeyedTasks(_)
            | Frame::ReleaseKeys(_)
            | Frame::KeysReleased(_)
            | Frame::RetryChanged(_)
            | Frame::ForgetSite(_)
            | Frame::WithdrawReserves(_)
            | Frame::UpdateTasks(_)
            | Frame::Updated(_)
            | Frame::CallingTask(_)
            | Frame::TaskStates(_)
            | Frame::Submit(_)
            | Frame::Submitted(_)
            | Frame::Watch(_)
            | Frame::Outcomes(_)
            | Frame::Delivered(_)
            | Frame::CancelTasks(_)
            | Frame::StopTasks(_)
            | Frame::RetryTasks(_)
            | Frame::CancelWaiting(_)
            | Frame::Retried(_)
            | Frame::CatalogRequest(_)
            | Frame::CatalogCancel(_)
            | Frame::Trust(_)
            | Frame::Follow(_)
            | Frame::CatalogResponse(_)
            | Frame::ReplicaHello(_)
            | Frame::RaftMessage(_)
            | Frame::Cancelled(_) => out.push(Output::Close { link, code: CloseCode::Protocol }),
        }
    }

    fn explain(&mut self, now: Time, link: LinkId, subject: ExplainSubject, out: &mut Vec<Effect>) {
        match subject {
            ExplainSubject::File(digest) => {
                let local_explanation = self.cache.explain(digest);
                self.queries.ask_about_file(
                    now,
                    link,
                    digest,
                    local_explanation,
                    &self.links.children,
                    out,
                );
            }
            ExplainSubject::Task(_) | ExplainSubject::Tasks(..) => {
                out.push(Output::Close { link, code: CloseCode::Protocol })
            }
        }
    }

    /// Stores a parent's waiting tasks, and announces them to child foremen whose pools are idle.
    fn accept_demand(&mut self, link: LinkId, parent_demand: Demand, out: &mut Vec<Effect>) {
        let idle_children = if parent_demand.tasks.is_empty() {
            Vec::new()
        } else {
            self.pools.take_idle_foremen()
        };
        demand::set_demand(
            &self.pools,
            &mut self.links.parents,
            &self.policy,
            &self.config.name,
            link,
            parent_demand.tasks,
        );
        for child in idle_children {
            let site_demand = demand::current_demand(
                &mut self.pools,
                &self.leases.sched,
                &self.links,
                &self.offers,
                &self.policy,
                self.journal.spool(),
                child,
            );
            out.push(muster_bookkeeping::send_now(child, site_demand));
        }
    }

    /// Returns the waiting tasks to report to the pool or child foreman at `link`. `workers` is the
    /// number of additional workers that this peer can start.
    fn demand_for(&mut self, link: LinkId, workers: u32, out: &mut Vec<Effect>) -> Demand {
        let Self { links, policy, .. } = self;
        demand::set_pool_capacity(&mut self.pools, &links.parents, policy, link, workers, out);
        demand::current_demand(
            &mut self.pools,
            &self.leases.sched,
            links,
            &self.offers,
            policy,
            self.journal.spool(),
            link,
        )
    }

    /// Sends the demand to the pools that run inside the foreman's process. They are handled like
    /// pools in other processes, using the pseudo link `OWN_POOLS`.
    fn answer_own_pools(&mut self, pools: Pools, capacity: u32, out: &mut Vec<Effect>) {
        self.pools.add_operator(OWN_POOLS);
        self.accept_pools(OWN_POOLS, pools);
        let demand = self.demand_for(OWN_POOLS, capacity, out);
        let children =
            Vec::from_iter(self.links.children.link_statuses(&self.leases.sched, |_| true));
        out.push(Output::Local(LocalRequest::AnswerPools(Box::new(SiteAnswer {
            demand,
            children,
            is_spent: self.policy.is_site_budget_spent(),
        }))));
    }

    /// Handles a lost link to a parent, a child or a user.
    fn disconnect(&mut self, now: Time, link: LinkId, out: &mut Vec<Effect>) {
        self.meter_disconnect(now, link, out);
        self.links.outbox.disconnect(link);
        self.master_copies.disconnect(link);
        self.data_requests.disconnect(&self.journal, link, out);
        self.writes.disconnect(&mut self.cache, link, out);
        self.queries.disconnect(link);
        self.note_activity(|table| table.disconnect(link));
        if self.pools.disconnect(link) {
            demand::send_pool_capacity(&self.pools, &self.links.parents, out);
        }
        if self.links.parents.contains(link) {
            self.links.note_absent_masters(now, link);
            self.disconnect_parent(link, out);
        } else {
            self.disconnect_child(now, link);
        }
    }

    /// Updates the activity table, if activity reports are enabled.
    pub(crate) fn note_activity(&mut self, change: impl FnOnce(&mut ActivityTable)) {
        if let Some(activity) = &mut self.activity {
            change(&mut activity.table);
        }
    }

    /// Applies new site rules.
    fn set_rules(&mut self, rules: SiteRules) {
        let Self { leases, links, journal, policy, .. } = self;
        let has_access_changed =
            rules.people != policy.rules.people || rules.projects != policy.rules.projects;
        let has_new_limit = rules.cores_milli_max != policy.rules.cores_milli_max;
        if rules.drains != policy.rules.drains {
            leases.sched.set_site_drains(&rules.drains, self.config.wall);
            masters::note_changed_drains(leases, &mut links.parents);
        }
        policy.rules = rules;
        links.parents.request_update();
        if has_access_changed {
            links.parents.withdraw_refusals();
        }
        if has_new_limit {
            site_rules::limit_offers(
                &mut self.offers,
                &mut leases.sched,
                links,
                &mut self.pools,
                policy,
            );
        }
        for master in journal.spool().parent_by_master.keys() {
            policy.set_weight(&mut leases.sched, journal.spool(), *master);
        }
        site_rules::vacate_forbidden(leases, &mut self.cache, links, journal.spool(), policy);
    }
}

/// Returns whether an input may give idle pools a reason to start workers.
fn may_concern_pools(input: &Input<ForemanInput>) -> bool {
    matches!(
        input,
        Input::LinkUp { .. }
            | Input::LinkDown { .. }
            | Input::Local(ForemanInput::Rules(_))
            | Input::Frame { frame: Frame::Assign(_) | Frame::Drains(_), .. }
    ) || matches!(input, Input::Frame { frame: Frame::Demand(demand), .. } if !demand.tasks.is_empty())
}

/// A pseudo link id for the pools in the foreman's process. Real link ids start at 1.
const OWN_POOLS: LinkId = LinkId(0);
