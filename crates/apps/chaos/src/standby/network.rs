//! The network for the standby chaos tests. Each link carries ordered streams of messages. A
//! partition delays messages, but does not drop them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::wire::copies::{MirrorPosition, Progress, Signal};
use muster_proto::{Digest, Epoch, LinkId, MirrorId, Span, Time};
use muster_standby::Step;

use super::disk::Record;

pub(super) const HOSTS: usize = 3;
/// The catalog's index in the network. It follows the indexes of the hosts.
pub(super) const CATALOG: usize = HOSTS;

#[derive(Clone, Debug)]
pub(super) enum Message {
    /// A standby asks for replication, giving its journal position and the files that it has.
    Request(Option<MirrorPosition>, BTreeSet<Digest>),
    Progress(Progress),
    /// The primary accepts the request, giving the ID of the replication stream and its own epoch.
    /// The epoch increases each time a primary starts.
    Start(MirrorId, Epoch),
    Signal(Signal),
    /// One replicated change: a journal record, a new file or a file deletion.
    Step(Step),
    Snapshot(Vec<Record>),
    /// The other end has closed the link.
    Closed,
}

/// The streams of a link. Messages of different streams may overtake each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stream {
    ToPrimary,
    /// Heartbeats and other control messages to the standby.
    Signals,
    /// Replicated data to the standby.
    Items,
}

/// A link from a standby to the host that it dialled.
#[derive(Debug)]
struct Link {
    standby: usize,
    primary: usize,
    streams: BTreeMap<Stream, VecDeque<Message>>,
}

#[derive(Debug, Default)]
pub(super) struct Network {
    links: Vec<Link>,
    /// When each one-way partition ends, by `(source, destination)`.
    partitioned_until: BTreeMap<(usize, usize), Time>,
}

/// The hosts that send and receive a stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct StreamEnds {
    pub from: usize,
    pub to: usize,
}

impl Network {
    pub fn open(&mut self, standby: usize, primary: usize) -> LinkId {
        self.links.push(Link { standby, primary, streams: BTreeMap::new() });
        LinkId(self.links.len() as u32 - 1)
    }

    /// Returns the source and the destination of a stream.
    pub fn endpoints(&self, link: LinkId, stream: Stream) -> StreamEnds {
        let Link { standby, primary, .. } = self.links[link.0 as usize];
        if stream == Stream::ToPrimary {
            StreamEnds { from: standby, to: primary }
        } else {
            StreamEnds { from: primary, to: standby }
        }
    }

    pub fn queue(&mut self, link: LinkId, stream: Stream) -> &mut VecDeque<Message> {
        self.links[link.0 as usize].streams.entry(stream).or_default()
    }

    pub fn partition(&mut self, from: usize, to: usize, now: Time, duration: Span) {
        let until = self.partitioned_until.entry((from, to)).or_default();
        *until = (*until).max(now + duration);
    }

    /// Returns when the latest partition from `from` to `to` ends.
    pub fn partition_end(&self, from: usize, to: usize) -> Time {
        self.partitioned_until.get(&(from, to)).copied().unwrap_or_default()
    }
}
