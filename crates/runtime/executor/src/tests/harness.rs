//! Shared fixtures for the executor's quick and slow tests, which start real processes: a fork
//! server, the supervisor that it forks for each slot, and the tasks that the supervisors run. To
//! get a fork server, a test runs its own binary again with only [`fork_server_process`] selected.

use muster_store::remove_tree;

use super::*;

/// Not a test: this is the entry point of the fork server that tests start.
#[test]
fn fork_server_process() {
    if std::env::args().any(|arg| arg == FORK_SERVER) {
        run_fork_server();
    }
}

/// Two ways to isolate tasks: the strongest, and the default for an unprivileged user.
pub const CONFINEMENTS: [Confinement; 2] = [Confinement::MountNamespace, Confinement::Subreaper];

/// Returns every confinement that is available to the current user.
pub fn all_confinements() -> Vec<Confinement> {
    let mut confinements = vec![Confinement::UserNamespace, Confinement::Subreaper];
    if require_root("a mount namespace without a user namespace") {
        confinements.push(Confinement::MountNamespace);
    }
    confinements
}

/// Arguments that tell a helper process its role. They are passed as `--skip` filters that match no
/// test, so the test harness ignores them.
const FORK_SERVER: &str = "the-fork-server";

/// Returns a command that runs only `test` from this test binary. Each extra argument is passed as
/// the value of a `--skip` option.
pub fn test_binary_command(test: &str, helper_args: &[&str]) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("the test binary"));
    command.args([test, "--exact", "--nocapture", "--test-threads=1"]);
    for helper_arg in helper_args {
        command.args(["--skip", helper_arg]);
    }
    command
}

/// Returns a command that runs [`fork_server_process`].
pub fn fork_server_command() -> Command {
    let (_crate, module) = module_path!().split_once("::").expect("a module");
    test_binary_command(&format!("{module}::fork_server_process"), &[FORK_SERVER])
}

/// A worker's state directory, content store and fork server.
pub struct World {
    pub fork_server: ForkServer,
    pub store: ContentStore,
    pub root: PathBuf,
}

impl World {
    pub fn new(name: &str) -> Self {
        Self::confined(name, Confinement::MountNamespace)
    }

    pub fn confined(name: &str, confinement: Confinement) -> Self {
        Self::at(create_test_dir(name), confinement)
    }

    pub fn at(root: PathBuf, confinement: Confinement) -> Self {
        let fork_server = fork_server_command();
        // `true` allows a user namespace.
        Self::with_command(root, fork_server, confinement, true)
    }

    pub fn with_command(
        root: PathBuf,
        fork_server: Command,
        confinement: Confinement,
        user_namespace: bool,
    ) -> Self {
        let config = ForkServerConfig {
            results_dir: Some(root.join("results")),
            kept_dir: Some(root.join("failed")),
            state_dir: root.clone(),
            store_dir: root.join("store"),
            confinement,
            user_namespace,
            // The slots cannot afford copies of large inputs, so they use overlays.
            cache_bytes_max: 1 << 20,
        };
        let store = ContentStore::open(&config.store_dir).expect("the content store opens");
        let fork_server = ForkServer::start(fork_server, config).expect("the fork server starts");
        Self { fork_server, store, root }
    }

    pub fn supervisor(&self, slot: u32) -> Supervisor {
        Supervisor::new(
            self.fork_server
                .start_supervisor(slot, UserNamespace::AsConfigured)
                .expect("the supervisor starts"),
        )
    }

    /// Returns the path of a slot's sandbox.
    pub fn sandbox(&self, slot: u32) -> PathBuf {
        self.root
            .canonicalize()
            .expect("the test directory exists")
            .join(format!("slots/{slot}/box"))
    }

    /// Stores `contents`, and returns them as an input called `name`.
    pub fn input(&self, name: &str, contents: &str) -> InputFile {
        let path = self.root.join("incoming");
        fs::write(&path, contents).expect("the file is written");
        let digest = Digest(*blake3::hash(contents.as_bytes()).as_bytes());
        self.store.adopt(&path).expect("the file moves into the store");
        let _ = fs::remove_file(&path);
        InputFile {
            name: rel_path(name),
            file: FileRef { digest, bytes: contents.len() as u64 },
            kind: InputKind::Data,
        }
    }

    /// Returns the contents that are stored under a digest.
    pub fn contents(&self, digest: Digest) -> Vec<u8> {
        let path = self.root.join("outgoing");
        self.store
            .checkout(digest, &path, CheckoutMode::Copy, FileUse::Data)
            .expect("the file is copied out of the store");
        let contents = fs::read(&path).expect("contents");
        fs::remove_file(&path).expect("removed");
        contents
    }

    pub fn fork_server_pid(&self) -> Pid {
        Pid::from_raw(self.fork_server.pid() as i32).expect("a pid")
    }

    /// Returns the supervisors' PIDs.
    pub fn supervisors(&self) -> Vec<Pid> {
        children(self.fork_server.pid())
    }

    /// Stops the fork server, checks that it has exited, and removes the test directory.
    pub fn close(self) {
        let fork_server = self.fork_server.pid();
        drop(self.fork_server);
        assert!(!Path::new(&format!("/proc/{fork_server}")).exists(), "the fork server is gone");
        remove_tree(&self.root).expect("removed");
    }
}

/// A connection to a supervisor, with its decoder.
pub struct Supervisor {
    pub link: SupervisorLink,
    pub decoder: Decoder,
}

impl Supervisor {
    pub fn new(link: SupervisorLink) -> Self {
        Self { link, decoder: Decoder::default() }
    }

    pub fn send(&mut self, message: &ToSupervisor) {
        let mut frame = Vec::new();
        encode(message, &mut frame);
        self.link.stream.write_all(&frame).expect("the supervisor listens");
    }

