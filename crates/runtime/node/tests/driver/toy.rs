//! Test harness that runs the real driver with a scripted state machine, `Toy`. The machine reports
//! its inputs to the test, and emits whatever outputs the test gives it.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_host::clock::Clock;
use muster_host::tasks::Tasks;
use muster_node::driver::{Acceptor, DriverConfig, JournalBackend, Parent, Parents, run};
use muster_proto::machine::{
    Deadline, Gate, Input, InvalidRecord, Machine, Never, Output, Record, Relation,
};
use muster_proto::numbering::Numbering;
use muster_proto::wire::{
    Ack, ExplainReply, Frame, HEADER_BYTES, Header, Hello, QueueInfo, QueueSize, Started,
    WIRE_VERSION,
};
use muster_proto::{AttemptNo, Digest, Epoch, LinkId, Lsn, MasterId, Peer, Role, TaskId, Time};
use muster_store::ContentStore;
use muster_transfer::StoreHandle;
use muster_transport::endpoint::{Link, LinkKind, dial, listen};
use muster_transport::identity::{Authority, Credentials};
use quinn::{RecvStream, SendStream};
use tempfile::TempDir;
use tokio::sync::{mpsc, oneshot};

/// An output that the test makes the state machine emit.
pub type ToyOutput = Output<ByteRecord, Never>;
/// An input that the state machine reports to the test.
pub type ToyInput = Input<Vec<ToyOutput>>;

/// A one-byte journal record.
#[derive(Debug)]
pub struct ByteRecord(pub u8);

impl Record for ByteRecord {
    fn encode(&self, buffer: &mut Vec<u8>) {
        buffer.push(self.0);
    }

    fn decode(bytes: &[u8]) -> Result<ByteRecord, InvalidRecord> {
        match bytes {
            [byte] => Ok(ByteRecord(*byte)),
            _ => Err(InvalidRecord::Malformed),
        }
    }
}

pub struct Toy {
    inputs: mpsc::UnboundedSender<ToyInput>,
    is_draining: bool,
}

impl Machine for Toy {
    type Input = ToyInput;
    type Output = ToyOutput;

    fn handle(&mut self, _now: Time, input: ToyInput, out: &mut Vec<ToyOutput>) {
        match input {
            Input::Local(outputs) => out.extend(outputs),
            Input::Drain => self.is_draining = true,
            Input::Announced { .. } | Input::Store(_) => {}
            Input::Frame { link, frame: Frame::DescribeQueue(_) } => {
                // Always give the same answer, so that a restarted node looks like the same master.
                let frame = Frame::from(QueueInfo {
                    numbering: Numbering::consecutive(MasterId(1), 1 << 20),
                    open: QueueSize::default(),
                    open_max: QueueSize::DEFAULT_MAX,
                    owner: None,
                });
                out.push(Output::Send { link, frame, gate: Gate::Now });
            }
            other => drop(self.inputs.send(other)),
        }
    }

    fn deadline(&self) -> Option<Deadline> {
        None
    }

    fn check(&self) {}
}

/// A test federation: a certificate authority and a temporary directory for the nodes' stores.
pub struct World {
    authority: Authority,
    pub dir: TempDir,
}

/// A running driver with a [`Toy`] as its state machine.
pub struct Node {
    pub peer: Peer,
    pub address: Option<SocketAddr>,
    pub store: Arc<ContentStore>,
    outputs: mpsc::Sender<Vec<ToyOutput>>,
    inputs: mpsc::UnboundedReceiver<ToyInput>,
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<Toy>,
    _tasks: Tasks,
}

/// Options for starting a `Node`.
#[derive(Default)]
pub struct NodeOptions {
    pub listens_at: Option<SocketAddr>,
    pub parent: Option<SocketAddr>,
    pub journal: Option<Box<dyn JournalBackend>>,
}

impl World {
    pub fn new() -> World {
        World {
            authority: Authority::ephemeral().expect("an authority"),
            dir: tempfile::tempdir().expect("a directory"),
        }
    }

    pub fn credentials(&self, role: Role, name: &str) -> Arc<Credentials> {
        let peer = Peer { role, site: "here".into(), name: name.into() };
        Arc::new(self.authority.issue(&peer).expect("credentials"))
    }

