"""Compares the task throughput of Muster, similar systems and a plain spawn loop.

The systems take turns, so that other load on the host affects them equally. HyperQueue needs `hq` in PATH, and TaskVine and Work Queue
need conda-forge's `ndcctools`. A system that is not installed is skipped.
"""

from __future__ import annotations

import argparse
import os
import shlex
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from federation import Federation

ROUNDS = 3
BASELINE = "a plain posix_spawn loop"
# The first task is not timed, because it waits for the worker.
TASKVINE_MANAGER = """
import sys, time
from ndcctools import taskvine
manager = taskvine.Manager(0)
print('manager port', manager.port, flush=True)
for count in 1, int(sys.argv[1]):
    began = time.perf_counter()
    for _ in range(count):
        manager.submit(taskvine.Task(sys.argv[2], cores=1))
    assert all(manager.wait(60).successful() for _ in range(count))
print('seconds', time.perf_counter() - began, flush=True)
"""


@dataclass(frozen=True)
class Workload:
    program: str
    tasks: int
    slots: int


@dataclass(frozen=True)
class System:
    """A row of the table. `measure` returns the seconds that the workload takes."""

    name: str
    executable: str
    measure: Callable[[Federation, Workload], float]


class PrivateNetwork:
    """Runs programs in a network namespace with only a loopback interface, because Makeflow and TaskVine listen on all addresses."""

    def __init__(self, federation: Federation) -> None:
        # Makeflow initialises Open MPI, which would otherwise look for ssh.
        federation.env["OMPI_MCA_plm"] = "isolated"
        self.federation = federation
        hold = "ip link set lo up && echo ready && exec sleep infinity"
        holder = federation.spawn("unshare", "--user", "--map-root-user", "--net", "sh", "-c", hold, stdout=subprocess.PIPE)
        read_after(holder, "ready")
        self.enter = ["nsenter", "--user", "--net", "--preserve-credentials", f"--target={holder.pid}", "stdbuf", "-oL"]

    def start(self, *words: str) -> subprocess.Popen[str]:
        return self.federation.spawn(*self.enter, *words, stdout=subprocess.PIPE)


def read_after(process: subprocess.Popen[str], marker: str) -> str:
    """Waits for a line of output that contains `marker`, and returns the rest of that line."""
    for line in process.stdout or ():
        if marker in line:
            return line.partition(marker)[2].strip().rstrip(".")
    raise SystemExit(f"{process.args!r} exited without printing {marker!r}")


def finish(process: subprocess.Popen[str]) -> None:
    process.communicate()
    if process.returncode != 0:
        raise SystemExit(f"{process.args!r} exited with status {process.returncode}")


def seconds(action: Callable[[], object]) -> float:
    began = time.perf_counter()
    action()
    return time.perf_counter() - began


def warm_seconds(run_tasks: Callable[[int], object], work: Workload) -> float:
    """Times the workload after a few tasks that wait for the worker to connect."""
    run_tasks(work.slots)
    return seconds(lambda: run_tasks(work.tasks))


def spawn_repeatedly(program: str, count: int) -> None:
    for _ in range(count):
        _, status = os.waitpid(os.posix_spawn(program, [program], {}), 0)
        if status != 0:
            raise SystemExit(f"{program} failed")


def spawn_loop(_: Federation, work: Workload) -> float:
    # Threads would wait for each other, because `os.posix_spawn` holds the interpreter lock.
    with ProcessPoolExecutor(work.slots) as pool:

        def run_tasks(count: int) -> None:
            shares = [len(range(slot, count, work.slots)) for slot in range(work.slots)]
            list(pool.map(spawn_repeatedly, [work.program] * work.slots, shares))

        return warm_seconds(run_tasks, work)


def muster_submit(federation: Federation, work: Workload) -> float:
    _, address = federation.listen("master", "--project", "compare")
    federation.start("worker", address, "--cores", str(work.slots))
    return warm_seconds(lambda count: federation.call("submit", "--wait", "--array", f"1-{count}", "--", work.program), work)


