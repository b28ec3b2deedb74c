//! Scatter-gather requests: a request is sent to many children at once, and is answered when all
//! have replied or a timeout has passed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_proto::limits::{FAN_OUT_REQUESTS_MAX, FAN_OUT_ROWS_MAX, FAN_OUT_TIMEOUT};
use muster_proto::machine::Deadline;
use muster_proto::{LinkId, Time};

/// The open requests of one kind, each of which collects rows of type `T`.
#[derive(Debug)]
pub(crate) struct FanOut<T> {
    open: Vec<OpenRequest<T>>,
    /// The numbers of the requests that each child has not answered, oldest first. Replies carry no
    /// number, so they are matched by order. A late reply removes the number of its timed-out
    /// request, and is otherwise ignored.
    unanswered: BTreeMap<LinkId, VecDeque<u64>>,
    last_number: u64,
}

#[derive(Debug)]
struct OpenRequest<T> {
    number: u64,
    replies: Replies<T>,
    until: Time,
}

/// The replies to a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Replies<T> {
    /// The requester's link.
    pub requester: LinkId,
    /// The rows of all replies.
    pub rows: Vec<T>,
    /// The children that have not replied.
    pub missing: BTreeSet<LinkId>,
    /// The number of children that were not asked, because too many requests are open.
    pub skipped: usize,
}

impl<T> Default for FanOut<T> {
    fn default() -> Self {
        Self { open: Vec::new(), unanswered: BTreeMap::new(), last_number: 0 }
    }
}

impl<T> FanOut<T> {
    /// Opens a request whose answer starts with `rows`, and whose timeout runs from `start`.
    /// Returns the links to which the caller must send the request. Children are left out if too
    /// many requests are open.
    pub fn open(
        &mut self,
        start: Time,
        requester: LinkId,
        rows: Vec<T>,
        children: BTreeSet<LinkId>,
    ) -> Vec<LinkId> {
        let child_count = children.len();
        let is_busy = |link: &LinkId| {
            let unanswered = self.unanswered.get(link);
            unanswered.is_some_and(|unanswered| unanswered.len() >= FAN_OUT_REQUESTS_MAX)
        };
        let mut recipients = children;
        recipients.retain(|link| self.open.len() < FAN_OUT_REQUESTS_MAX && !is_busy(link));
        self.last_number += 1;
        for link in &recipients {
            self.unanswered.entry(*link).or_default().push_back(self.last_number);
        }
        let links = recipients.iter().copied().collect();
        self.open.push(OpenRequest {
            number: self.last_number,
            replies: Replies {
                requester,
                rows,
                skipped: child_count - recipients.len(),
                missing: recipients,
            },
            until: start + FAN_OUT_TIMEOUT,
        });
        links
    }

    /// Adds a child's reply to the oldest request that it has not answered.
    pub fn add_reply(&mut self, child: LinkId, rows: impl IntoIterator<Item = T>) {
        let unanswered = self.unanswered.get_mut(&child);
        let number = unanswered.and_then(VecDeque::pop_front);
        let request = number.and_then(|number| self.open_mut(number));
        if let Some(OpenRequest { replies, .. }) = request {
            replies.missing.remove(&child);
            let remaining = FAN_OUT_ROWS_MAX.saturating_sub(replies.rows.len());
            replies.rows.extend(rows.into_iter().take(remaining));
        }
    }

    /// Drops the requests that came from a lost link, and stops waiting for replies from it.
    pub fn disconnect(&mut self, link: LinkId) {
        self.open.retain(|request| request.replies.requester != link);
        for number in self.unanswered.remove(&link).unwrap_or_default() {
            if let Some(request) = self.open_mut(number) {
                request.replies.missing.remove(&link);
            }
        }
    }

    /// Takes the requests that have all replies or have timed out.
    pub fn take_finished(&mut self, now: Time) -> Vec<Replies<T>> {
        let finished = self.open.extract_if(.., |request| request.due() <= now);
        finished.map(|request| request.replies).collect()
    }

