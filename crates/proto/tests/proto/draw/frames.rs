//! Generates random frames and their parts from a seed. `Draw` is the random generator, and the
//! number passed to `list_of` or `text` is a maximum length.

use std::sync::Arc;

use muster_proto::counted::CountedWorker;
use muster_proto::features::FeaturedWorker;
use muster_proto::fit::WorkerLimits;
use muster_proto::limits::WORKERS_PER_SHAPE_MAX;
use muster_proto::protection::{Means, Protection};
use muster_proto::reason::Sentence;
use muster_proto::task::TaskBody;
use muster_proto::wire::{
    Assign, Assigned, CacheStatus, CancelTasks, CancelWaiting, Cancelled, Delivered, Demand,
    DrainChange, DrainWindow, Drains, Explain, ExplainReply, ExplainSubject, FileStatistics, Frame,
    FrameKind, HeldAttempt, Hello, Inventory, LinkStatus, Offer, Outcomes, OutputChunk,
    OutputSource, OutputUnavailable, PoolCapacity, ReadOutput, ReadOutputReply, Reports,
    RetainFiles, Retention, RetireTemplates, Retried, RetryTasks, SiteStatus, Status, StatusReply,
    StopTasks, Submit, SubmitRefusal, Submitted, TaskCounts, TimeLeft, WaitingTasks, Watch,
};
use muster_proto::{
    AttemptId, AttemptNo, Epoch, MasterId, Peer, Role, Span, TaskId, TaskKey, TemplateId,
};

use super::Draw;
use crate::samples::{frame_about_attempts, samples};

impl Draw {
    fn link(&mut self) -> LinkStatus {
        LinkStatus {
            peer: Peer { role: self.pick(&Role::ALL), site: self.name(), name: self.name() },
            is_below: self.number().is_multiple_of(2),
            slots: self.any_u32(),
            leased: self.any_u32(),
            sent_bytes: self.number(),
            received_bytes: self.number(),
            rtt_us: self.number(),
        }
    }

    fn held(&mut self) -> HeldAttempt {
        let key = TaskKey { master: MasterId(self.number()), task: self.task() };
        HeldAttempt {
            basis: muster_proto::task::Basis(self.number()),
            attempt: AttemptId { key, attempt_no: self.attempt_no() },
            resources: self.resources(),
            run_time: Span(self.number()),
        }
    }

    fn ranges(&mut self) -> Vec<(TaskId, TaskId)> {
        self.list_of(100, |draw| (draw.task(), draw.task()))
    }

    fn attempts(&mut self) -> Vec<(TaskId, AttemptNo)> {
        self.list_of(1_000, |draw| (draw.task(), draw.attempt_no()))
    }

    fn offer(&mut self) -> Offer {
        let mut shapes = self
            .list_of(256, |draw| (draw.resources(), draw.any_u32() % WORKERS_PER_SHAPE_MAX + 1));
        shapes.sort_unstable();
        shapes.dedup_by_key(|(shape, _)| *shape);
        Offer {
            host: self.text(255),
            shapes,
            processor_level: (self.any_u32() % 5) as u8,
            featured: self.list_of(4, |draw| FeaturedWorker {
                features: draw.list_of(4, Self::name).into_iter().collect(),
                shape: draw.resources(),
                counted: draw.counted(),
            }),
            sites: self.list_of(4, Self::name),
            protection: vec![(
                Protection {
                    trusted: vec![self.name()],
                    confines_all: self.flag(),
                    means: Means::Pod,
                },
                self.any_u32(),
            )],
            counted: self.list_of(4, |draw| {
                (CountedWorker { shape: draw.resources(), counted: draw.counted() }, 1)
            }),
            is_disk_full: false,
            is_stalled: false,
            search_paths: 0,
            reserve: None,
            holds_results: false,
        }
    }

    fn assigned(&mut self) -> Assigned {
        let template = TemplateId(self.any_u32());
        Assigned { task: self.task(), attempt_no: self.attempt_no(), template, body: self.body() }
    }

