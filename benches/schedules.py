"""Prints the table of schedule quality for docs/reference/benchmarks.md. Usage: schedules.py MUSTER [SEEDS [WORD]]

Each row divides a simulated result of Muster by a reference, so 1 is as good as the reference.
"""

from __future__ import annotations

import random
import statistics
import sys
from collections.abc import Callable
from dataclasses import replace

from schedule_model import Batch, Schedule, Site, list_schedule, simulate


class Trial:
    """Generates and measures the workloads for one seed."""

    def __init__(self, muster: str, seed: int) -> None:
        self.muster, self.seed, self.random = muster, seed, random.Random(seed)

    def times(self, count: int, mean_s: float = 600, sigma: float = 0.3) -> list[float]:
        """Returns log-normal run times."""
        return [mean_s * self.random.lognormvariate(-sigma * sigma / 2, sigma) for _ in range(count)]

    def run(self, batches: list[Batch], sites: list[Site]) -> Schedule:
        return simulate(self.muster, self.seed, batches, sites)

    def makespan(self, batches: list[Batch], sites: list[Site]) -> float:
        """Compares the whole run with a list schedule that starts with the largest tasks."""
        reference = list_schedule(batches, sites, lambda batch: -batch.cores - batch.memory_gb)
        return self.run(batches, sites).duration() / reference.duration()

    def beside_queue(self, batch: Batch, queue_at_s: float = 0) -> float:
        """Compares the end of a batch beside 3 000 other tasks with a list schedule that serves it first."""
        batches, sites = [Batch(self.times(3000), at_s=queue_at_s), batch], [Site(8), Site(8)]
        reference = list_schedule(batches, sites, lambda other: other is not batch)
        return self.run(batches, sites).duration(batch) / reference.duration(batch)

    def late(self, count: int, cores: int = 1, priority: int = 0, project: str = "first", person: str = "owner") -> float:
        return self.beside_queue(Batch(self.times(count), cores, at_s=1800, priority=priority, project=project, person=person))

    def share(self, cores: int, project: str = "first", person: str = "owner") -> float:
        """Divides a fair share (64 of 128 cores) by the smaller of two batches' actual shares,
        measured from the second to the fifth hour.
        """
        second = Batch(self.times(2400 // cores), cores, at_s=1800, project=project, person=person)
        begin, until = 7200, 18_000
        received = (
            batch.cores * sum(max(0, min(end, until) - max(start, begin)) for start, end in runs)
            for batch, runs in self.run([Batch(self.times(3000)), second], [Site(16)]).runs.items()
        )
        return 64 * (until - begin) / max(1, min(received))

    def added_site(self, batch: Batch, site: Site, added: Site) -> float:
        """Compares the worse order of two sites with the first site alone."""
        both = max(self.run([batch], sites).duration() for sites in ([site, added], [added, site]))
        return both / self.run([batch], [site]).duration()

    def far_site(self, inputs: str) -> float:
        return self.added_site(Batch(self.times(128, 300), keys=inputs), Site(4), Site(4, bandwidth="100Mbit/s"))

    def steps_at_unequal_sites(self, algorithm: str) -> float:
        steps = [Batch(self.times(240, sigma=0.1), step=24, keys=f"algorithm = '{algorithm}'")]
        return self.makespan(steps, [Site(4, speed=0.5), Site(4, keys="from = '10s'")])

    def growth(self, queue_s: float) -> float:
        batches, site = [Batch(self.times(400))], Site(100, 1, queue_s=queue_s)
        return self.run(batches, [site]).duration() / self.run(batches, [replace(site, keys="backlog = 100")]).duration()

    def cost(self, run_s: list[float], sites: list[Site]) -> float:
        return self.run([Batch(run_s)], sites).paid_over_used


#: The situations, grouped by their reference.
ROWS: dict[str, dict[str, Callable[[Trial], float]]] = {
    "a list schedule": {
        "1 000 tasks of 10 min at three sites": lambda trial: trial.makespan([Batch(trial.times(1000))], [Site(4)] * 3),
        "3 000 tasks of 1 s": lambda trial: trial.makespan([Batch(trial.times(3000, 1))], [Site(4)] * 3),
        "run times with a heavy tail": lambda trial: trial.makespan([Batch(trial.times(1000, sigma=1.2))], [Site(4)] * 3),
        "tasks of 1, 4 and 16 cores": lambda trial: trial.makespan(
            [Batch(trial.times(160 // cores), cores, at_s=at_s) for at_s in range(5) for cores in (1, 4, 16)], [Site(4, 16)] * 3
        ),
        "tasks for one large node, behind a queue": lambda trial: trial.makespan(
            [Batch(trial.times(1300), 1, 2), Batch(trial.times(40), 4, 120, at_s=1)], [Site(8, 16), Site(1, 16, 512)]
        ),
        "ten steps; the first site is half as fast": lambda trial: trial.steps_at_unequal_sites("fcfs"),
        "the same with the algorithm `time`": lambda trial: trial.steps_at_unequal_sites("time"),
    },
    "served first": {
        "three steps, with a later queue": lambda trial: trial.beside_queue(Batch(trial.times(48), step=16), 60),
        "8 late tasks of another person": lambda trial: trial.late(8, person="colleague"),
        "8 late tasks of another project": lambda trial: trial.late(8, project="second"),
        "8 late tasks with priority": lambda trial: trial.late(8, priority=1),
        "32 late tasks of 4 cores with priority": lambda trial: trial.late(32, 4, priority=1),
        "32 late tasks of 8 cores with priority": lambda trial: trial.late(32, 8, priority=1),
    },
    "half of the cores": {
        "two projects, tasks of 1 and 4 cores": lambda trial: trial.share(4, project="second"),
        "two projects, tasks of 1 and 8 cores": lambda trial: trial.share(8, project="second"),
        "two people, tasks of 1 and 4 cores": lambda trial: trial.share(4, person="colleague"),
    },
    "without that site": {
        "a site at 100 Mbit/s; 1 GB for each task": lambda trial: trial.far_site("own_input = '1GB'"),
        "a site at 100 Mbit/s; 50 GB for all tasks": lambda trial: trial.far_site("shared_inputs = ['50GB']"),
        "a site whose batch queue takes 12 h": lambda trial: trial.added_site(
            Batch(trial.times(8, 3600, 0.1)), Site(20, 1, queue_s=30), Site(200, 1, queue_s=43_200)
        ),
        "a site a third as fast; 128 tasks": lambda trial: trial.added_site(Batch(trial.times(128)), Site(4), Site(4, speed=1 / 3)),
    },
    "all jobs submitted at once": {
        "a pool of 100 jobs that queue for 30 s": lambda trial: trial.growth(30),
        "a pool of 100 jobs that queue for 10 min": lambda trial: trial.growth(600),
    },
    "used core time": {
        "paid core time: 100 tasks of 30 min, three free sites": lambda trial: trial.cost(
            trial.times(100, 1800), [Site(100, 1, queue_s=30)] * 3
        ),
        "paid core time: jobs of 16 cores": lambda trial: trial.cost(trial.times(1000, 1800), [Site(8, 16, queue_s=30)]),
        "paid core time: the same with a heavy tail": lambda trial: trial.cost(trial.times(1000, 1800, 1.2), [Site(8, 16, queue_s=30)]),
        "paid core time: tasks of 90 min in jobs of 4 h": lambda trial: trial.cost(
            trial.times(400, 5400, 0.05), [Site(10, 4, queue_s=30, keys="walltime = '4h'\nnotice = '1min'")]
        ),
    },
}


def main(muster: str, seeds: str = "7", word: str = "") -> None:
    print("| situation | reference | median | worst |\n|---|---|---|---|")
    for reference, rows in ROWS.items():
        for situation, measure in rows.items():
            if word in situation:
                ratios = [measure(Trial(muster, seed)) for seed in range(int(seeds))]
                print(f"| {situation} | {reference} | {statistics.median(ratios):.2f} | {max(ratios):.2f} |", flush=True)


if __name__ == "__main__":
    if not 2 <= len(sys.argv) <= 4:
        sys.exit(__doc__)
    main(*sys.argv[1:])
