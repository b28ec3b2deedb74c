"""Runs a workload in Muster's simulator, or in a list scheduler. `schedules.py` compares the two."""

from __future__ import annotations

import csv
import heapq
import json
import subprocess
import tempfile
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

#: The workers are connected by this time, and submit times count from it.
START_S = 60


@dataclass(eq=False)
class Batch:
    """Tasks that are submitted together and need the same resources."""

    run_s: list[float]
    cores: int = 1
    memory_gb: int = 0
    at_s: float = 0
    priority: int = 0
    project: str = "first"
    person: str = "owner"
    #: The tasks form steps of this size, and each step waits for the whole previous step.
    step: int = 0
    #: Further keys of its `[[work]]`.
    keys: str = ""
    #: The memory of each task, if the tasks differ. Only the simulator reads it.
    own_memory_gb: list[int] = field(default_factory=list)

    def predecessors(self, task: int) -> range:
        first = task - task % self.step if self.step else 0
        return range(max(0, first - self.step), first)

    def to_toml(self, category: int) -> str:
        memory_gb = self.own_memory_gb or [self.memory_gb] * len(self.run_s)
        rows = "".join(
            f"{task},{run:.3f},{memory_gb[task]}GB,{' '.join(map(str, self.predecessors(task)))}\n" for task, run in enumerate(self.run_s)
        )
        return (
            f"[[work]]\ncategory = 'c{category}'\nmaster = '{self.project}'\nsubmitter = '{self.person}'\n"
            f"at = '{START_S + self.at_s}s'\ncores = {self.cores}\nmemory = '{self.memory_gb}GB'\n"
            f"priority = {self.priority}\n{self.keys}\nlist = '''\nid,run_time,memory,after\n{rows}'''\n"
        )


@dataclass
class Site:
    """A foreman with equal workers."""

    workers: int
    cores: int = 8
    memory_gb: int = 64
    speed: float = 1
    bandwidth: str = "1Gbit/s"
    #: The mean wait of a pool's jobs. With 0, all workers are there from the start.
    queue_s: float = 0
    #: Further keys of its `[[pool]]`.
    keys: str = ""

    def to_toml(self, number: int) -> str:
        queue = f"queue.uniform = {{ low = '{self.queue_s / 2}s', high = '{self.queue_s * 1.5}s' }}\nmax_workers"
        return (
            f"[[site]]\nname = 's{number}'\nlink = {{ latency = '10ms', bandwidth = '{self.bandwidth}' }}\n"
            f"[[pool]]\nname = 'p{number}'\nsite = 's{number}'\nmachines = {self.workers}\ncores = {self.cores}\n"
            f"memory = '{self.memory_gb}GB'\ndisk = '1TB'\nspeed = {{ mean = {self.speed}, sd = 0 }}\n"
            f"{queue if self.queue_s else 'at_once'} = {self.workers}\n{self.keys}\n"
        )


@dataclass
class Schedule:
    """The start and the end of each task, by batch."""

    runs: dict[Batch, list[tuple[float, float]]] = field(default_factory=dict)
    paid_over_used: float = 1

    def duration(self, batch: Batch | None = None) -> float:
        """Returns the time from submission to the last result, for one batch or for all batches."""
        batches = [batch] if batch else list(self.runs)
        return max(end for each in batches for _, end in self.runs[each]) - min(each.at_s for each in batches)


def simulate(muster: str, seed: int, batches: list[Batch], sites: list[Site]) -> Schedule:
    """Returns Muster's schedule."""
    tables = [f"[[master]]\nname = '{name}'\n" for name in sorted({batch.project for batch in batches})]
    tables += [site.to_toml(number) for number, site in enumerate(sites)]
    tables += [batch.to_toml(number) for number, batch in enumerate(batches)]
    with tempfile.TemporaryDirectory() as directory:
        scenario = Path(directory, "scenario.toml")
        scenario.write_text("costs = 'measured'\n" + "".join(tables))
        command = [muster, "sim", "run", str(scenario), "--seed", str(seed), "--json", "--csv", directory]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        if result.returncode:
            raise RuntimeError(result.stderr)
        report = json.loads(result.stdout)
        rows = list(csv.DictReader(Path(directory, "tasks.csv").read_text().splitlines()))
    if report["received"] != sum(len(batch.run_s) for batch in batches):
        raise RuntimeError(f"only {report['received']} tasks have succeeded")
    schedule = Schedule(paid_over_used=sum(report["core_days"].values()) / report["core_days"]["busy"])
    offset = min(float(row["submitted_s"]) for row in rows)
    for row in rows:
        run = float(row["started_s"]) - offset, float(row["ended_s"]) - offset
        schedule.runs.setdefault(batches[int(row["category"][1:])], []).append(run)
    return schedule


@dataclass(eq=False)
class Worker:
    """A worker of the list scheduler, with the end time and the batch of each running task."""

    site: Site
    running: list[tuple[float, Batch]] = field(default_factory=list)

    def free_cores(self) -> int:
        return self.site.cores - sum(batch.cores for _, batch in self.running)

    def has_room(self, batch: Batch) -> bool:
        used_gb = sum(other.memory_gb for _, other in self.running)
        return batch.cores <= self.free_cores() and used_gb + batch.memory_gb <= self.site.memory_gb


def list_schedule(batches: list[Batch], sites: list[Site], order: Callable[[Batch], float]) -> Schedule:
    """Schedules batches in `order`, on the fastest and then the smallest worker with free capacity.

    A task that fits nowhere reserves one worker, which later tasks may not use. Run times are not
    known in advance.
    """
    preferred = sorted(sites, key=lambda site: (-site.speed, site.memory_gb, site.cores))
    workers = [Worker(site) for site in preferred for _ in range(site.workers)]
    schedule = Schedule({batch: [] for batch in sorted(batches, key=order)})
    events = sorted(batch.at_s for batch in batches)
    while events:
        now = heapq.heappop(events)
        for worker in workers:
            worker.running = [run for run in worker.running if run[0] > now]
        unreserved = list(workers)
        for batch, runs in schedule.runs.items():
            suitable = [worker for worker in unreserved if Worker(worker.site).has_room(batch)]
            for task in range(len(runs), len(batch.run_s)):
                is_ready = all(before < len(runs) and runs[before][1] <= now for before in batch.predecessors(task))
                if batch.at_s > now or not is_ready or not suitable:
                    break
                if chosen := next((worker for worker in suitable if worker.has_room(batch)), None):
                    end = now + batch.run_s[task] / chosen.site.speed
                    chosen.running.append((end, batch))
                    runs.append((now, end))
                    heapq.heappush(events, end)
                else:
                    reserved = max(suitable, key=Worker.free_cores)
                    suitable.remove(reserved)
                    unreserved.remove(reserved)
    return schedule
