//! The primary master's side of failover.
//!
//! A standby may take over only if its mirror has everything that the primary has acknowledged.
//!
//! If the catalog's record names a mirror, that standby may take over. So for as long as the record
//! might name a mirror, the primary holds back each acknowledgement until the standby has the data.
//!
//! A swap that has timed out can still be applied later. See the crate documentation for the full
//! rules.

use muster_proto::catalog::{PrimaryRecord, VersionedRecord};
use muster_proto::machine::{Deadline, Machine};
use muster_proto::rng::Rng;
use muster_proto::wire::StandbyState;
use muster_proto::wire::copies::{CopyRefusal, MirrorPosition, Progress};
use muster_proto::{LinkId, Lsn, MirrorId, Span, Time};

use crate::catalog_calls::{CatalogAnswer, CatalogCall, NextCall};
use crate::mirror::Mirror;

/// The settings of a primary.
#[derive(Clone, Debug)]
pub struct PrimaryConfig {
    /// The primary's own catalog record, without a standby.
    pub own: PrimaryRecord,
    /// Whether this process was told to take over from another primary.
    pub takes_over: bool,
}

impl PrimaryConfig {
    /// Returns whether this process may act as the primary when the catalog's record is `current`.
    pub fn may_replace(&self, current: &PrimaryRecord) -> bool {
        let own = &self.own;
        // Each start of a master has a higher epoch, so an older record normally has a lower epoch.
        // The exception is a predecessor in our own state directory (`copy`) that wrote epoch 5 to
        // the catalog, but crashed before writing it to the journal. This process then has epoch 5
        // too.
        let is_same_epoch_and_copy = current.epoch == own.epoch && current.copy == own.copy;
        let is_earlier = current.epoch < own.epoch || is_same_epoch_and_copy;
        // Another process's record may be replaced only if it is older. If it names a standby, this
        // process must also have been told to take over.
        current.process == own.process
            || is_earlier && (current.standby.is_none() || self.takes_over)
    }
}

/// An input to a [`Primary`].
#[derive(Clone, Debug)]
pub enum PrimaryInput {
    /// The deadline has passed.
    Tick,
    /// The journal now ends at this position. The driver reports it before any other input.
    Appended(Lsn),
    /// The answer to a catalog call.
    Catalog(CatalogAnswer),
    /// An authorized standby has connected.
    Connected {
        /// The link to the standby.
        link: LinkId,
        /// How far the standby's existing mirror has progressed, if it has one.
        position: Option<MirrorPosition>,
    },
    /// A standby has reported its progress.
    Progress(LinkId, Progress),
    /// A link has ended.
    Disconnected(LinkId),
    /// The backlog of unconfirmed changes has exceeded its limit, and was dropped.
    BacklogDropped,
    /// The master's owner has asked for the standby to take over.
    HandOver,
    /// Sets whether the standby may take over. If not, replication continues, but the record does
    /// not name the mirror. Takes effect with the next input.
    AllowTakeOver(bool),
    /// The process is shutting down. The standby stays in the record, so that it takes over.
    Leaving,
}

/// An output of a [`Primary`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrimaryOutput {
    /// Call the catalog. Before a swap that names a mirror, the driver must write a durable marker
    /// to the state directory. The marker makes a restarted master consult the catalog first.
    Catalog(CatalogCall),
    /// No standby can take over any more, so a restarted master need not consult the catalog.
    Alone,
    /// Start collecting changes in a backlog. Send a snapshot on the link, and then the backlog.
    BeginMirror(LinkId, MirrorId),
    /// Send the backlog from this position on.
    Resume(LinkId, MirrorPosition),
    /// Refuse a standby.
    Refuse(LinkId, CopyRefusal),
    /// Close a link.
    Close(LinkId),
    /// Drop the backlog.
    EndMirror,
    /// Tell the standby to take over.
    AskToTakeOver(LinkId),
    /// The requested hand-over to the standby has failed.
    HandOverFailed(CopyRefusal),
    /// The catalog names another process as the primary. This process acknowledges nothing more.
    Replaced(PrimaryRecord),
}

/// The state machine of a primary.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub struct Primary {
    config: PrimaryConfig,
    rng: Rng,
    last_appended: Lsn,
    mirror: Option<Mirror>,
    /// The record as of the last catalog call, or `None` if the call failed.
    catalog_record: Option<RecordSummary>,
    /// Whether the catalog has ever named this process as the primary.
    is_recorded: bool,
    /// The record version expected by our latest swap that names a mirror. It is reset to `None`
    /// once the record names no mirror and that swap can no longer succeed.
    mirror_swap_version: Option<u64>,
    next_call: NextCall,
    hand_over_until: Option<Time>,
    allows_take_over: bool,
    is_leaving: bool,
    is_replaced: bool,
    /// The time of the last input.
    now: Time,
}

