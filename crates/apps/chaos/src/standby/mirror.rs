//! Simulates replication for the standby chaos tests: the primary's sender, and the standby process
//! that mirrors the primary's journal and files.
//!
//! The standby connects and says what it already has. The primary answers with `Start`, then sends
//! a snapshot if necessary, and then each change as a `Step`.

use std::collections::BTreeSet;

use muster_proto::machine::Machine;
use muster_proto::wire::copies::{MirrorPosition, Progress, Signal};
use muster_proto::{CopyId, Digest, Epoch, LinkId, Lsn, MirrorId, Time};
use muster_standby::{
    CatalogAnswer, Cursor, HEARTBEAT_INTERVAL, LocalCopy, PRIMARY_TIMEOUT, Standby, StandbyInput,
    StandbyOutput, Step,
};

use super::StandbyMutant;
use super::disk::{Disk, Record, Role};
use super::history::Finding;
use super::host::{Host, Process};
use super::network::{HOSTS, Message, Stream};
use super::world::{PROJECT, World};

/// The primary's end of a replication link.
pub(super) struct Sender {
    pub link: LinkId,
    stage: Stage,
    next_heartbeat: Time,
}

enum Stage {
    /// Waiting for the journal to reach this position before taking a snapshot. The set holds the
    /// files that the standby already has.
    AwaitingJournal(Lsn, BTreeSet<Digest>),
    /// Holds the snapshot's records, and the files that the standby already has. The missing files
    /// and the records are sent next.
    SendingSnapshot(Vec<Record>, BTreeSet<Digest>),
    SendingChanges(Cursor),
}

impl Sender {
    pub fn with_snapshot(link: LinkId, last: Lsn, standby_files: BTreeSet<Digest>) -> Sender {
        Sender { link, stage: Stage::AwaitingJournal(last, standby_files), next_heartbeat: Time(0) }
    }

    pub fn resuming(link: LinkId, last: Lsn, standby_files: BTreeSet<Digest>) -> Sender {
        Sender {
            link,
            stage: Stage::SendingChanges(Cursor::new(last, standby_files)),
            next_heartbeat: Time(0),
        }
    }
}

pub(super) struct StandbyProcess {
    state_machine: Standby,
    link: Option<LinkId>,
    last_heartbeat_at: Time,
    /// The mirror's ID and the primary's epoch, from the `Start` message on this link. The epoch
    /// increases each time a primary starts.
    pub announced_mirror: Option<(MirrorId, Epoch)>,
    /// Received records that are not yet in the journal on disk.
    pub unwritten: Vec<Record>,
    /// The number of messages received on this link, not counting signals such as heartbeats.
    items_received: u64,
}

/// Describes the journal on a disk for the standby's state machine. Returns `None` if the journal
/// is empty.
fn local_copy(disk: &Disk) -> Option<LocalCopy> {
    let mirror = if let Role::Mirror(id) = disk.role { Some(id) } else { None };
    (!disk.journal.is_empty()).then(|| LocalCopy { id: disk.id, epoch: disk.epoch(), mirror })
}

