"""Compares the rate of short programs with HyperQueue and TaskVine, on two slots. Usage: programs.py [SYSTEM...]

Needs the Python packages muster, hyperqueue and ndcctools (from conda-forge), and `vine_worker` in PATH.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
import time
from collections.abc import Callable

ROUNDS = 3
TASKS = 3_000
PROGRAM = "/bin/true"


def main() -> None:
    systems = {"Muster": with_muster, "HyperQueue": with_hyperqueue, "TaskVine": with_taskvine}
    names = sys.argv[1:] or list(systems)
    rounds = [{name: systems[name]() for name in names} for _ in range(ROUNDS)]
    for name in names:
        print(f"{name}: {statistics.median(rates[name] for rates in rounds):.0f} tasks a second")


def measure(run_tasks: Callable[[int], None]) -> float:
    """Returns the tasks per second, after a few tasks have waited for the workers."""
    run_tasks(20)
    began = time.perf_counter()
    run_tasks(TASKS)
    return TASKS / (time.perf_counter() - began)


def with_muster() -> float:
    import muster

    def run_tasks(count: int) -> None:
        queue.submit_all([muster.Task([PROGRAM]) for _ in range(count)])
        assert all((result := queue.wait()) and result.ok for _ in range(count))

    with muster.Federation.local(workers=2) as queue:
        return measure(run_tasks)


def with_hyperqueue() -> float:
    import hyperqueue.cluster

    def run_tasks(count: int) -> None:
        job = hyperqueue.Job()
        for _ in range(count):
            job.program([PROGRAM], stdout=None, stderr=None)
        assert client.wait_for_jobs([client.submit(job)])

    with hyperqueue.LocalCluster(worker_config=hyperqueue.cluster.WorkerConfig(cores=2)) as cluster:
        client = cluster.client()
        return measure(run_tasks)


def with_taskvine() -> float:
    from ndcctools import taskvine

    def run_tasks(count: int) -> None:
        for _ in range(count):
            manager.submit(taskvine.Task(PROGRAM, cores=1))
        assert all(manager.wait(60).successful() for _ in range(count))

    manager = taskvine.Manager(0)
    with subprocess.Popen(["vine_worker", "--cores=2", "127.0.0.1", str(manager.port)], stdout=subprocess.DEVNULL) as worker:
        try:
            return measure(run_tasks)
        finally:
            worker.terminate()


if __name__ == "__main__":
    main()