/// A summary of the catalog's record.
#[derive(Clone, Copy, Debug)]
struct RecordSummary {
    version: u64,
    is_own: bool,
    standby: Option<MirrorId>,
}

impl Primary {
    /// Creates a primary without a standby.
    pub fn new(now: Time, config: PrimaryConfig) -> Primary {
        Primary {
            rng: Rng::new(config.own.process),
            config,
            last_appended: Lsn(0),
            mirror: None,
            catalog_record: None,
            is_recorded: false,
            mirror_swap_version: None,
            next_call: NextCall::At(now),
            hand_over_until: None,
            allows_take_over: true,
            is_leaving: false,
            is_replaced: false,
            now,
        }
    }

    /// Returns the last journal record that may be acknowledged once it is on the primary's disk.
    pub fn ack_limit(&self) -> Lsn {
        if self.is_replaced {
            return Lsn(0);
        }
        self.mirror.as_ref().and_then(Mirror::ack_limit).unwrap_or(Lsn(u64::MAX))
    }

    /// Returns the last journal record that the standby has confirmed.
    pub fn confirmed(&self) -> Option<Lsn> {
        self.mirror.as_ref()?.confirmed
    }

    /// Returns whether the catalog's record might name a standby, which could then take over.
    pub fn may_be_taken_over(&self) -> bool {
        self.mirror_swap_version.is_some()
    }

    /// Returns the state of the standby, if there is one.
    pub fn standby_state(&self) -> Option<StandbyState> {
        let mirror = self.mirror.as_ref()?;
        Some(if !self.is_healthy(mirror) {
            StandbyState::Blocking
        } else if mirror.is_listed_in_catalog {
            StandbyState::InSync
        } else {
            StandbyState::CatchingUp
        })
    }

    /// Returns whether the mirror may stay in the record. During a hand-over or a shutdown, the
    /// mirror stays even if its link is closed. Otherwise the standby could not take over.
    fn is_healthy(&self, mirror: &Mirror) -> bool {
        self.now < mirror.fails_at()
            || self.hand_over_until.is_some()
            || self.is_leaving && self.mirror_swap_version.is_some()
    }

    fn handle_catalog_answer(&mut self, answer: CatalogAnswer, out: &mut Vec<PrimaryOutput>) {
        self.catalog_record = match answer {
            CatalogAnswer::Failed => None,
            CatalogAnswer::Found(None) => {
                Some(RecordSummary { version: 0, is_own: false, standby: None })
            }
            CatalogAnswer::Found(Some(VersionedRecord { record, .. }))
                if !self.config.may_replace(&record) =>
            {
                self.is_replaced = true;
                return out.push(PrimaryOutput::Replaced(record));
            }
            CatalogAnswer::Found(Some(VersionedRecord { version, record })) => {
                Some(RecordSummary {
                    version,
                    is_own: record.process == self.config.own.process,
                    standby: record.standby,
                })
            }
        };
        let is_urgent = self.hand_over_until.is_some()
            || self.catalog_record.is_none() && self.mirror.is_some();
        self.next_call =
            NextCall::At(self.now + if is_urgent { RETRY_INTERVAL } else { READ_INTERVAL });
        let Some(current) = self.catalog_record else {
            return;
        };
        if let Some(mirror) = &mut self.mirror {
            mirror.is_listed_in_catalog = current.standby == Some(mirror.id);
        }
        self.is_recorded |= current.is_own;
        // No standby can take over once the record is ours, names no mirror, and is too new for a
        // delayed swap to add the mirror again. For example, a swap that expects version 7 fails
        // once the record has version 8.
        let is_alone = current.is_own && current.standby.is_none();
        if self
            .mirror_swap_version
            .take_if(|version| is_alone && current.version > *version)
            .is_some()
        {
            out.push(PrimaryOutput::Alone);
        }
    }

    fn connect(
        &mut self,
        link: LinkId,
        position: Option<MirrorPosition>,
        out: &mut Vec<PrimaryOutput>,
    ) {
        match (&mut self.mirror, position) {
            (Some(mirror), Some(position)) if mirror.can_resume(position) => {
                out.extend(mirror.link.map(PrimaryOutput::Close));
                mirror.resume(self.now, link);
                out.push(PrimaryOutput::Resume(link, position));
            }
            (Some(_), _) => out.push(PrimaryOutput::Refuse(link, CopyRefusal::HasStandby)),
            (None, _) if !self.is_recorded => {
                out.push(PrimaryOutput::Refuse(link, CopyRefusal::NotRecorded))
            }
            (None, _) => {
                let id = MirrorId(self.rng.next());
                self.mirror = Some(Mirror::new(self.now, id, link));
                out.push(PrimaryOutput::BeginMirror(link, id));
            }
        }
    }

