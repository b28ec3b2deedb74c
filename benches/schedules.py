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

    def slow_site(self, added: Site, keys: str = "", is_measured: bool = False) -> float:
        """Compares a batch with and without a slow site, which an earlier batch may have measured."""
        batches = [Batch(self.times(200, 900, 0.4), at_s=30_000 * number, keys=keys) for number in range(1 + is_measured)]
        both, alone = (self.run(batches, sites).duration(batches[-1]) for sites in ([Site(8), added], [Site(8)]))
        return both / alone

    def many_sizes(self) -> float:
        """Compares three sites with one site that has the same workers."""
        memory_gb = [min(60, 4 + 4 * int(size)) for size in self.times(400, 2, 0.8)]
        batches = [Batch(self.times(400, 1200), keys="own_input = '2GB'", own_memory_gb=memory_gb)]
        return self.run(batches, [Site(4, 16)] * 3).duration() / self.run(batches, [Site(12, 16)]).duration()

    def colleague_at_one_site(self) -> float:
        """Compares a batch that fits one small site with the same batch on its own."""
        batch, sites = Batch(self.times(20), 8, at_s=1800, person="colleague"), [Site(1), Site(24, 1)]
        return self.run([Batch(self.times(2500)), batch], sites).duration(batch) / sum(batch.run_s)

    def beside_own_gpu_tasks(self) -> float:
        """Compares a person's CPU tasks with and without other tasks of that person on all GPUs."""
        batch, sites = Batch(self.times(300), at_s=3600, person="colleague"), [Site(16), Site(1, keys="gpus = 4")]
        batches, training = [Batch(self.times(3000)), batch], Batch(self.times(100), person="colleague", keys="gpus = 1")
        return self.run([*batches, training], sites).duration(batch) / self.run(batches, sites).duration(batch)

    def later_batch(self) -> float:
        batches, site = [Batch(self.times(128), at_s=at_s) for at_s in (0, 10_800)], Site(16, queue_s=1200)
        usual, at_once = (self.run(batches, [pool]).duration(batches[1]) for pool in (site, replace(site, keys="backlog = 16")))
        return usual / at_once

    def steps_at_unequal_sites(self, algorithm: str) -> float:
        steps = [Batch(self.times(240, sigma=0.1), step=24, keys=f"algorithm = '{algorithm}'")]
        return self.makespan(steps, [Site(4, speed=0.5), Site(4, keys="from = '10s'")])

    def growth(self, queue_s: float) -> float:
        batches, site = [Batch(self.times(400))], Site(100, 1, queue_s=queue_s)
        return self.run(batches, [site]).duration() / self.run(batches, [replace(site, keys="backlog = 100")]).duration()

    def cost(self, run_s: list[float], sites: list[Site]) -> float:
        return self.run([Batch(run_s)], sites).paid_over_used


SLOW_CPUS, SLOW_LINK, SLOWER_LINK = Site(4, speed=0.25), Site(4, bandwidth="100Mbit/s"), Site(4, bandwidth="10Mbit/s")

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
        "a person whose tasks fit a quarter of the cores, at one site": Trial.colleague_at_one_site,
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
        "a site a quarter as fast, after an earlier batch": lambda trial: trial.slow_site(SLOW_CPUS, is_measured=True),
        "a site a quarter as fast, with `--speculate 2`": lambda trial: trial.slow_site(SLOW_CPUS, "speculate = 2"),
        "outputs of 2 GB at 100 Mbit/s": lambda trial: trial.slow_site(SLOW_LINK, "output = '2GB'"),
        "outputs of 2 GB, after an earlier batch": lambda trial: trial.slow_site(SLOW_LINK, "output = '2GB'", True),
        "outputs of 2 GB, with `--speculate 2`": lambda trial: trial.slow_site(SLOW_LINK, "output = '2GB'\nspeculate = 2"),
        "outputs of 500 MB at 10 Mbit/s": lambda trial: trial.slow_site(SLOWER_LINK, "output = '500MB'"),
        "outputs of 500 MB, after an earlier batch": lambda trial: trial.slow_site(SLOWER_LINK, "output = '500MB'", True),
        "outputs of 500 MB, with `--speculate 2`": lambda trial: trial.slow_site(SLOWER_LINK, "output = '500MB'\nspeculate = 2"),
    },
    "the same workers at one site": {"three sites; 2 GB inputs and 15 memory sizes": Trial.many_sizes},
    "without the GPU tasks": {"CPU tasks of a person who fills the GPUs": Trial.beside_own_gpu_tasks},
    "all jobs submitted at once": {
        "a pool of 100 jobs that queue for 30 s": lambda trial: trial.growth(30),
        "a pool of 100 jobs that queue for 10 min": lambda trial: trial.growth(600),
        "a pool's second batch, three hours later": Trial.later_batch,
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