    fn submitted(&mut self) -> Submitted {
        let refusal = self.pick(&[
            SubmitRefusal::NoSpace,
            SubmitRefusal::Leaving,
            SubmitRefusal::MissingFile,
        ]);
        let accepted = (self.task(), self.any_u32());
        Submitted {
            sequence: self.number(),
            result: if self.flag() { Ok(accepted) } else { Err(refusal) },
        }
    }

    fn read_output(&mut self) -> ReadOutput {
        ReadOutput {
            ask: self.number(),
            master: self.flag().then(|| MasterId(self.number())),
            task: self.task(),
            source: match self.below(3) {
                0 => OutputSource::Stdout,
                1 => OutputSource::Stderr,
                _ => OutputSource::File(self.path()),
            },
            from: self.number(),
        }
    }

    fn read_output_reply(&mut self) -> ReadOutputReply {
        let seen = match self.below(5) {
            0 => Err(OutputUnavailable::Waiting),
            1 => Err(OutputUnavailable::Ended),
            2 => Err(OutputUnavailable::Unknown),
            3 => Err(OutputUnavailable::NoFile),
            _ => Ok(OutputChunk {
                attempt_no: self.attempt_no(),
                at: self.number(),
                bytes: self.list_of(1_000, |draw| draw.below(256) as u8),
            }),
        };
        let ask = self.number();
        ReadOutputReply { ask, seen }
    }

    fn status_reply(&mut self) -> StatusReply {
        let tasks = TaskCounts {
            submitted: self.number(),
            waiting: self.number(),
            leased: self.number(),
            accounted: self.number(),
            delivered: self.number(),
            undelivered: self.number(),
            attempts: self.number(),
        };
        StatusReply {
            reserves: Default::default(),
            idle_pools: Default::default(),
            file_names: Default::default(),
            people: thin_vec::ThinVec::new(),
            activity: None,
            standby: None,
            epoch: self.any_u32(),
            rss_bytes: self.number(),
            tasks: Box::new(tasks),
            losses: self.list_of(7, |draw| (draw.text(20), draw.number())),
            links: self.list_of(200, Self::link),
            notes: self.list_of(4, |draw| Sentence::Text(draw.text(200))),
            cache: Box::new(self.cache()),
            sites: self.list_of(50, Self::site),

            failed: self.number(),
            pools: Vec::new().into(),
            master: MasterId(self.number()),
            owner: Some(self.name().into()),
            certificates_left: Some(muster_proto::Span(self.number())),
            protection: [(
                Protection {
                    trusted: vec![self.name()],
                    confines_all: self.flag(),
                    means: Means::Landlock,
                },
                self.any_u32(),
            )]
            .into(),
        }
    }

    fn cache(&mut self) -> CacheStatus {
        CacheStatus {
            files: self.number(),
            bytes: self.number(),
            bytes_max: self.number(),
            wanted: self.number(),
            hits: self.number(),
            joined: self.number(),
            fetches: self.number(),
            fetched_bytes: self.number(),
            evicted: self.number(),
            evicted_bytes: self.number(),
            spoiled: self.number(),
            busiest: self.list_of(8, Self::file_statistics),
        }
    }

    fn file_statistics(&mut self) -> FileStatistics {
        FileStatistics {
            digest: self.digest(),
            bytes: self.number(),
            wanted: self.any_u32(),
            fetches: self.any_u32(),
        }
    }

    fn site(&mut self) -> SiteStatus {
        SiteStatus {
            peer: self.link().peer,
            below: self.number(),
            slots: self.number(),
            leased: self.number(),
            results: self.number(),
            sent_bytes: self.number(),
            received_bytes: self.number(),
            rss_bytes: self.number(),
            cache: self.cache(),
        }
    }

    fn hello(&mut self) -> Hello {
        let oldest = self.any_u32() as u16;
        let newest = oldest.max(self.any_u32() as u16);
        let release = self.text(64);
        Hello { oldest, newest, release }
    }

