"""Checks that tasks fill their batch job, get the user's environment, and stop while the job is suspended.

Usage: grants.py SYSTEM [PART OF A CASE]. The batch system's own record of the job is the oracle.

The script starts Slurm, Grid Engine or HTCondor, which needs root. For ``pbs`` it uses the cluster in ``PATH``. That
cluster needs a queue ``whole`` with exclusive nodes, two GPUs on each node, and the user as an operator.
"""

from __future__ import annotations

import os
import re
import shlex
import sys
import time
from collections import Counter, defaultdict
from contextlib import nullcontext
from unittest.mock import patch

from federation import Site, batch_system, until
from schedulers import SCHEDULERS, Grant, Scheduler

#: Each case has a way to start workers, the options of the pool or job, and the options of the tasks. Workers start in a
#: ``pool``, in a ``job`` with ``--all-nodes``, or in a hand-written job with the given launcher.
CASES = {
    "slurm": [
        ("pool", "-- -p main", ""),
        ("pool", "-- -p whole", ""),
        ("pool", "-- -N1 -n2", ""),
        ("pool", "-- -c2", ""),
        ("pool", "--nodes 2", ""),
        ("pool", "--gpus 2", "--gpus 1"),
        ("pool", "--gpus 2", "--gpus 1 --memory 600M"),
        ("pool", "-- --gres=gpu:2", "--gpus 1"),
        ("pool", "-- --gpus=2", "--gpus 1"),
        ("pool", "-- -n2 --gpus-per-task=1", "--gpus 1"),
        ("pool", "-- -p whole", "--gpus 1"),
        ("pool", "--nodes 2 -- --gpus=4", "--gpus 1"),
        ("job", "-N2", ""),
        ("job", "-N2 -p whole", ""),
        ("job", "-N2 -n3", ""),
        ("job", "-N2 -c2", ""),
        ("job", "-N2 -c2 --gres=gpu:2", "--gpus 1"),
        ("job", "-N2 -c2 --gpus=4", "--gpus 1"),
        ("job", "-N2 -c2 --gpus=3", "--gpus 1"),
        ("job", "-N2 -n3 --gpus-per-task=1", "--gpus 1"),
        ("job", "-N2 --ntasks-per-node=2 --gpus-per-task=1", "--gpus 1"),
        ("pool", "--cores 2 -- --ntasks-per-node=2", ""),
        ("pool", "-- --tasks-per-node=2", "--cores 2"),
        ("pool", "-- -c2", "--memory 500M"),
        ("pool", "-- -p whole", "--memory 500M"),
        ("srun", "-N1 -n2 --mem=600M", "--memory 250M"),
        ("srun", "-N1 -n2 --gres=gpu:2", "--gpus 1"),
    ],
    "pbs": [
        ("pool", "--cores 2", ""),
        ("pool", "-- -q whole", ""),
        ("pool", "-- -q whole", "--memory 500M"),
        ("pool", "-- -l ncpus=2,mem=1gb", ""),
        ("pool", "-- -l ncpus=3", "--memory 500M"),
        ("pool", "-- -l select=1:ncpus=4:mem=1gb", "--memory 500M"),
        ("pool", "-- -l select=1:ncpus=3:ngpus=2", "--gpus 1"),
        ("pool", "--nodes 2 --prolog true", ""),
        ("job", "-l select=2:ncpus=2:ompthreads=1 -l place=scatter", ""),
        ("job", "-l select=2:ncpus=3:mpiprocs=3:ngpus=2 -l place=scatter", "--gpus 1"),
        ("exec", "-l select=1:ncpus=4:ompthreads=1:mem=1gb", "--memory 300M"),
        ("pbsdsh --", "-l select=1:ncpus=4:mpiprocs=2", ""),
    ],
    "gridengine": [
        ("pool", "--cores 2", ""),
        ("pool", "-- -pe smp 3", "--memory 500M"),
        ("exec", "-pe smp 3", ""),
    ],
    "htcondor": [
        ("pool", "--cores 2", ""),
        ("pool", "-- request_cpus=3", "--memory 500M"),
        ("pool", "-- request_cpus=3 request_memory=1024", "--memory 500M"),
        ("job", "request_cpus=3 request_memory=1024", ""),
    ],
}

#: The user's variables. The first needs quoting, and the second is a secret.
VARIABLES = {"STUDY": "it's $(two)\nlines", "STUDY_TOKEN": "hidden"}

TASK = """place={location}/$([ "$GPUS" = 0 ] || echo "$CUDA_VISIBLE_DEVICES")
printf %s "$STUDY|$SLURM_PROCID|$STUDY_TOKEN" > {logs}/variables.$MUSTER_TASK_ID
echo 1/$place >> {logs}/events
for tick in $(seq 20); do echo >> {logs}/ticks; sleep 0.2; done
while [ -e {logs}/endless ]; do echo | tee -a {logs}/endless >> {logs}/ticks; sleep 0.2; done
echo -1/$place >> {logs}/events
"""