    /// Starts a master on a free loopback port.
    pub fn master(&self) -> Node {
        self.node(
            Role::Master,
            "m",
            NodeOptions { listens_at: Some(free_address()), ..NodeOptions::default() },
        )
    }

    /// Starts a worker that connects to `parent`.
    pub fn worker(&self, name: &str, parent: &Node) -> Node {
        self.node(
            Role::Worker,
            name,
            NodeOptions { parent: parent.address, ..NodeOptions::default() },
        )
    }

    pub fn node(&self, role: Role, name: &str, options: NodeOptions) -> Node {
        let credentials = self.credentials(role, name);
        let relations = [
            (Role::Foreman, Relation::Child),
            (Role::Worker, Relation::Child),
            (Role::User, Relation::User),
        ];
        let acceptor = options.listens_at.map(|address| Acceptor {
            owner: None,
            listener: listen(address, &credentials, &relations.map(|(role, _)| role))
                .expect("a listener"),
            relations: relations.to_vec(),
        });
        let address = acceptor.as_ref().map(|acceptor| acceptor.listener.local_address());
        let store = Arc::new(open_store(&self.dir.path().join(format!("{role}-{name}"))));
        let (outputs, local) = mpsc::channel(16);
        let (sender, inputs) = mpsc::unbounded_channel();
        let (stop, stopped) = oneshot::channel::<()>();
        let peer = credentials.peer().clone();
        let setup = DriverConfig {
            link_rate: None,
            clock: Clock::start(),
            credentials,
            journal: options.journal.map(|log| (log, Lsn(1))),
            store: StoreHandle::start(Arc::clone(&store)).expect("a store thread"),
            parents: Parents::fixed(Vec::from_iter(
                options.parent.map(|address| Parent::at(address, &[Role::Master, Role::Foreman])),
            )),
            observer: None,
            acceptor,
            copies: None,
            effects: (),
            local_inputs: local,
            // Shut down only on an explicit `stop`. A dropped node just has its tasks aborted.
            shutdown: Box::pin(async {
                if stopped.await.is_err() {
                    std::future::pending().await
                }
            }),
            is_drained: |toy: &Toy| toy.is_draining,
            drain_timeout: |_| Duration::from_secs(8),
        };
        let toy = Toy { inputs: sender, is_draining: false };
        let (ended_sender, ended) = oneshot::channel();
        let mut tasks = Tasks::new();
        tasks.spawn("node", async move {
            let toy = run(toy, setup).await.expect("the driver exits without an error");
            ended_sender.send(toy).ok();
        });
        Node { peer, address, store, outputs, inputs, stop, ended, _tasks: tasks }
    }

    /// Opens a control connection to `to` without a driver, and completes the handshake.
    pub async fn connect_raw(&self, role: Role, name: &str, to: &Node) -> RawConnection {
        self.connect_raw_at(role, name, to.address.expect("the node has an address")).await
    }

    /// Like `connect_raw`, but dials `address`, which may be a proxy.
    pub async fn connect_raw_at(
        &self,
        role: Role,
        name: &str,
        address: SocketAddr,
    ) -> RawConnection {
        let link = self.dial_at(role, name, address, LinkKind::Control).await;
        let (mut sending, receiving) = link.open().await.expect("a stream");
        let hello = Hello { oldest: WIRE_VERSION, newest: WIRE_VERSION, release: "raw".into() };
        sending.write_all(&encoded(&hello.into())).await.expect("written");
        let mut raw = RawConnection { link, sending, receiving };
        assert!(matches!(raw.next_frame().await, Frame::Hello(_)));
        raw
    }

    pub async fn dial(&self, role: Role, name: &str, to: &Node, kind: LinkKind) -> Link {
        self.dial_at(role, name, to.address.expect("the node has an address"), kind).await
    }

    async fn dial_at(&self, role: Role, name: &str, address: SocketAddr, kind: LinkKind) -> Link {
        let credentials = self.credentials(role, name);
        let roles = [Role::Master, Role::Foreman];
        dial(address, &credentials, kind, &roles).await.expect("a link")
    }
}

impl Node {
    /// Makes the state machine emit `outputs`.
    pub async fn emit(&self, outputs: Vec<ToyOutput>) {
        self.outputs.send(outputs).await.expect("the node runs");
    }