    fn inventory(&mut self) -> Inventory {
        Inventory {
            held: self.list_of(500, Self::held),
            last: self.flag(),
            settled: self.flag(),
            ..Default::default()
        }
    }

    fn submit(&mut self) -> Submit {
        Submit {
            session: self.number(),
            sequence: self.number(),
            template: Arc::new(self.template()),
            tasks: self.list_of(20, |draw| TaskBody {
                progress: None,
                direct_inputs: muster_proto::task::ThinVec::new(),
                ..draw.body()
            }),
            ..Submit::default()
        }
    }

    fn assign(&mut self, master: MasterId) -> Assign {
        Assign {
            scarce: Vec::new(),
            usage_elsewhere: Vec::new(),
            master,
            epoch: Epoch(self.any_u32()),
            templates: self
                .list_of(4, |draw| (TemplateId(draw.any_u32()), Arc::new(draw.template()))),
            tasks: self.list_of(20, Self::assigned),
        }
    }

    fn explain(&mut self) -> Explain {
        let subject = match self.number() % 3 {
            0 => ExplainSubject::Task(self.task()),
            1 => ExplainSubject::Tasks(self.task(), TaskId(u64::MAX)),
            _ => ExplainSubject::File(self.digest()),
        };
        Explain { subject }
    }

    fn retain_files(&mut self, master: MasterId) -> RetainFiles {
        let retentions = [Retention::Kept, Retention::Freed];
        let files = self.list_of(500, |draw| (draw.digest(), draw.pick(&retentions)));
        RetainFiles { master, files }
    }

    /// Returns a valid frame of a random kind.
    pub fn frame(&mut self) -> Frame {
        let kind = self.pick(FrameKind::ALL);
        self.frame_of(kind)
    }

    fn retry_tasks(&mut self) -> RetryTasks {
        RetryTasks { tasks: self.list_of(500, |draw| (draw.task(), draw.optional(Self::task))) }
    }

    fn retried(&mut self) -> Retried {
        Retried { tasks: self.list_of(500, |draw| (draw.task(), draw.task())) }
    }

    fn drains(&mut self, master: MasterId) -> Drains {
        Drains {
            master,
            change: DrainChange::Add,
            windows: self.list_of(20, |draw| DrainWindow {
                name: "node7".to_owned(),
                begins_ms: draw.number(),
                ends_ms: draw.number(),
            }),
        }
    }

    fn demand(&mut self) -> Demand {
        Demand {
            tasks: self.list_of(20, |draw| WaitingTasks {
                resources: draw.resources(),
                span: Span(draw.number()),
                count: draw.number(),
                counted: draw.counted(),
                is_estimate: draw.flag(),
                submitter: draw.optional(Self::name),
                place: draw.number(),
                ..WaitingTasks::default()
            }),
            drained: self.list_of(20, |_| "node7".to_owned()),
            samples: self.list_of(4, |draw| {
                let limits = WorkerLimits {
                    shape: draw.resources(),
                    counted: draw.counted(),
                    time: draw.optional(|draw| Span(draw.number())),
                    ..WorkerLimits::default()
                };
                (draw.name(), limits)
            }),
        }
    }

    fn delivered(&mut self) -> Delivered {
        Delivered { tasks: self.list_of(1_000, Self::task) }
    }

    fn explain_reply(&mut self) -> ExplainReply {
        let lines = self.list_of(100, |draw| Sentence::Text(draw.text(200)));
        ExplainReply { lines }
    }

    fn retire_templates(&mut self, master: MasterId) -> RetireTemplates {
        let templates = self.list_of(500, |draw| TemplateId(draw.any_u32()));
        RetireTemplates { master, templates }
    }

