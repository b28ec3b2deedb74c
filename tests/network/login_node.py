"""Tries the daemons under the conditions of a login node: stalled file systems and per-user limits.

Usage: unshare --mount login_node.py MUSTER STORY [STALL_SECONDS]

A story is a method of `Stories`. `lab` runs the master, the catalog, a foreman and the tunnel to `closed`. `carol` is a colleague on a healthy
host. A disk is a bindfs mount, which stalls while bindfs is stopped. Needs root, bindfs and strace.
"""

from __future__ import annotations

import collections
import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from book import ONLY_SSH, until
from federation import say
from hosts import Host, World, run
from ssh_hosts import add_accounts, allow_login, kill_processes, start_sshd

NAMES = ("lab", "b", "closed", "node", "carol")
# By default, longer than the grace time of a silent worker and than the timeout of a transfer.
STALL_SECONDS = int(sys.argv[3]) if len(sys.argv) > 3 else 35
# An argument that is a path or the descriptor of a file. The kernel answers for /proc, /sys and /dev without a disk.
FILE_ARGUMENT = re.compile(r'(\d<|")/(?!proc|sys|dev)|AT_FDCWD[^,]*, "[^/]')
MANY_CORES = """#include <string.h>
int sched_getaffinity(int pid, size_t size, char *mask) { memset(mask, 0, size); memset(mask, 255, 32); return 0; }
"""


def processes(host: Host) -> dict[int, str]:
    """Returns the Muster processes of a host with their commands, without a worker's helper processes."""
    found = {}
    for process in subprocess.check_output(["ip", "netns", "pids", host.namespace], text=True).split():
        with contextlib.suppress(ProcessLookupError, FileNotFoundError):
            words = Path("/proc", process, "cmdline").read_text().split("\0")
            if words[0].endswith("muster") and words[1] in ("master", "foreman", "worker", "catalog", "__site", "run"):
                found[int(process)] = f"{host.name} {words[1]}"
    return found


def status_field(process: int, name: str, files: str = "status") -> int:
    """Returns a number from a process's status file, or its sum over several such files."""
    total = 0
    for path in Path("/proc", str(process)).glob(files):
        with contextlib.suppress(ProcessLookupError, FileNotFoundError):
            total += sum(map(int, re.findall(rf"^{name}:\s*(\d+)", path.read_text(), re.MULTILINE)))
    return total


