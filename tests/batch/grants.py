"""On a real Slurm, tasks use every core or GPU that a job was granted, and no more. ``scontrol show job`` is the oracle.

Usage: grants.py [PART OF A CASE]. Needs root and two cores.
"""

from __future__ import annotations

import os
import re
import sys
from collections import Counter

from federation import Site, batch_system, until

#: The options of a pool, or of a job with ``--all-nodes``, and those of the tasks.
CASES = [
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
]


def granted(site: Site, job: str, has_gpus: bool) -> Counter[str]:
    """Returns the cores or GPUs of each node."""
    amounts: Counter[str] = Counter()
    details = site.run("scontrol", "--details", "show", "job", job)
    for nodes, cores, gpus in re.findall(r" Nodes=(\S+) CPU_IDs=(\S+) Mem=\d+ GRES=(?:gpu:(\d))?", details):
        for node in site.run("scontrol", "show", "hostnames", nodes).split():
            amounts[node] = int(gpus) if has_gpus else len(cores.split("-"))
    return amounts


def check(kind: str, options: str, task_options: str) -> None:
    with Site() as site:
        # No task ends, so those that have started all run at once.
        line = f"echo $SLURM_JOB_ID/$SLURMD_NODENAME/$CUDA_VISIBLE_DEVICES/$SLURM_PROCID >> {site.place}/starts; sleep 300 # {{}}"
        if kind == "pool":
            site.muster(f"pool add slurm --address {site.foreman_address} --max-workers {2 if '--nodes' in options else 1} {options}")
            site.muster(f"submit --project p --array 1-8 {task_options}", line)
        else:
            site.run("sbatch", *options.split(), "--wrap", f"muster run --all-nodes --array 1-8 {task_options} '{line}'")
        until("a task runs", site.starts)
        job = site.starts()[0].split("/")[0]
        try:
            wanted = granted(site, job, bool(task_options))
            until(f"{wanted} run", lambda: len(site.starts()) >= sum(wanted.values()), 40)
        finally:
            site.run("scancel", "--signal=KILL", job)
        until("the job has ended", lambda: job not in site.run("squeue", "--noheader", "--format=%A").split())
        starts = [start for start in site.starts() if start.startswith(f"{job}/")]
    assert Counter(start.split("/")[1] for start in starts) == wanted, (starts, wanted)
    assert all(start.endswith("/") for start in starts), "a task has the rank of its worker"
    assert not task_options or len(set(starts)) == len(starts), "two tasks have the same GPU"
    print(f"{kind} {options} {task_options}: {dict(wanted)}", flush=True)


def main(part: str = "") -> None:
    os.environ["BATCH_CPUS"] = "2"
    with batch_system("slurm"):
        for case in CASES:
            if part in " ".join(case):
                check(*case)


if __name__ == "__main__":
    main(*sys.argv[1:])