    fn frame_of(&mut self, kind: FrameKind) -> Frame {
        let master = MasterId(self.number());
        let number = self.number();
        let workers = self.any_u32();
        match kind {
            FrameKind::Hello => self.hello().into(),
            FrameKind::Offer => self.offer().into(),
            FrameKind::Assign => self.assign(master).into(),
            FrameKind::Reports => {
                let reports = self.list_of(20, Self::report);
                Reports { master, reports }.into()
            }
            FrameKind::Ack
            | FrameKind::Cancel
            | FrameKind::Started
            | FrameKind::Stop
            | FrameKind::Vacate
            | FrameKind::Speculate
            | FrameKind::Recall => frame_about_attempts(kind, master, self.attempts()),
            FrameKind::Inventory => self.inventory().into(),
            FrameKind::RetireTemplates => self.retire_templates(master).into(),
            FrameKind::RetainFiles => self.retain_files(master).into(),
            FrameKind::Submit => self.submit().into(),
            FrameKind::Submitted => self.submitted().into(),
            FrameKind::Watch
            | FrameKind::CancelTasks
            | FrameKind::StopTasks
            | FrameKind::CancelWaiting => frame_with_ranges(kind, self.ranges()),
            FrameKind::Outcomes => {
                Outcomes { outcomes: self.list_of(20, Self::outcome), open: self.number() }.into()
            }
            FrameKind::Delivered => self.delivered().into(),
            FrameKind::RetryTasks => self.retry_tasks().into(),
            FrameKind::Retried => self.retried().into(),
            FrameKind::Drains => self.drains(master).into(),
            FrameKind::TimeLeft => TimeLeft { span: Span(number) }.into(),
            FrameKind::PoolCapacity => PoolCapacity { workers }.into(),
            FrameKind::Demand => self.demand().into(),
            FrameKind::Cancelled => Cancelled { count: number }.into(),
            FrameKind::Status => Status {}.into(),
            FrameKind::StatusReply => self.status_reply().into(),
            FrameKind::Explain => self.explain().into(),
            FrameKind::ExplainReply => self.explain_reply().into(),
            FrameKind::ReadOutput => self.read_output().into(),
            FrameKind::ReadOutputReply => self.read_output_reply().into(),
            // These kinds have no generator here, so pick one of their fixed samples.
            FrameKind::Trust
            | FrameKind::CopyStarted
            | FrameKind::RaiseEpoch
            | FrameKind::DescribeQueue
            | FrameKind::QueueInfo
            | FrameKind::QueryStates
            | FrameKind::TaskStates
            | FrameKind::QuerySubmit
            | FrameKind::SubmitInfo
            | FrameKind::KeyedTasks
            | FrameKind::ReleaseKeys
            | FrameKind::KeysReleased
            | FrameKind::RetryChanged
            | FrameKind::MasterProcess
            | FrameKind::ProjectInfo
            | FrameKind::Follow
            | FrameKind::Activity
            | FrameKind::Backlog
            | FrameKind::JobEnded
            | FrameKind::ForgetSite
            | FrameKind::Reserve
            | FrameKind::WithdrawReserves
            | FrameKind::UpdateTasks
            | FrameKind::Updated
            | FrameKind::Revise
            | FrameKind::UsageRows
            | FrameKind::CallingTask
            | FrameKind::WriteData
            | FrameKind::DataWritten
            | FrameKind::DataPaths
            | FrameKind::Addresses
            | FrameKind::Inspect
            | FrameKind::InspectReply
            | FrameKind::Pools
            | FrameKind::FindData
            | FrameKind::FoundData
            | FrameKind::CatalogRequest
            | FrameKind::CatalogCancel
            | FrameKind::CatalogResponse
            | FrameKind::ReplicaHello
            | FrameKind::RaftMessage => self.pick(&samples(kind)),
        }
    }
}

/// Builds a frame whose payload is only a list of task ranges.
fn frame_with_ranges(kind: FrameKind, ranges: Vec<(TaskId, TaskId)>) -> Frame {
    if kind == FrameKind::CancelTasks {
        CancelTasks { ranges }.into()
    } else if kind == FrameKind::StopTasks {
        StopTasks { ranges }.into()
    } else if kind == FrameKind::CancelWaiting {
        CancelWaiting { ranges }.into()
    } else {
        Watch { ranges }.into()
    }
}