    /// Makes the state machine send `frame` at once.
    pub async fn sends(&self, link: LinkId, frame: Frame) {
        let gate = Gate::Now;
        self.emit(vec![Output::Send { link, frame, gate }]).await;
    }

    /// Returns the next input of the state machine.
    pub async fn next_input(&mut self) -> ToyInput {
        self.inputs.recv().await.expect("the node runs")
    }

    /// Expects a new link as the next input.
    pub async fn expect_link_up(&mut self) -> (LinkId, Peer, Relation) {
        match self.next_input().await {
            Input::LinkUp { link, peer, relation } => (link, peer, relation),
            other => panic!("expected LinkUp, got {other:?}"),
        }
    }

    /// Expects the end of `link` as the next input.
    pub async fn expect_link_down(&mut self, link: LinkId) {
        match self.next_input().await {
            Input::LinkDown { link: closed } if closed == link => {}
            other => panic!("expected LinkDown for {link}, got {other:?}"),
        }
    }

    /// Expects a frame on `link` as the next input.
    pub async fn expect_frame(&mut self, link: LinkId) -> Frame {
        match self.next_input().await {
            Input::Frame { link: from, frame } if from == link => frame,
            other => panic!("expected a frame on {link}, got {other:?}"),
        }
    }

    /// Stops the node, and waits until another one can use its address.
    pub async fn stop(self) {
        self.stop.send(()).expect("the node runs");
        self.ended.await.expect("the node shuts down cleanly");
        // Wait for the port, because QUIC keeps the socket for three round trips while connections
        // drain.
        while let Some(address) = self.address
            && UdpSocket::bind(address).is_err()
        {
            tokio::task::yield_now().await;
        }
    }
}

/// A control connection on which the test reads and writes directly.
pub struct RawConnection {
    pub link: Link,
    pub sending: SendStream,
    pub receiving: RecvStream,
}

impl RawConnection {
    pub async fn sends(&mut self, bytes: &[u8]) {
        self.sending.write_all(bytes).await.expect("written");
    }

    pub async fn next_frame(&mut self) -> Frame {
        loop {
            // Skip `Addresses` frames, which the driver sends on its own.
            let frame = self.any_frame().await;
            if !matches!(frame, Frame::Addresses(_)) {
                return frame;
            }
        }
    }

    async fn any_frame(&mut self) -> Frame {
        let mut head = [0; HEADER_BYTES];
        self.receiving.read_exact(&mut head).await.expect("a header");
        let header = Header::read(head).expect("a good header");
        let mut payload = vec![0; header.bytes as usize];
        self.receiving.read_exact(&mut payload).await.expect("a payload");
        Frame::decode(header, &payload).expect("a frame")
    }
}

/// Returns a loopback address with a free port.
pub fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, muster_testkit::reserve_port()).into()
}

pub fn encoded(frame: &Frame) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    bytes
}

/// A frame that only parents send, identified by `n`.
pub fn parent_frame(n: u64) -> Frame {
    let attempts = vec![(TaskId(n), first_attempt())];
    let master = MasterId(1);
    Ack { master, attempts }.into()
}

/// A frame that only children send, identified by `n`.
pub fn child_frame(n: u64) -> Frame {
    let attempts = vec![(TaskId(n), first_attempt())];
    let master = MasterId(1);
    Started { master, attempts }.into()
}

fn first_attempt() -> AttemptNo {
    AttemptNo { epoch: Epoch(1), n: 1 }
}

/// A frame of almost 1 MiB.
pub fn large_frame() -> Frame {
    let lines = vec![muster_proto::reason::Sentence::Text("x".repeat(32 << 10)); 31];
    ExplainReply { lines }.into()
}

pub fn open_store(dir: &Path) -> ContentStore {
    ContentStore::open(dir).expect("a store")
}

/// Generates file contents that differ for each seed and length.
pub fn pattern(seed: usize, length: usize) -> Vec<u8> {
    (0..length).map(|index| (index / 251 + index + seed) as u8).collect()
}

pub fn digest_of(bytes: &[u8]) -> Digest {
    Digest(*blake3::hash(bytes).as_bytes())
}

/// Puts `bytes` into `store`.
pub fn store_bytes(store: &ContentStore, bytes: &[u8]) -> Digest {
    let mut writer = store.writer(bytes.len() as u64).expect("a writer");
    writer.write_all(bytes).expect("written");
    writer.finish(None).expect("stored").0
}