def muster_run(federation: Federation, work: Workload) -> float:
    """Includes the start and shutdown of the temporary daemons."""
    return seconds(lambda: federation.call("run", "-j", str(work.slots), "--array", f"1-{work.tasks}", "--", work.program))


def hyperqueue(federation: Federation, work: Workload) -> float:
    network = PrivateNetwork(federation)
    hq = [federation.program, "--server-dir=."]
    read_after(network.start(*hq, "server", "start", "--host=127.0.0.1"), "Worker port")
    network.start(*hq, "worker", "start", f"--cpus={work.slots}")
    submit = [*hq, "submit", "--wait", "--stdout=none", "--stderr=none"]
    return warm_seconds(lambda count: finish(network.start(*submit, f"--array=1-{count}", work.program)), work)


def taskvine(federation: Federation, work: Workload) -> float:
    network = PrivateNetwork(federation)
    manager = network.start("python3", "-c", TASKVINE_MANAGER, str(work.tasks), shlex.quote(work.program))
    port = read_after(manager, "manager port ")
    with network.start(federation.program, f"--cores={work.slots}", "127.0.0.1", port) as worker:
        try:
            return float(read_after(manager, "seconds "))
        finally:
            # After SIGKILL, the worker would leave its transfer server running.
            worker.terminate()


def work_queue(federation: Federation, work: Workload) -> float:
    """Times Makeflow from when its worker has connected. It may have queued tasks by then."""
    # A rule needs an output, and a rule without resource requests would get the whole worker.
    rules = [f"out.{task}:\n\t{shlex.quote(work.program)} > out.{task}\n" for task in range(work.tasks)]
    (federation.home / "flow.mf").write_text("CORES=1\nMEMORY=10\nDISK=10\n" + "".join(rules))
    network = PrivateNetwork(federation)
    manager = network.start("makeflow", "-T", "wq", "-p", "0", "--work-queue-preferred-connection", "by_ip", "flow.mf")
    port = read_after(manager, "listening for workers on port ")
    worker = network.start(federation.program, f"--cores={work.slots}", "--single-shot", "-s", ".", "127.0.0.1", port)
    read_after(worker, "connected to manager")
    return seconds(lambda: finish(manager))


def measure_rate(system: System, work: Workload) -> float:
    with tempfile.TemporaryDirectory() as home:
        federation = Federation(system.executable, Path(home))
        try:
            return work.tasks / system.measure(federation, work)
        finally:
            federation.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("muster", type=os.path.abspath, help="a release build of muster")
    parser.add_argument("--tasks", type=int, default=2000)
    parser.add_argument("--slots", type=int, default=2)
    parser.add_argument("--program", type=os.path.abspath, default="/bin/true", help="the task, for example a build of examples/null-task")
    options = parser.parse_args()
    if min(options.tasks, options.slots) < 1:
        parser.error("--tasks and --slots must be at least 1")
    for path in (options.muster, options.program):
        if not shutil.which(path):
            parser.error(f"{path} is not an executable file")
    work = Workload(options.program, options.tasks, options.slots)

    rates: dict[System, list[float]] = {}
    for system in (
        System(BASELINE, work.program, spawn_loop),
        System("muster submit --wait", options.muster, muster_submit),
        System("muster run", options.muster, muster_run),
        System("HyperQueue", "hq", hyperqueue),
        System("TaskVine", "vine_worker", taskvine),
        System("Work Queue", "work_queue_worker", work_queue),
    ):
        if shutil.which(system.executable):
            rates[system] = []
        else:
            print(f"skipped {system.name}: {system.executable} is not in PATH", file=sys.stderr)
    for number in range(1, ROUNDS + 1):
        print(f"round {number} of {ROUNDS}", file=sys.stderr)
        for system in rates:
            rates[system].append(measure_rate(system, work))

    medians = {system.name: statistics.median(measured) for system, measured in rates.items()}
    print(f"{work.tasks} tasks of {work.program} on {work.slots} slots, medians of {ROUNDS}")
    print(f"{'system':<26} {'tasks/s':>8} {'share of the loop':>18}")
    for name, rate in medians.items():
        print(f"{name:<26} {rate:>8.0f} {rate / medians[BASELINE]:>18.2f}")


if __name__ == "__main__":
    main()