    /// Returns when [`FanOut::take_finished`] should next be called.
    pub fn deadline(&self) -> Option<Deadline> {
        let due_times = self.open.iter().map(OpenRequest::due);
        due_times
            .min()
            .map(|at| Deadline { at, why: "a request to the foremen below is to be answered" })
    }

    fn open_mut(&mut self, number: u64) -> Option<&mut OpenRequest<T>> {
        self.open.iter_mut().find(|request| request.number == number)
    }
}

impl<T> OpenRequest<T> {
    /// Returns when to answer the requester: immediately if all children have replied, and
    /// otherwise at the timeout.
    fn due(&self) -> Time {
        if self.replies.missing.is_empty() { Time(0) } else { self.until }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUESTER: LinkId = LinkId(1);

    fn links<const N: usize>(links: [u32; N]) -> BTreeSet<LinkId> {
        links.map(LinkId).into()
    }

    fn take_rows(fan_out: &mut FanOut<i32>, now: Time) -> Vec<Vec<i32>> {
        let finished = fan_out.take_finished(now).into_iter();
        finished.map(|replies| replies.rows).collect()
    }

    #[test]
    fn a_request_waits_for_all_children_until_its_timeout() {
        let mut fan_out = FanOut::default();
        let recipients = fan_out.open(Time(0), REQUESTER, vec![0], links([2, 3]));
        assert_eq!(recipients, [2, 3].map(LinkId));
        fan_out.add_reply(LinkId(2), [20]);
        assert_eq!(fan_out.take_finished(Time(0)), []);
        let until = fan_out.deadline().expect("the request is still open").at;
        let replies =
            Replies { requester: REQUESTER, rows: vec![0, 20], missing: links([3]), skipped: 0 };
        assert_eq!(fan_out.take_finished(until), [replies]);
        assert_eq!(fan_out.deadline(), None);
    }

    #[test]
    fn replies_are_matched_to_requests_in_order() {
        let mut fan_out = FanOut::default();
        for row in [0, 1] {
            fan_out.open(Time(0), REQUESTER, vec![row], links([2, 3]));
        }
        fan_out.add_reply(LinkId(2), [20]);
        fan_out.add_reply(LinkId(2), [21]);
        // There is no third request, so this reply is ignored.
        fan_out.add_reply(LinkId(2), [22]);
        fan_out.disconnect(LinkId(3));
        assert_eq!(take_rows(&mut fan_out, Time(0)), [[0, 20], [1, 21]]);
    }

    #[test]
    fn late_reply_is_not_attributed_to_the_next_request() {
        let mut fan_out = FanOut::default();
        fan_out.open(Time(0), REQUESTER, vec![0], links([2]));
        let late = Time(0) + FAN_OUT_TIMEOUT;
        assert_eq!(take_rows(&mut fan_out, late), [[0]]);
        fan_out.open(late, REQUESTER, vec![1], links([2]));
        fan_out.add_reply(LinkId(2), [20]);
        assert_eq!(take_rows(&mut fan_out, late), [[]; 0]);
        fan_out.add_reply(LinkId(2), [21]);
        assert_eq!(take_rows(&mut fan_out, late), [[1, 21]]);
    }

    #[test]
    fn a_request_without_children_is_finished_at_once() {
        let mut fan_out = FanOut::default();
        assert_eq!(fan_out.open(Time(0), REQUESTER, vec![7], links([])), []);
        assert_eq!(take_rows(&mut fan_out, Time(0)), [[7]]);
    }

    #[test]
    fn unresponsive_child_is_skipped_at_the_request_limit() {
        let mut fan_out = FanOut::<i32>::default();
        for _ in 0..FAN_OUT_REQUESTS_MAX {
            fan_out.open(Time(0), REQUESTER, vec![], links([2]));
            fan_out.take_finished(Time(0) + FAN_OUT_TIMEOUT);
        }
        assert_eq!(fan_out.open(Time(0), REQUESTER, vec![], links([2])), []);
        let finished = fan_out.take_finished(Time(0));
        assert_eq!(finished.len(), 1);
        assert_eq!(finished[0].skipped, 1);
    }
}