impl World {
    /// Advances the initial snapshot by one stage, or sends the changes made since then.
    pub fn send_to_standby(&mut self, host: usize) {
        let Host { disk, process: Process::Primary(primary), .. } = &mut self.hosts[host] else {
            return;
        };
        let (Some(sender), Some(backlog)) = (&mut primary.sender, &primary.backlog) else {
            return;
        };
        let mut messages = Vec::new();
        match &mut sender.stage {
            Stage::AwaitingJournal(min_lsn, _) if disk.last_lsn() < *min_lsn => {}
            Stage::AwaitingJournal(_, standby_files) => {
                sender.stage =
                    Stage::SendingSnapshot(disk.journal.clone(), std::mem::take(standby_files))
            }
            Stage::SendingSnapshot(records, standby_files) => {
                let cursor = Cursor::new(Lsn(records.len() as u64), disk.files.clone());
                messages.extend(
                    disk.files
                        .difference(standby_files)
                        .map(|digest| Message::Step(Step::File(*digest))),
                );
                messages.push(Message::Snapshot(std::mem::take(records)));
                messages.extend(
                    standby_files
                        .difference(&disk.files)
                        .map(|digest| Message::Step(Step::Forget(*digest))),
                );
                sender.stage = Stage::SendingChanges(cursor);
            }
            Stage::SendingChanges(cursor) => {
                let mut steps = cursor.next_steps(backlog);
                // A deliberate bug that the tests must detect: records overtake their files.
                if self.mutant == Some(StandbyMutant::RecordBeforeFile) {
                    steps.sort_by_key(|step| matches!(step, Step::File(_)));
                }
                for step in steps {
                    match step {
                        // The file was deleted after it was queued, so it cannot be sent.
                        Step::File(digest) if !disk.files.contains(&digest) => {
                            cursor.mark_absent(digest)
                        }
                        Step::File(_) | Step::Record(..) | Step::Forget(_) => {
                            messages.push(Message::Step(step))
                        }
                    }
                }
            }
        }
        let link = sender.link;
        if self.now >= sender.next_heartbeat {
            sender.next_heartbeat = self.now + HEARTBEAT_INTERVAL;
            self.send(link, Stream::Signals, Message::Signal(Signal::Heartbeat));
        }
        messages.into_iter().for_each(|message| self.send(link, Stream::Items, message));
    }

    pub fn start_standby(&mut self, host: usize) {
        let host = &mut self.hosts[host];
        host.process_id = self.rng.next();
        let machine = Standby::new(
            host.clock(self.now),
            PROJECT.to_owned(),
            host.process_id,
            local_copy(&host.disk),
        );
        host.process = Process::Standby(Box::new(StandbyProcess {
            state_machine: machine,
            link: None,
            last_heartbeat_at: self.now,
            announced_mirror: None,
            unwritten: Vec::new(),
            items_received: 0,
        }));
    }

    /// Writes a standby's received records to disk. It then reports its progress, or reconnects.
    /// To reconnect, the standby dials a random host, which is sometimes a replaced primary.
    pub fn tick_standby(&mut self, host: usize) -> Result<(), Finding> {
        let Host { disk, process: Process::Standby(standby), slow_until, .. } =
            &mut self.hosts[host]
        else {
            return Ok(());
        };
        if self.now >= *slow_until {
            disk.journal.append(&mut standby.unwritten);
        }
        let position = local_copy(disk)
            .and_then(|copy| copy.mirror)
            .map(|mirror| MirrorPosition { mirror, durable: disk.last_lsn() });
        match (standby.link, standby.announced_mirror) {
            (Some(_), _) if self.now > standby.last_heartbeat_at + PRIMARY_TIMEOUT => {
                self.disconnect_from_primary(host)
            }
            (Some(link), Some((mirror, _))) => {
                // Until the snapshot arrives, the disk may hold an older mirror, whose position
                // must not be reported.
                let durable = position
                    .filter(|position| position.mirror == mirror)
                    .map(|position| position.durable);
                let progress = Progress { durable, items: standby.items_received };
                self.send(link, Stream::ToPrimary, Message::Progress(progress));
            }
            (None, _) if standby.unwritten.is_empty() && self.rng.permille(300) => {
                let link = self
                    .network
                    .open(host, (host + 1 + self.rng.below(HOSTS as u64 - 1) as usize) % HOSTS);
                (standby.link, standby.last_heartbeat_at, standby.items_received) =
                    (Some(link), self.now, 0);
                let files = disk.files.clone();
                self.send(link, Stream::ToPrimary, Message::Request(position, files));
            }
            (Some(_) | None, _) => {}
        }
        self.check_in_sync()?;
        self.step_standby(host, StandbyInput::Tick)
    }