def check(system: str, kind: str, options: str, task_options: str) -> None:
    scheduler = SCHEDULERS[system]
    with patch.dict(os.environ, VARIABLES), Site() as site:
        start(site, system, kind, options, task_options)
        wanted: dict[str, dict[str, int]] = {}

        def is_full() -> bool:
            for job, running in peaks(site).items():
                if job not in wanted:
                    wanted[job] = {node: capacity(grant, options, task_options) for node, grant in scheduler.grants(site, job).items()}
                assert all(running[node] <= wanted[job][node] for node in running), (running, wanted)
                if running == wanted[job]:
                    return True
            return False

        try:
            # A pool may have to replace its first job, which shows it the size of a node.
            until("the tasks fill a job", is_full)
            until("a task ends", lambda: "-1/" in (site.place / "logs/events").read_text())
            assert is_full()
            job = list(wanted)[-1]
            if not task_options:
                check_suspension(site, scheduler, job)
        finally:
            print(f"{system} {kind} {options} {task_options}: ran {peaks(site)}, granted {wanted}", flush=True)
            for job in wanted if kind != "pool" else ():
                site.run(*scheduler.cancel.split(), job, check=False)
        if kind != "pool":
            until("the job's processes exit", lambda: not site.run("pgrep", "-f", f"{site.place}/(logs|muster (worker|__))", check=False))
        study, rank, secret = (site.place / "logs/variables.1").read_text().split("|")
    assert (study, rank) == (VARIABLES["STUDY"], "")
    # sbatch itself exports the whole environment.
    assert system == "slurm" or not secret


def start(site: Site, system: str, kind: str, options: str, task_options: str) -> None:
    """Starts the workers and submits the tasks."""
    logs = site.place / "logs"
    logs.mkdir()
    # HTCondor runs the jobs of root as another user.
    logs.chmod(0o777)
    (logs / "task").write_text(TASK.format(location=SCHEDULERS[system].location, logs=logs))
    tasks = f"--array 1-400 {task_options} -- sh {logs}/task {{}}"
    address = site.foreman_address.replace("127.0.0.1", os.environ.get("BATCH_HEAD", "127.0.0.1"))
    if kind != "job":
        site.muster(f"submit --project p {tasks}")
    if kind == "pool":
        workers = 2 if "--nodes" in options else 1
        site.muster(f"pool add {system} --address {address} --job-dir {site.job_dir} --max-workers {workers} {options}")
        return
    muster = f"/usr/bin/env STUDY={shlex.quote(VARIABLES['STUDY'])} HOME={logs if kind == 'job' else site.place} {site.program}"
    if kind == "job":
        line = f"exec {muster} run {'' if system == 'htcondor' else '--all-nodes'} {tasks}"
    else:
        line = f"{kind} {muster} worker {address} --site campus --parent-timeout 20s"
    script = site.place / "job.sh"
    script.write_text(f"#!/bin/sh\ncd {logs}\n{line}\n")
    script.chmod(0o755)
    SCHEDULERS[system].submit(site, options.split(), str(script))


def capacity(grant: Grant, options: str, task_options: str) -> int:
    """Returns how many tasks must run at once. Memory may only leave cores idle if the user has limited it."""
    task = {name: int(amount) for name, amount in re.findall(r"--(\w+) (\d+)", task_options)}
    count = grant.gpus if "gpus" in task else grant.cores // task.get("cores", 1)
    return min(count, grant.memory_mib // task.get("memory", 1)) if "mem" in options else count


def peaks(site: Site) -> dict[str, dict[str, int]]:
    """Returns the largest number of tasks that have run at once, by job and node."""
    events = site.place / "logs/events"
    running: Counter[tuple[str, ...]] = Counter()
    largest: dict[str, dict[str, int]] = defaultdict(dict)
    for event in events.read_text().split() if events.exists() else ():
        change, job, node, gpu = event.split("/")
        running[job, node] += int(change)
        largest[job][node] = max(largest[job].get(node, 0), running[job, node])
        running[job, node, gpu] += int(change)
        assert not gpu or running[job, node, gpu] <= 1, "two tasks have the same GPU"
    return dict(largest)


def check_suspension(site: Site, scheduler: Scheduler, job: str) -> None:
    def tasks_advance() -> bool:
        before = (site.place / "logs/ticks").stat().st_size
        time.sleep(1.5)
        return (site.place / "logs/ticks").stat().st_size > before

    (site.place / "logs/endless").touch()
    (site.place / "logs/endless").chmod(0o666)
    until("a task runs until it is stopped", lambda: (site.place / "logs/endless").read_text())
    site.run(*scheduler.suspend.split(), job)
    try:
        until("the tasks of a suspended job stop", lambda: not tasks_advance(), 30)
    finally:
        site.run(*scheduler.resume.split(), job, check=False)
    until("the tasks continue", tasks_advance)


def main(system: str = "slurm", part: str = "") -> None:
    with patch.dict(os.environ, BATCH_CPUS="2"), nullcontext() if system == "pbs" else batch_system(system):
        for case in CASES[system]:
            if part in " ".join(case):
                check(system, *case)


if __name__ == "__main__":
    main(*sys.argv[1:])
