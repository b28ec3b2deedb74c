//! Hosts in the standby chaos tests: process starts and crashes, and a model of the primary's event
//! loop.
//!
//! The primary appends random journal records that reference a file (`Names`) or release it
//! (`Releases`), and replicates them to a standby.

use std::collections::BTreeSet;

use muster_proto::catalog::PrimaryRecord;
use muster_proto::machine::Machine;
use muster_proto::wire::StandbyState;
use muster_proto::wire::copies::Signal;
use muster_proto::{Digest, Epoch, LinkId, Lsn, Span, Time};
use muster_standby::{
    Backlog, CatalogAnswer, CatalogCall, Primary, PrimaryConfig, PrimaryInput, PrimaryOutput,
};

use super::StandbyMutant;
use super::disk::{Disk, FILE_COUNT, Record, RecordKind, Role, digest_of, is_needed};
use super::history::Finding;
use super::mirror::{Sender, StandbyProcess};
use super::network::{Message, Stream};
use super::world::{PROJECT, World};

pub(super) struct Host {
    pub disk: Disk,
    pub process: Process,
    /// The random ID of the current process, or 0 while the host is down.
    pub process_id: u64,
    pub paused_until: Time,
    /// The disk commits no records until this time.
    pub slow_until: Time,
    /// The speed of the host's clock. 1000 is exact.
    clock_rate_permille: u64,
}

pub(super) enum Process {
    /// The process is down, and restarts at this time.
    Down(Time),
    Primary(Box<PrimaryProcess>),
    Standby(Box<StandbyProcess>),
}

pub(super) struct PrimaryProcess {
    pub state_machine: Primary,
    /// A counter that increases each time a primary starts.
    pub epoch: Epoch,
    /// The records that are not on disk yet.
    pub unwritten: Vec<Record>,
    /// The number of records that the primary has acknowledged, and that must never be lost.
    acknowledged_count: usize,
    /// The changes that the standby has not confirmed yet.
    pub backlog: Option<Backlog>,
    /// Streams the changes to the standby, while one is connected.
    pub sender: Option<Sender>,
    /// The files held by the standby that connected last.
    pub standby_files: BTreeSet<Digest>,
}

impl Host {
    pub fn new(disk: Disk, rate_permille: u64) -> Host {
        Host {
            disk,
            process: Process::Down(Time(0)),
            process_id: 0,
            paused_until: Time(0),
            slow_until: Time(0),
            clock_rate_permille: rate_permille,
        }
    }

    pub fn clock(&self, now: Time) -> Time {
        Time(now.0 * self.clock_rate_permille / 1_000)
    }

    pub fn primary(&self) -> Option<&PrimaryProcess> {
        if let Process::Primary(primary) = &self.process { Some(primary) } else { None }
    }
}

impl World {
    /// Starts a primary on a host's disk. A standby that takes over has already registered a
    /// process ID in the catalog, and passes it as `promoted_process_id`. Otherwise, the process gets a random
    /// ID.
    pub fn start_primary(
        &mut self,
        host: usize,
        promoted_process_id: Option<u64>,
    ) -> Result<(), Finding> {
        let process_id = promoted_process_id.unwrap_or_else(|| self.rng.next());
        let record_id = self.rng.next();
        let host = &mut self.hosts[host];
        self.history.start_primary(process_id, &host.disk)?;
        let epoch = Epoch(host.disk.epoch().0 + 1);
        let own = PrimaryRecord {
            project: PROJECT.to_owned(),
            epoch,
            copy: host.disk.id,
            process: process_id,
            standby: None,
        };
        (host.process_id, host.disk.role) = (process_id, Role::Alone);
        host.process = Process::Primary(Box::new(PrimaryProcess {
            state_machine: Primary::new(
                host.clock(self.now),
                PrimaryConfig { own, takes_over: false },
            ),
            epoch,
            unwritten: vec![Record { id: record_id, fact: RecordKind::Opened(epoch) }],
            acknowledged_count: 0,
            backlog: None,
            sender: None,
            standby_files: BTreeSet::new(),
        }));
        Ok(())
    }