    pub fn start(&mut self, execution: &ExecutionSpec) {
        self.send(&ToSupervisor::Execute(Box::new(execution.clone())));
    }

    /// Returns the next message, or `None` if the connection has ended.
    pub fn receive(&mut self) -> Option<FromSupervisor> {
        let mut bytes = [0; 4096];
        loop {
            if let Some(message) = self.decoder.next_message().expect("the frame decodes") {
                return Some(message);
            }
            match self.link.stream.read(&mut bytes) {
                Ok(0) | Err(_) => return None,
                Ok(length) => self.decoder.push(&bytes[..length]),
            }
        }
    }

    pub fn receive_result(&mut self) -> FinishedExecution {
        match self.receive() {
            Some(FromSupervisor::Finished(finished)) => *finished,
            Some(FromSupervisor::CopiesKept(_)) => self.receive_result(),
            other => panic!("expected a finished execution, got {other:?}"),
        }
    }

    pub fn run(&mut self, execution: &ExecutionSpec) -> FinishedExecution {
        self.start(execution);
        self.receive_result()
    }

    /// Runs a shell script.
    pub fn sh(&mut self, script: &str) -> FinishedExecution {
        self.run(&sh(script))
    }
}

pub fn create_test_dir(name: &str) -> PathBuf {
    let root = std::env::temp_dir().join(format!("muster-executor-{name}-{}", std::process::id()));
    fs::create_dir(&root).expect("the test directory is created");
    root
}

pub fn rel_path(name: &str) -> RelPath {
    RelPath::new(name).expect("the name is a valid relative path")
}

pub fn exec(argv: &[&str]) -> ExecutionSpec {
    let mut execution = ExecutionSpec::new(1, Argv::new(argv).expect("the arguments are valid"));
    execution.environment.push(("PATH".into(), "/usr/bin:/bin".into()));
    execution
}

pub fn sh(script: &str) -> ExecutionSpec {
    exec(&["sh", "-c", script])
}

pub fn with_outputs(execution: ExecutionSpec, names: &[&str]) -> ExecutionSpec {
    let output = |name: &&str| OutputFile {
        name: rel_path(name),
        need: OutputNeed::Required,
        when: ReturnWhen::Always,
        location: OutputLocation::Master,
    };
    ExecutionSpec { outputs: names.iter().map(output).collect(), ..execution }
}

pub fn text(stream: &CapturedStream) -> &str {
    std::str::from_utf8(&stream.tail).expect("text")
}

/// Returns a task that runs until it is killed. It starts a child, a daemon that ignores signals,
/// and a double-forked process in its own session. Each process has `marker` in its environment, and
/// creates a file in the sandbox once it has started.
pub fn task_with_daemons(marker: &str) -> ExecutionSpec {
    let mut execution = sh("sh -c 'touch a; sleep 1000; :' & \
         setsid -f sh -c 'trap \"\" TERM HUP INT; touch b; sleep 1000; :'; \
         (setsid sh -c '(touch c; sleep 1000; :) &' &); \
         touch d; sleep 1000; :");
    execution.environment.push(("MARK".into(), marker.into()));
    execution
}

/// Waits until all processes of `task_with_daemons` have started.
pub fn wait_for_daemons(sandbox: &Path, marker: &str) {
    wait_until("the daemons live", || {
        ["a", "b", "c", "d"].iter().all(|name| sandbox.join(name).exists())
    });
    assert!(find_marked_processes(marker).len() >= 4, "all four processes have the marker");
}

/// Waits until a task has created `path`.
pub fn wait_for_file(path: &Path) {
    wait_until(&format!("{} exists", path.display()), || path.exists());
}

/// Sends a signal to a process that the test has started.
pub fn send_signal(process: Pid, signal: Signal) {
    rustix::process::kill_process(process, signal).expect("the process is still alive");
}

/// Returns a unique string by which a test can find its processes.
pub fn unique_marker(name: &str) -> String {
    format!("muster-{name}-{}", std::process::id())
}

/// Returns the processes with `marker` in their environment.
pub fn find_marked_processes(marker: &str) -> Vec<i32> {
    let entries = fs::read_dir("/proc").expect("proc").flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(|pid: &i32| {
            let variables = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            variables.windows(marker.len()).any(|window| window == marker.as_bytes())
        })
        .collect()
}

/// Returns the children of a process, started by any of its threads.
pub fn children(pid: u32) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists: String = threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok())
        .collect();
    lists.split_ascii_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect()
}

/// Polls `condition` every few milliseconds, for at most ten seconds.
pub fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    // Sleep by polling a pidfd for this process, which never becomes ready.
    let self_pidfd = pidfd_open(rustix::process::getpid(), PidfdFlags::empty()).expect("a pidfd");
    for _ in 0..2_000 {
        if condition() {
            return;
        }
        pause(&self_pidfd);
    }
    panic!("timed out waiting until {description}");
}

pub fn pause(self_pidfd: &OwnedFd) {
    let timeout = Timespec { tv_sec: 0, tv_nsec: 5_000_000 };
    poll(&mut [PollFd::new(self_pidfd, PollFlags::IN)], Some(&timeout)).expect("poll");
}

/// Stores the archive `contents`, and returns an input that unpacks it into the directory `name`.
pub fn archive(world: &World, name: &str, contents: &[u8]) -> InputFile {
    let mut writer = world.store.writer(contents.len() as u64).expect("a writer");
    writer.write_all(contents).expect("the archive is written");
    let (digest, bytes) = writer.finish(None).expect("the archive is written");
    InputFile { name: rel_path(name), file: FileRef { digest, bytes }, kind: InputKind::Archive }
}