    /// Closes a standby's link.
    pub fn disconnect_from_primary(&mut self, host: usize) {
        if let Process::Standby(standby) = &mut self.hosts[host].process
            && let Some(link) = standby.link.take()
        {
            standby.announced_mirror = None;
            self.send(link, Stream::ToPrimary, Message::Closed);
        }
    }

    pub fn receive_at_standby(
        &mut self,
        host: usize,
        link: LinkId,
        message: Message,
    ) -> Result<(), Finding> {
        let Host { disk, process: Process::Standby(standby), .. } = &mut self.hosts[host] else {
            return Ok(());
        };
        if standby.link != Some(link) {
            return Ok(());
        }
        standby.items_received += u64::from(!matches!(message, Message::Signal(_)));
        match message {
            // An older epoch means that the sender has been replaced as the primary.
            Message::Start(_, epoch) if epoch < disk.epoch() => self.disconnect_from_primary(host),
            Message::Start(mirror, epoch) => standby.announced_mirror = Some((mirror, epoch)),
            Message::Signal(Signal::Heartbeat) => {
                standby.last_heartbeat_at = self.now;
                return self.step_standby(host, StandbyInput::HeartbeatReceived);
            }
            Message::Signal(Signal::TakeOver) => {
                return self.step_standby(host, StandbyInput::AskedToTakeOver);
            }
            Message::Step(Step::File(digest)) => drop(disk.files.insert(digest)),
            Message::Step(Step::Forget(digest)) => drop(disk.files.remove(&digest)),
            Message::Step(Step::Record(lsn, bytes)) => {
                standby.unwritten.push(Record::decode(&bytes));
                assert_eq!(
                    lsn.0,
                    disk.last_lsn().0 + standby.unwritten.len() as u64,
                    "records come without gaps"
                );
            }
            Message::Snapshot(journal) => {
                let (mirror, _) = standby.announced_mirror.expect("`Start` precedes the snapshot");
                (disk.id, disk.role, disk.journal) =
                    (CopyId(self.rng.next()), Role::Mirror(mirror), journal);
                let copy = local_copy(disk).expect("a snapshot has at least one record");
                return self.step_standby(host, StandbyInput::Installed(copy));
            }
            Message::Closed => self.disconnect_from_primary(host),
            Message::Request(..) | Message::Progress(_) => unreachable!("only standbys send these"),
        }
        Ok(())
    }

    /// Passes a catalog answer to a standby. The deliberate bug `PromoteStaleStandby` changes the
    /// answer to say that this standby is in sync.
    pub fn answer_standby_call(
        &mut self,
        host: usize,
        mut answer: CatalogAnswer,
    ) -> Result<(), Finding> {
        if let (
            Some(StandbyMutant::PromoteStaleStandby),
            CatalogAnswer::Found(Some(found)),
            Role::Mirror(id),
        ) = (self.mutant, &mut answer, self.hosts[host].disk.role)
        {
            found.record.standby = Some(id);
        }
        self.step_standby(host, StandbyInput::Catalog(answer))
    }

    fn step_standby(&mut self, host: usize, input: StandbyInput) -> Result<(), Finding> {
        let now = self.hosts[host].clock(self.now);
        let Process::Standby(standby) = &mut self.hosts[host].process else {
            return Ok(());
        };
        let mut outputs = Vec::new();
        standby.state_machine.handle(now, input, &mut outputs);
        standby.state_machine.check();
        for output in outputs {
            match output {
                StandbyOutput::Catalog(call) => self.call_catalog(host, call),
                StandbyOutput::Promote => self.promote(host)?,
            }
        }
        Ok(())
    }

    fn promote(&mut self, host: usize) -> Result<(), Finding> {
        self.disconnect_from_primary(host);
        if matches!(self.hosts[host].disk.role, Role::Mirror(_)) {
            self.counts.take_overs += 1;
            let has_primary_disk = self.hosts.iter().any(|host| host.disk.role == Role::Paired);
            self.counts.recovered_disks += u64::from(!has_primary_disk);
        }
        self.start_primary(host, Some(self.hosts[host].process_id))
    }
}