    /// Kills a host's process. Its disk keeps some of the records that were being written.
    pub fn crash(&mut self, host: usize, downtime: Span) {
        let host = &mut self.hosts[host];
        host.process_id = 0;
        let unwritten =
            match std::mem::replace(&mut host.process, Process::Down(self.now + downtime)) {
                Process::Down(_) => Vec::new(),
                Process::Primary(primary) => primary.unwritten,
                Process::Standby(standby) => standby.unwritten,
            };
        let kept = self.rng.below(unwritten.len() as u64 + 1) as usize;
        host.disk.journal.extend(&unwritten[..kept]);
    }

    /// Advances a host's process by one step, or restarts the process when its downtime is over.
    pub fn tick(&mut self, host: usize) -> Result<(), Finding> {
        let disk = &self.hosts[host].disk;
        // A primary that had a standby (`Paired`) may have been replaced while it was down. It must
        // therefore restart as a standby and ask the catalog. The mutant below skips that check.
        let skips_catalog_check =
            disk.role == Role::Paired && self.mutant == Some(StandbyMutant::RestartWithoutCatalog);
        match self.hosts[host].process {
            Process::Down(until) if self.now < until => Ok(()),
            Process::Down(_)
                if (disk.role == Role::Alone || skips_catalog_check)
                    && !disk.journal.is_empty() =>
            {
                self.start_primary(host, None)
            }
            // If the first host crashed before writing any record, restart it as the primary.
            Process::Down(_)
                if host == 0 && self.history.acknowledged.is_empty() && disk.journal.is_empty() =>
            {
                self.start_primary(host, None)
            }
            Process::Down(_) => {
                self.start_standby(host);
                Ok(())
            }
            Process::Standby(_) => self.tick_standby(host),
            Process::Primary(_) => {
                self.simulate_master_step(host);
                self.step_primary(host, PrimaryInput::Tick)?;
                self.send_to_standby(host);
                Ok(())
            }
        }
    }

    pub fn handle_catalog_answer(
        &mut self,
        host: usize,
        answer: CatalogAnswer,
    ) -> Result<(), Finding> {
        match self.hosts[host].process {
            Process::Down(_) => Ok(()),
            Process::Primary(_) => self.step_primary(host, PrimaryInput::Catalog(answer)),
            Process::Standby(_) => self.answer_standby_call(host, answer),
        }
    }

    /// Simulates one step of the master. First commits the pending records. Then picks a random
    /// file, and deletes it if the journal no longer needs it. Finally, appends a new record in
    /// half of the steps.
    fn simulate_master_step(&mut self, host: usize) {
        let Host { disk, process: Process::Primary(primary), slow_until, .. } =
            &mut self.hosts[host]
        else {
            return;
        };
        if self.now >= *slow_until {
            disk.journal.append(&mut primary.unwritten);
        }
        let file = self.rng.below(FILE_COUNT.into()) as u8;
        let (acknowledged, unacknowledged) = disk.journal.split_at(primary.acknowledged_count);
        // Delete the file only if its release is acknowledged and no later record references it.
        let is_referenced_again = unacknowledged
            .iter()
            .chain(&primary.unwritten)
            .any(|record| record.fact == RecordKind::Names(file));
        if !is_needed(acknowledged.iter(), file)
            && !is_referenced_again
            && disk.files.remove(&digest_of(file))
        {
            primary.backlog.iter_mut().for_each(|backlog| backlog.push_deletion(digest_of(file)));
        }
        if self.rng.permille(500) {
            let file = self.rng.below(FILE_COUNT.into()) as u8;
            let referenced = self.rng.permille(500).then(|| digest_of(file));
            let record = Record {
                id: self.rng.next(),
                fact: if referenced.is_some() {
                    RecordKind::Names(file)
                } else {
                    RecordKind::Releases(file)
                },
            };
            disk.files.extend(referenced);
            primary.unwritten.push(record);
            primary.backlog.iter_mut().for_each(|backlog| {
                backlog.push_record(self.now, record.encode(), referenced.into_iter().collect())
            });
        }
    }

    /// Passes an input to a primary, and then acknowledges as many records as its state machine
    /// allows.
    pub fn step_primary(&mut self, host: usize, input: PrimaryInput) -> Result<(), Finding> {
        let now = self.hosts[host].clock(self.now);
        let Host { disk, process: Process::Primary(primary), .. } = &mut self.hosts[host] else {
            return Ok(());
        };
        // The position of the last appended record, which may not be on disk yet.
        let last_appended = Lsn(disk.last_lsn().0 + primary.unwritten.len() as u64);
        let mut outputs = Vec::new();
        primary.state_machine.handle(now, PrimaryInput::Appended(last_appended), &mut outputs);
        primary.state_machine.handle(now, input, &mut outputs);
        primary.state_machine.check();
        outputs.into_iter().for_each(|output| self.perform(host, last_appended, output));
        self.acknowledge(host)
    }

