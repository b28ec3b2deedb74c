//! Tracks requests that were forwarded to a single child, so that each reply can be routed back to
//! its requester.

use std::collections::BTreeMap;

use muster_proto::LinkId;
use muster_proto::limits::FORWARDED_REQUESTS_MAX;

/// Where to send a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Requester {
    pub link: LinkId,
    /// The requester's own number for the request. The child sees a different number.
    pub request: u64,
}

/// The forwarded requests that have not been answered yet.
#[derive(Debug, Default)]
pub(crate) struct ForwardedRequests {
    /// The open requests, keyed by their number on the child's link.
    open: BTreeMap<u64, ForwardedRequest>,
    /// Requesters that will get no reply, because the child disconnected.
    failed: Vec<Requester>,
    last_number: u64,
}

#[derive(Debug)]
struct ForwardedRequest {
    requester: Requester,
    child: LinkId,
}

impl ForwardedRequests {
    /// Registers a request that is forwarded over the link `child`. Returns the request number to
    /// use on that link, or `None` if too many requests are open.
    pub fn add(&mut self, requester: Requester, child: LinkId) -> Option<u64> {
        if self.open.len() >= FORWARDED_REQUESTS_MAX {
            return None;
        }
        self.last_number += 1;
        self.open.insert(self.last_number, ForwardedRequest { requester, child });
        Some(self.last_number)
    }

    /// Completes a request and returns its requester. Returns `None` if `number` is not an open
    /// request to `child`.
    pub fn complete(&mut self, child: LinkId, number: u64) -> Option<Requester> {
        let request = self.open.get(&number)?;
        if request.child != child {
            return None;
        }
        self.open.remove(&number).map(|request| request.requester)
    }

    /// Drops the requests that came over a lost link, and fails the requests that were forwarded
    /// over it.
    pub fn disconnect(&mut self, link: LinkId) {
        self.failed.retain(|requester| requester.link != link);
        self.open.retain(|_, request| {
            if request.child == link && request.requester.link != link {
                self.failed.push(request.requester);
            }
            request.child != link && request.requester.link != link
        });
    }

    /// Removes and returns the requesters whose child disconnected before replying.
    pub fn take_failed(&mut self) -> Vec<Requester> {
        std::mem::take(&mut self.failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHILD: LinkId = LinkId(2);

    fn requester(link: u32, request: u64) -> Requester {
        Requester { link: LinkId(link), request }
    }

    #[test]
    fn duplicate_replies_and_replies_from_other_children_are_ignored() {
        let mut requests = ForwardedRequests::default();
        let number =
            requests.add(requester(1, 7), CHILD).expect("the request limit is not reached");
        assert_eq!(requests.complete(LinkId(3), number), None);
        assert_eq!(requests.complete(CHILD, number + 1), None);
        assert_eq!(requests.complete(CHILD, number), Some(requester(1, 7)));
        assert_eq!(requests.complete(CHILD, number), None);
    }

    #[test]
    fn requests_to_a_lost_child_fail() {
        let mut requests = ForwardedRequests::default();
        requests.add(requester(1, 7), CHILD);
        requests.add(requester(3, 1), CHILD);
        // The requester on link 3 leaves first, so only the requester on link 1 gets a failure.
        requests.disconnect(LinkId(3));
        requests.disconnect(CHILD);
        assert_eq!(requests.take_failed(), [requester(1, 7)]);
        assert_eq!(requests.take_failed(), []);
    }

    #[test]
    fn open_requests_are_limited() {
        let mut requests = ForwardedRequests::default();
        for request in 0..FORWARDED_REQUESTS_MAX as u64 {
            assert!(requests.add(requester(1, request), CHILD).is_some());
        }
        assert_eq!(requests.add(requester(3, 1), CHILD), None);
    }
}
