//! Tests that a closing link delivers its queued frames to a slow peer, but gives up on a peer that
//! is stuck.
//!
//! The master runs the real driver with the scripted state machine from `toy`. Its peer is a user
//! behind a proxy that limits the bandwidth to 1 MB/s. `parent_frame(n)` is a small frame that is
//! identified by `n`.

use std::time::Duration;

use muster_proto::machine::{Gate, Output};
use muster_proto::wire::CloseCode;
use muster_proto::{LinkId, Role};
use muster_transfer::netbench::{NetworkConditions, UdpProxy};
use muster_transport::endpoint::CloseReason;
use tokio::time::{sleep, timeout};

use super::toy::{Node, RawConnection, World, large_frame, parent_frame};

/// Number of 1 MB frames to queue. Three exceed QUIC's buffers, and take three seconds through the
/// proxy.
const FRAMES: usize = 3;
/// Length of the simulated outage, which exceeds every fixed timeout in closing a link.
const OUTAGE: Duration = Duration::from_secs(2);

#[tokio::test]
async fn a_closed_link_still_sends_earlier_frames() {
    let mut pair = SlowPair::connect().await;
    pair.queue_frames().await;

    pair.close().await;

    read_frames(&mut pair.user).await;
    assert_eq!(pair.user.link.closed().await, CloseReason::Closed(CloseCode::Done));
}

#[tokio::test]
async fn a_closed_link_outlasts_a_short_outage() {
    let mut pair = SlowPair::connect().await;
    pair.proxy.cut();
    pair.master.sends(pair.link, parent_frame(1)).await;

    pair.close().await;
    sleep(OUTAGE).await;
    pair.proxy.restore();

    assert_eq!(pair.user.next_frame().await, parent_frame(1));
}

#[tokio::test]
async fn a_peer_that_has_ended_its_own_stream_gets_the_queued_frames() {
    let mut pair = SlowPair::connect().await;
    pair.queue_frames().await;

    pair.user.sending.finish().unwrap();
    pair.master.expect_link_down(pair.link).await;

    read_frames(&mut pair.user).await;
    assert_eq!(pair.user.link.closed().await, CloseReason::Closed(CloseCode::Done));
}

#[tokio::test]
async fn a_process_that_shuts_down_sends_its_queued_frames() {
    let mut pair = SlowPair::connect().await;
    pair.queue_frames().await;

    tokio::join!(pair.master.stop(), read_frames(&mut pair.user));
}

#[tokio::test]
async fn a_closed_link_gives_up_on_a_peer_that_has_stopped_reading() {
    let mut pair = SlowPair::connect().await;
    pair.queue_frames().await;

    pair.close().await;

    // The user never reads the large frames, so the master cannot finish sending them.
    let reason = timeout(Duration::from_secs(120), pair.user.link.closed()).await;
    assert_eq!(reason, Ok(CloseReason::Closed(CloseCode::Done)));
}

/// A master and a user, connected at 1 MB/s.
struct SlowPair {
    master: Node,
    link: LinkId,
    user: RawConnection,
    proxy: UdpProxy,
    _world: World,
}

impl SlowPair {
    async fn connect() -> SlowPair {
        let world = World::new();
        let mut master = world.master();
        let conditions =
            NetworkConditions { bytes_per_s: Some(1_000_000), ..NetworkConditions::GOOD };
        let address = master.address.expect("the master has an address");
        let proxy = UdpProxy::start_with(address, 1, conditions).expect("a proxy");
        let user = world.connect_raw_at(Role::User, "u", proxy.address()).await;
        let (link, ..) = master.expect_link_up().await;
        SlowPair { master, link, user, proxy, _world: world }
    }

    /// Makes the master queue the large frames. Waits for a small marker frame from the same batch,
    /// which proves that they are queued.
    async fn queue_frames(&mut self) {
        let frames = [parent_frame(0)].into_iter().chain(vec![large_frame(); FRAMES]);
        let link = self.link;
        let gate = Gate::Now;
        let outputs = frames.map(|frame| Output::Send { link, frame, gate });
        self.master.emit(outputs.collect()).await;
        assert_eq!(self.user.next_frame().await, parent_frame(0));
    }

    async fn close(&mut self) {
        let link = self.link;
        let code = CloseCode::Done;
        self.master.emit(vec![Output::Close { link, code }]).await;
        self.master.expect_link_down(link).await;
    }
}

async fn read_frames(user: &mut RawConnection) {
    for _ in 0..FRAMES {
        assert!(user.next_frame().await == large_frame());
    }
}