    fn perform(&mut self, host: usize, last_appended: Lsn, output: PrimaryOutput) {
        let Host { disk, process: Process::Primary(primary), .. } = &mut self.hosts[host] else {
            return;
        };
        let epoch = primary.epoch;
        match output {
            PrimaryOutput::Catalog(call) => {
                if matches!(&call, CatalogCall::Swap { record, .. } if record.standby.is_some()) {
                    disk.role = Role::Paired;
                }
                self.call_catalog(host, call);
            }
            PrimaryOutput::Alone => disk.role = Role::Alone,
            PrimaryOutput::BeginMirror(link, mirror) => {
                primary.backlog = Some(Backlog::after(last_appended));
                primary.sender =
                    Some(Sender::with_snapshot(link, last_appended, primary.standby_files.clone()));
                self.send(link, Stream::Items, Message::Start(mirror, epoch));
            }
            PrimaryOutput::Resume(link, position) => {
                primary.sender =
                    Some(Sender::resuming(link, position.durable, primary.standby_files.clone()));
                self.counts.resumed += 1;
                self.send(link, Stream::Items, Message::Start(position.mirror, epoch));
            }
            PrimaryOutput::Refuse(link, _) | PrimaryOutput::Close(link) => {
                primary.sender.take_if(|sender| sender.link == link);
                self.send(link, Stream::Signals, Message::Closed);
            }
            PrimaryOutput::EndMirror => (primary.backlog, primary.sender) = (None, None),
            PrimaryOutput::AskToTakeOver(link) => {
                self.send(link, Stream::Signals, Message::Signal(Signal::TakeOver))
            }
            PrimaryOutput::HandOverFailed(_) => {}
            PrimaryOutput::Replaced(_) => {
                self.counts.fenced += 1;
                self.crash(host, Span::secs(1));
            }
        }
    }

    /// Acknowledges the records that are on disk and within the limit set by the state machine.
    fn acknowledge(&mut self, host: usize) -> Result<(), Finding> {
        let Host { disk, process: Process::Primary(primary), process_id, .. } =
            &mut self.hosts[host]
        else {
            return Ok(());
        };
        if let Some((backlog, confirmed)) =
            primary.backlog.as_mut().zip(primary.state_machine.confirmed())
        {
            backlog.release(confirmed);
        }
        let is_blocked = primary.state_machine.standby_state() == Some(StandbyState::Blocking);
        // Two mutants acknowledge records without waiting for the standby.
        let ignores_standby = self.mutant == Some(StandbyMutant::AcknowledgeBeforeMirror)
            || is_blocked && self.mutant == Some(StandbyMutant::AloneWithoutCatalog);
        let limit = if ignores_standby {
            disk.last_lsn()
        } else {
            primary.state_machine.ack_limit().min(disk.last_lsn())
        };
        if primary.acknowledged_count >= limit.0 as usize {
            return Ok(());
        }
        let records = disk.journal[..limit.0 as usize].iter().enumerate();
        for (index, record) in records.skip(primary.acknowledged_count) {
            self.history.acknowledge(*process_id, index, *record)?;
        }
        primary.acknowledged_count = limit.0 as usize;
        self.check_in_sync()
    }

    pub fn receive_at_primary(
        &mut self,
        host: usize,
        link: LinkId,
        message: Message,
    ) -> Result<(), Finding> {
        let Process::Primary(primary) = &mut self.hosts[host].process else {
            if matches!(message, Message::Request(..)) {
                self.send(link, Stream::Signals, Message::Closed);
            }
            return Ok(());
        };
        let input = match message {
            Message::Request(position, files) => {
                primary.standby_files = files;
                PrimaryInput::Connected { link, position }
            }
            Message::Progress(progress) => PrimaryInput::Progress(link, progress),
            Message::Closed => {
                primary.sender.take_if(|sender| sender.link == link);
                PrimaryInput::Disconnected(link)
            }
            Message::Start(..) | Message::Signal(_) | Message::Step(_) | Message::Snapshot(_) => {
                unreachable!("only primaries send these")
            }
        };
        self.step_primary(host, input)
    }
}