class Stories:
    """The hosts, and a directory that all of them can write."""

    def __init__(self, world: World, cleanup: contextlib.ExitStack) -> None:
        self.world, self.cleanup = world, cleanup
        self.disks: dict[Path, subprocess.Popen[bytes]] = {}
        world.add_namespace("net", forwards=True)
        for number, name in enumerate(NAMES, 1):
            world.add_host(name)
            world.connect(name, number, versions=(4,))
        self.lab, self.b, self.closed, self.node, self.carol = world.hosts.values()
        world.nft("closed", ONLY_SSH)
        add_accounts(world)
        self.shared = world.directory / "shared"
        self.shared.mkdir()
        self.shared.chmod(0o777)
        self.ledger = self.shared / "ledger"
        self.ledger.touch()
        self.ledger.chmod(0o666)

    def mount(self, directory: Path) -> None:
        """Makes a directory a disk that can stall."""
        disk = self.disks[directory] = subprocess.Popen(
            ["bindfs", "-f", "--multithreaded", "--enable-lock-forwarding", directory, directory]
        )
        until("the disk is mounted", directory.is_mount)
        self.cleanup.callback(run, f"umount --lazy {directory}")
        self.cleanup.callback(disk.kill)
        if directory == self.lab.home:
            # The control sockets of ssh do not work on bindfs.
            self.lab.must("umask 077; mkdir -p .local/state/muster/ssh")
            run(f"mount -t tmpfs -o uid={self.lab.user},mode=700 none {directory}/.local/state/muster/ssh")

    @contextlib.contextmanager
    def stalled(self, directory: Path) -> Iterator[None]:
        """Stalls a disk. First evicts the executables on it from the page cache, as memory pressure would."""
        for process in self.daemons():
            executable = Path(f"/proc/{process}/exe")
            if executable.readlink().is_relative_to(directory):
                # bindfs drops the cached pages of a file whenever it is opened.
                executable.open("rb").close()
        self.disks[directory].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.disks[directory].send_signal(signal.SIGCONT)

    def federate(self, options_of_b: str = "--pool none", prefix: str = "") -> None:
        """Starts the project and its sites, and lets `carol` and `node` join."""
        for number, host in ((2, self.b), (3, self.closed)):
            start_sshd(self.world, host)
            allow_login(self.lab, host, host.name, f"10.200.{number}.2")
        # A second project makes `up` start a catalog.
        self.lab.must(f"{prefix} muster up lab --pool none && muster up second --pool none && muster down second")
        self.lab.must(f"{prefix} muster site add d --ssh closed --tunnel --pool none")
        self.lab.must(f"muster site add b --ssh b {options_of_b}")
        for host, role in ((self.carol, "submitter --name carol"), (self.node, "observer --name dana"), (self.node, "worker --site lab")):
            host.must(f"echo {self.lab.must(f'muster key invite --role {role}').strip()} | muster join")

    def start_worker(self, host: Host, name: str, cores: int = 2, options: str = "") -> None:
        """Starts a worker of the host's site, whose state is outside the home directory."""
        site = {"b": "b", "closed": "d"}.get(host.name, "lab")
        host.start(
            f"muster worker --site {site} --name {name} --cores {cores} {options} --trust carol --trust owner --share none --state-dir {self.shared}/{name}/state"
        )
        # The exit status of `muster workers` is 3 whenever any site takes more than 500 ms to answer. That depends
        # on the host's load, especially under strace, and says nothing about this worker.
        until(f"{name} connects", lambda: name in self.carol.run("muster workers --on lab").stdout)

    def starts(self) -> list[str]:
        """Returns the lines that tasks have written when they started."""
        return self.ledger.read_text().split()

    def status(self) -> str:
        """Returns the status that the healthy host sees. No stall ends before the command has returned."""
        began = time.monotonic()
        printed = self.carol.must("muster status --on lab 2>&1", seconds=20)
        if time.monotonic() - began > 2:
            say(f"status took {time.monotonic() - began:.1f} s")
        return printed

    def daemons(self) -> dict[int, str]:
        """Returns the daemons of all hosts."""
        return {process: name for host in self.world.hosts.values() for process, name in processes(host).items()}

    def event_loops(self) -> None:
        """After start-up, the main thread of a daemon makes no call on a file."""
        self.b.must("mkdir data; yes | head -c 3000000 > data/genome")
        self.federate("--standby --pool local --writable-data results=data")
        self.start_worker(self.node, "first")
        self.lab.must("muster site add d --ssh closed --tunnel --pool local")
        self.carol.must("muster run --on lab --array 1-12 sleep 2")
        daemons = self.daemons()
        assert {name.split()[1] for name in daemons.values()} == {"master", "foreman", "worker", "catalog", "__site"}, daemons
        trace = ["strace", "-q", "-y", "-s0", "-e", "trace=%file,%desc"]
        tracers = [subprocess.Popen([*trace, "-o", self.shared / f"{process}.trace", "-p", str(process)]) for process in daemons]
        until("strace is attached", lambda: all(status_field(process, "TracerPid") for process in daemons))
        for size in (1_000, 2_000_000, 20_000_000):
            self.carol.must(
                f"head -c {size} /dev/urandom > in; muster run --on lab --array 1-8 --input in --output {{}}.out 'sleep 1; echo {{}} | cat - in > {{}}.out'"
            )
        self.lab.must("muster run --on lab --input b:results/genome --output-to copy=b:results/ cp genome copy")
        self.start_worker(self.node, "second")
        self.lab.must("muster status --on lab && muster report --on lab && muster master backup lab.backup && muster key revoke carol")
        # Links time out, and connect again. The standby keeps its link, because a takeover is a start-up.
        self.world.ip("lab", "route add blackhole 10.200.3.2")
        kill_processes(self.lab, "muster catalog")
        time.sleep(15)
        self.world.ip("lab", "route del blackhole 10.200.3.2")
        self.lab.must("muster up lab && muster run --on lab --array 1-8 sleep 1")
        calls = []
        for tracer, (process, name) in zip(tracers, daemons.items(), strict=True):
            tracer.terminate()
            tracer.wait()
            lines = (self.shared / f"{process}.trace").read_text().splitlines()
            assert lines, f"{name} was not traced"
            calls += [f"{name}: {re.sub('[0-9a-f]{12,}|[0-9]+', 'N', line)[:160]}" for line in lines if FILE_ARGUMENT.search(line)]
        assert not calls, "\n".join(dict.fromkeys(calls))

    def stalls(self) -> None:
        """Disks stall, and return at different times. The status names each, and no task starts twice."""
        scratch = self.shared / "first"
        self.node.must(f"mkdir {scratch}")
        disks = (self.lab.home, self.b.home, self.node.home, scratch)
        for disk in disks:
            self.mount(disk)
        self.federate()
        self.start_worker(self.node, "first")
        self.start_worker(self.node, "second")
        self.start_worker(self.b, "third")
        task = f"echo {{}} >> {self.ledger}; until [ -e {self.shared}/go ]; do sleep 1; done; yes {{}} | head -c $(({{}} % 2 * 2000000 + 9)) > {{}}.out"
        self.carol.start(f"""sh -c 'muster run --on lab --array 1-24 --output {{}}.out "$0"; echo $? > exit' '{task}'""")
        until("the tasks run", lambda: len(self.starts()) == 6)
        with contextlib.ExitStack() as stalls:
            for disk in disks:
                stalls.enter_context(self.stalled(disk))
            (self.shared / "go").touch()
            end = time.monotonic() + STALL_SECONDS
            while time.monotonic() < end:
                self.status()
                time.sleep(1)
            for disk in disks:
                assert re.search(f"{disk}/.* has not answered", self.status()), self.status()
                self.disks[disk].send_signal(signal.SIGCONT)
                until(f"{disk} is no longer named", lambda disk=disk: f"{disk}/" not in self.status())
                if disk == self.node.home:
                    until("the healthy workers take the other tasks", lambda: len(self.starts()) == 24)
        until("the run ends", (self.carol.home / "exit").exists)
        assert self.carol.must("cat exit") == "0\n" and sorted(map(int, self.starts())) == list(range(1, 25)), self.carol.must(
            "cat started.log"
        )
        self.carol.must("for n in $(seq 24); do yes $n | head -c $((n % 2 * 2000000 + 9)) | cmp - $n.out || exit; done")
        with self.stalled(self.b.home):
            kill_processes(self.b, "muster foreman", signal.SIGTERM)
            until("the foreman exits during the stall", lambda: "b foreman" not in processes(self.b).values())
            until(
                "its worker connects to the master",
                lambda: "b/worker/third link_state=up" in self.lab.must("cat .local/state/muster/services/muster-master-lab/log"),
            )

    def stalled_neighbour(self) -> None:
        """A large worker's disk stalls. A small worker on the same host and site completes the other tasks."""
        lab, disk = self.lab, self.shared / "large"
        lab.must(f"mkdir {disk}; muster up lab --pool none")
        self.mount(disk)
        for name, cores in (("large", 6), ("small", 1)):
            lab.start(f"muster worker 127.0.0.1:9124 --site lab --cores {cores} --state-dir {self.shared}/{name}/state")
        task = (
            f"echo {{}} >> {self.ledger}; until [ -e {self.shared}/go ]; do sleep 1; done; sleep 3; yes {{}} | head -c 2000000 > {{}}.out"
        )
        lab.must(f"muster submit --array 1-7 --output {{}}.out '{task}'")
        until("the tasks run", lambda: len(self.starts()) == 7)
        with self.stalled(disk):
            (self.shared / "go").touch()
            until("the status names the disk", lambda: "has not answered" in lab.must("muster status 2>&1"))
            lab.must(f"muster submit --wait --array 8-10 --output {{}}.out '{task}'")
        lab.must("muster wait all && for n in $(seq 10); do yes $n | head -c 2000000 | cmp - $n.out || exit; done")
        assert len(self.starts()) == 10

    def slow_lock(self) -> None:
        """A service starts although a slow command holds its lock, to see whether it runs."""
        self.lab.must("muster up lab --pool none")
        kill_processes(self.lab, "muster master")
        self.lab.must(
            "flock --close .local/state/muster/services/muster-master-lab/lock sh -c 'setsid --fork muster service start muster-master-lab > started.log 2>&1; sleep 3'"
        )
        until("the master runs", lambda: "lab master" in processes(self.lab).values())

    def stalled_replica(self) -> None:
        """The other replicas of the catalog go on while the leader's disk stalls."""
        self.mount(self.lab.home)
        self.federate("--pool none --replica")
        self.world.nft("closed", "flush ruleset")
        self.lab.must("muster site add d --ssh closed --replica")
        # The master gets its certificate now, because the authority's key is on the disk that stalls.
        self.node.must(f"echo {self.lab.must('muster key invite --role master --name own').strip()} | muster join --keys own")
        self.node.start("muster master --project own --keys own")
        until("the project is registered", lambda: "own" in self.b.must("muster projects"))
        kill_processes(self.node, "muster master", signal.SIGTERM)
        until("the project has left", lambda: "own" not in self.b.must("muster projects"))
        with self.stalled(self.lab.home):
            self.node.start("muster master --project own --keys own")
            until("a new project is registered", lambda: "own" in self.b.run("muster projects").stdout)
            until("the status names the disk", lambda: "has not answered" in self.status())

    def stalled_journal(self) -> None:
        """A master whose syncs stall stops leasing, and so its memory stays bounded."""
        self.federate()
        self.carol.must(
            f"muster submit --on lab --array 1-30000 -- sh -c 'echo {{}} >> {self.ledger}; printf %04000d {{}}; printf %04000d {{}} >&2'"
        )
        self.start_worker(self.node, "first", cores=4)
        until("tasks run", lambda: len(self.starts()) > 500)
        (master,) = (process for process, name in processes(self.lab).items() if name == "lab master")
        (journal,) = (path.parent.name for path in Path(f"/proc/{master}/task").glob("*/comm") if path.read_text() == "journal\n")
        with subprocess.Popen(
            ["strace", "-q", "-o", "/dev/null", "-e", "inject=fsync,fdatasync:delay_enter=1000s", "-p", journal]
        ) as tracer:
            try:
                started = 0
                while started < (started := len(self.starts())):
                    time.sleep(5)
                say(f"{started} tasks have started, and the master's peak memory is {status_field(master, 'VmHWM') // 1024} MiB")
                assert started < 30000 and status_field(master, "VmHWM") < 150_000
                until("the status names the disk", lambda: "has not answered" in self.status())
            finally:
                tracer.kill()
        until("tasks run again", lambda: len(self.starts()) > started + 500)
        assert max(collections.Counter(self.starts()).values()) == 1

    def limits(self) -> None:
        """288 results of 2 MB arrive at once on a login node that has 256 cores and per-user limits."""
        run(f"gcc -shared -fPIC -x c - -o {self.shared}/cores.so", MANY_CORES)
        limits = "prlimit --pid $$ --nproc=100 --nofile=1024 --as=4294967296"
        prefix = f"{limits}; export LD_PRELOAD={self.shared}/cores.so GLIBC_TUNABLES=glibc.malloc.arena_max=2048;"
        self.federate(prefix=prefix)
        for number in range(24):
            self.start_worker(self.node, f"worker{number}x", cores=12)
        task = f"echo {{}} >> {self.ledger}; flock -s {self.ledger} true; yes {{}} | head -c 2000000 > {{}}.out"
        with subprocess.Popen(["flock", self.ledger, "cat"], stdin=subprocess.PIPE):
            command = subprocess.Popen(
                self.lab.command(f"{prefix} muster run -q --on lab --array 1-288 --output {{}}.out '{task}'"), stdin=subprocess.DEVNULL
            )
            until("the tasks run", lambda: len(self.starts()) == 288)
        on_login_node, peak = processes(self.lab), {}
        while command.poll() is None:
            threads = {name: status_field(process, "Threads") for process, name in on_login_node.items()}
            peak = max(peak, threads, key=lambda counts: sum(counts.values()))
            assert all(count or name == "lab run" for name, count in threads.items()), threads
            time.sleep(0.01)
        say(f"at most {sum(peak.values())} threads: {peak}")
        assert command.returncode == 0 and len(peak) == 5 and sum(peak.values()) <= 64 and len(self.starts()) == 288
        self.lab.must("for n in $(seq 288); do yes $n | head -c 2000000 | cmp - $n.out || exit; done")
        assert "ulimit -t" in self.lab.must("ulimit -t 1800; muster up other --pool none 2>&1")

    def suspended_node(self) -> None:
        """A node with in-place tasks is suspended until others have taken over, and then continues."""
        lab = self.lab
        lab.must("muster up lab --pool none")
        lab.start(f"muster worker 127.0.0.1:9124 --site lab --cores 2 --state-dir {self.shared}/first")
        lab.must(
            f"echo 'echo $1 >> {self.ledger}; echo begun > $1.out; until [ -e $1.go ]; do sleep 0.1; done; echo ended >> $1.out' > job"
        )
        lab.must("muster submit --in-place --array 1-4 sh job {}")
        until("two tasks run", lambda: len(self.starts()) == 2)
        node = [process for process, name in processes(lab).items() if name == "lab worker"]
        for process in node:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGSTOP)
                node += [int(child) for path in Path(f"/proc/{process}/task").glob("*/children") for child in path.read_text().split()]
        lab.start(f"muster worker 127.0.0.1:9124 --site lab --cores 4 --state-dir {self.shared}/second")
        lab.must("touch 2.go 3.go 4.go; muster wait 2-4", seconds=200)
        until("task 1 is taken over", lambda: self.starts().count("1") == 2)
        for process in reversed(node):
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGCONT)
        until("task 1 runs once more, alone", lambda: self.starts().count("1") == 3)
        assert lab.must("touch 1.go; muster wait 1 3 4 >&2 && cat 1.out 3.out 4.out") == 3 * "begun\nended\n"
        assert sorted(self.starts()) == list("1112234")
        until("task 2 is reported", lambda: "task 2 may be corrupt" in lab.must("muster status 2>&1"))
        lab.must("muster service restart muster-master-lab")
        waited = lab.run("muster wait 2")
        assert waited.returncode == 1 and "task 2 may be corrupt" in waited.stderr, waited
        assert lab.must("cat $(find . -name events.jsonl)").count("attempts_overlapped") == 1
        assert "`muster retry 2`" in lab.must("muster retry 2>&1")
        assert "1 failed" in lab.must("muster status .")
        lab.must("muster run --on lab --resume-failed --in-place --array 1-4 sh job {}")
        assert sorted(self.starts()) == list("11122234") and lab.must("cat 2.out") == "begun\nended\n"

    def idle(self) -> None:
        """Prints how often each idle daemon wakes up. This is a benchmark."""
        self.federate("--pool local")
        self.start_worker(self.node, "first")
        time.sleep(20)

        def count() -> dict[int, int]:
            return {process: status_field(process, "voluntary_ctxt_switches", "task/*/status") for process in daemons}

        daemons = self.daemons()
        before = count()
        time.sleep(30)
        for process, after in count().items():
            say(f"{daemons[process]}: {(after - before[process]) / 30:.1f} wake-ups a second")


def main(stories: type[Stories] = Stories, first_user: int = 62_000) -> None:
    """Runs a story, and prints the ends of the logs if it fails."""
    story = sys.argv[2]
    with tempfile.TemporaryDirectory(prefix="login-", dir="/tmp") as name, contextlib.ExitStack() as cleanup:
        directory = Path(name)
        directory.chmod(0o755)
        # `ulimit -u` counts the threads of all tests that share a user.
        world = World(directory, first_user=first_user + 10 * sorted(vars(stories)).index(story))
        try:
            shutil.copy(sys.argv[1], world.programs / "muster")
            getattr(stories(world, cleanup), story)()
            say(f"{story} is right")
        except BaseException:
            for log in sorted([*directory.glob("*/.local/state/muster/services/*/log"), *directory.glob("*/started.log")]):
                print(f"{log.relative_to(directory)}:", *log.read_text().splitlines()[-6:], sep="\n  ")
            raise
        finally:
            world.remove()


if __name__ == "__main__":
    main()