    fn hand_over(&mut self, out: &mut Vec<PrimaryOutput>) {
        let is_in_sync = self.standby_state() == Some(StandbyState::InSync);
        match self.mirror.as_ref().and_then(|mirror| mirror.link) {
            _ if self.hand_over_until.is_some() => {}
            Some(link) if is_in_sync => {
                self.hand_over_until = Some(self.now + HAND_OVER_TIMEOUT);
                self.next_call.make_due(self.now);
                out.push(PrimaryOutput::AskToTakeOver(link));
            }
            Some(_) | None => out.push(PrimaryOutput::HandOverFailed(CopyRefusal::NotInSync)),
        }
    }

    /// Drops a failed mirror once the catalog can no longer name it, and makes the next catalog
    /// call.
    fn advance(&mut self, out: &mut Vec<PrimaryOutput>) {
        if self.hand_over_until.take_if(|until| *until <= self.now).is_some() {
            out.push(PrimaryOutput::HandOverFailed(CopyRefusal::NotTakenOver));
        }
        let healthy_mirror = self.mirror.as_ref().filter(|mirror| self.is_healthy(mirror));
        let mirror_to_name = healthy_mirror
            .filter(|mirror| mirror.has_all_acknowledged() && self.allows_take_over)
            .map(|mirror| mirror.id);
        if healthy_mirror.is_none()
            && self.mirror_swap_version.is_none()
            && let Some(mirror) = self.mirror.take()
        {
            out.extend(mirror.link.map(PrimaryOutput::Close));
            out.push(PrimaryOutput::EndMirror);
        }
        if self.next_call == NextCall::Pending {
            return;
        }
        // An earlier swap that names the mirror may still be in flight. Write the record even if it
        // is unchanged, so that the new version makes that swap fail.
        let must_cancel_swap = mirror_to_name.is_none() && self.mirror_swap_version.is_some();
        let call = match self.catalog_record {
            Some(current)
                if !current.is_own || current.standby != mirror_to_name || must_cancel_swap =>
            {
                if mirror_to_name.is_some() {
                    self.mirror_swap_version = Some(current.version);
                }
                let record = PrimaryRecord { standby: mirror_to_name, ..self.config.own.clone() };
                CatalogCall::Swap { expect: current.version, record }
            }
            Some(_) | None if self.next_call.is_due(self.now) => CatalogCall::Read,
            Some(_) | None => return,
        };
        self.next_call = NextCall::Pending;
        out.push(PrimaryOutput::Catalog(call));
    }
}

impl Machine for Primary {
    type Input = PrimaryInput;
    type Output = PrimaryOutput;

    fn handle(&mut self, now: Time, input: PrimaryInput, out: &mut Vec<PrimaryOutput>) {
        if self.is_replaced {
            return;
        }
        self.now = now;
        let uses_link = |link| move |mirror: &&mut Mirror| mirror.link == Some(link);
        match input {
            PrimaryInput::Tick => {}
            PrimaryInput::Appended(last) => {
                self.last_appended = last;
                return;
            }
            PrimaryInput::AllowTakeOver(is_allowed) => {
                self.allows_take_over = is_allowed;
                return;
            }
            PrimaryInput::Catalog(answer) => self.handle_catalog_answer(answer, out),
            PrimaryInput::Connected { link, position } => self.connect(link, position, out),
            PrimaryInput::Progress(link, progress) => {
                if let Some(mirror) = self.mirror.as_mut().filter(uses_link(link)) {
                    mirror.add_progress(now, progress, self.last_appended);
                }
            }
            PrimaryInput::Disconnected(link) => {
                if let Some(mirror) = self.mirror.as_mut().filter(uses_link(link)) {
                    mirror.link = None;
                }
            }
            PrimaryInput::BacklogDropped => {
                if let Some(mirror) = &mut self.mirror {
                    mirror.has_overflowed = true;
                }
            }
            PrimaryInput::HandOver => self.hand_over(out),
            PrimaryInput::Leaving => self.is_leaving = true,
        }
        if !self.is_replaced {
            self.advance(out);
        }
    }

    fn deadline(&self) -> Option<Deadline> {
        let fails_at = self.mirror.as_ref().map(Mirror::fails_at).filter(|at| *at > self.now);
        let at =
            [self.next_call.time(), fails_at, self.hand_over_until].into_iter().flatten().min();
        at.filter(|_| !self.is_replaced)
            .map(|at| Deadline { at, why: "the primary checks its standby and its record" })
    }

    fn check(&self) {
        let is_complete = self.mirror.as_ref().is_some_and(Mirror::has_all_acknowledged);
        assert!(
            self.mirror_swap_version.is_none() || is_complete,
            "a mirror that the catalog may name has all that was acknowledged"
        );
    }
}

/// The interval at which a primary reads the catalog to check whether it was replaced.
const READ_INTERVAL: Span = Span::secs(2);
/// The interval between catalog calls while acknowledgements or a hand-over may depend on them.
const RETRY_INTERVAL: Span = Span::millis(200);
/// How long a primary waits for its standby to take over on request.
const HAND_OVER_TIMEOUT: Span = Span::secs(8);
