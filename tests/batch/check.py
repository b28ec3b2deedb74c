"""Tests Muster's workers in real batch systems. Needs root on Debian.

Usage: ``python3 tests/batch/check.py [slurm] [gridengine] [htcondor] [ssh]``

The script installs and starts the batch systems, and then runs three checks:

- It submits the manual's job scripts, and cancels, preempts or kills the jobs while they run twelve
  tasks. All tasks must succeed, and only interrupted tasks may run twice.
- A pool in each system runs 200 one-second tasks. Workers must start, exit when idle, and leave no
  job behind. ``--pools`` runs only this check.
- Slurm runs a four-node job.

``MUSTER_BIN`` selects the binary, which defaults to the build in ``target/debug``.
"""

from __future__ import annotations

import json
import re
import shutil
import sys
from typing import Callable

import grants
import one_command
from federation import ROOT, Host, Site, batch_system, until

MANUAL = (ROOT / "docs" / "operation" / "batch-jobs.md").read_text()
TASKS = 12


def block(start: str, end: str) -> str:
    """A part of the manual: what follows ``start`` up to ``end``."""
    return MANUAL.partition(start)[2].partition(end)[0]


def written(host: Host, text: str, name: str) -> str:
    """Writes a job script of the manual for the master of a host."""
    text = re.sub(r"(localhost|head\.example\.org):9124", host.address, text).replace("/opt/muster", str(host.program))
    (host.place / name).write_text(text)
    (host.place / name).chmod(0o755)
    return name


class Slurm:
    """Slurm, with the job script that the manual has for it."""

    faults = {
        "cancelled": (lambda self, host, job: host.run("scancel", job)),
        "preempted": (
            lambda self, host, job: host.run("sbatch", "-p", "urgent", "--exclusive", "-w", self.node(host, job), "--wrap", "true")
        ),
    }

    def submit(self, host: Host, fault: str) -> list[str]:
        name = written(host, block("cat > worker.slurm <<'END'\n", "END\n"), "worker.slurm")
        partition = "spot" if fault == "preempted" else "main"
        return [host.run("sbatch", "--parsable", "-p", partition, name).strip()]

    def jobs(self, host: Host) -> list[str]:
        return host.run("squeue", "--noheader", "--array", "--states=running", "--format=%i").split()

    def node(self, host: Host, job: str) -> str:
        return host.run("squeue", "--noheader", "--format=%N", "--jobs", job).strip()

    def clear(self, host: Host) -> None:
        host.run("scancel", "--user=root")


class GridEngine:
    """Grid Engine, with the options that the manual has for it."""

    faults = {"deleted": (lambda self, host, job: host.run("qdel", *job.split()))}

    def submit(self, host: Host, fault: str) -> list[str]:
        options = block("announces the end of the job to the worker:\n\n```bash\n", "```")
        script = block("cat > worker.slurm <<'END'\n", "END\n").splitlines()
        name = written(host, "\n".join([script[0], options.strip(), script[-1], ""]), "worker.sh")
        # Its jobs have the home directory of the system's list of users.
        keys = f"MUSTER_KEYS={host.place}/.config/muster"
        return [host.run("qsub", "-terse", "-v", keys, name).strip()]

    def jobs(self, host: Host) -> list[str]:
        lines = [line.split() for line in host.run("qstat", "-s", "r").splitlines()[2:]]
        return [f"{words[0]} -t {words[-1]}" for words in lines]

    def clear(self, host: Host) -> None:
        host.run("qdel", "-u", "*", check=False)


class HTCondor:
    """HTCondor, with the files that the manual has for it. Its jobs have no home."""

    faults = {
        "removed": (lambda self, host, job: host.run("condor_rm", job)),
        "vacated": (lambda self, host, job: host.run("condor_vacate_job", job)),
    }

    def submit(self, host: Host, fault: str) -> list[str]:
        parts = MANUAL.partition("HTCondor's jobs have no home directory")[2]
        script, description = (part.partition("```")[0] for part in re.split("```(?:bash|text)\n", parts)[1:3])
        written(host, script, "worker.sh")
        name = written(host, description, "worker.condor")
        shutil.rmtree(host.place / "keys", ignore_errors=True)
        (host.place / "token").write_text(host.muster("key invite --role worker --site campus"))
        host.muster("join --keys keys --token-file token")
        host.run("chmod", "-R", "a+rX", "keys")
        host.run("condor_submit", name)
        return []

    def jobs(self, host: Host) -> list[str]:
        lines = host.run("condor_q", "-constraint", "JobStatus == 2", "-format", "%d.", "ClusterId", "-format", "%d\n", "ProcId")
        return lines.split()

    def clear(self, host: Host) -> None:
        host.run("condor_rm", "-all", check=False)


class Ssh:
    """Hosts that are reached by ssh. Only pools start workers there."""

    faults: dict[str, Callable[..., str]] = {}


#: What follows ``muster pool add`` on each system. Jobs of HTCondor belong to another user here.
POOLS = {
    "slurm": "slurm --max-workers 8 {idle} -- --partition main",
    "gridengine": "gridengine --max-workers 8 {idle} -- -q main.q",
    "htcondor": "htcondor --max-workers 8 --job-dir {jobs} {idle}",
    "ssh": "ssh h1 h2 h3 h4 --cores 2 {idle}",
}


def check_pool(name: str) -> None:
    """Runs 200 tasks in a pool, and waits until its workers have left."""
    with Site() as site:
        site.muster("pool add " + POOLS[name].format(idle="--idle-timeout 5s", jobs=site.job_dir))
        site.submit(200, "sleep 1")
        workers = {outcome["worker"] for outcome in site.wait(200)}
        until("no job is left", lambda: not site.pool(name)["jobs"])
        site.muster(f"pool remove {name}")
        print(f"{name}, pool: 200 tasks succeeded at {len(workers)} workers, which have left")


def check_nodes() -> None:
    """Runs parallel programs in one job of four nodes, and then 200 tasks while a node fails."""
    with Site() as site:
        site.muster("pool add slurm --nodes 4 --idle-timeout 8s -- --partition main")
        for launcher in ("mpirun --allow-run-as-root -n 2", "srun -n 2"):
            # Each rank waits for all eight.
            ranks = site.place / f"ranks-{launcher.split()[0]}"
            rank = f"echo >> {ranks}; for n in $(seq 600); do [ $(wc -l < {ranks}) -lt 8 ] || exit 0; sleep 0.1; done; exit 1 # {{}}"
            site.muster(f"submit --project p --array 1-4 --cores 2 -- {launcher} sh -c", rank)
            site.wait(4)
            assert ranks.read_text() == "\n" * 8
        site.submit(200, f"echo $SLURM_JOB_ID-$SLURMD_NODENAME >> {site.place}/starts; sleep 1")
        until("tasks run on all nodes", lambda: len(set(site.starts())) == 4)
        site.run("scontrol", "update", "NodeName=n3", "State=DOWN", "Reason=check")
        site.wait(200)
        jobs = {start.split("-")[0] for start in site.starts()}
        assert len(jobs) == 1 and len(site.starts()) > 200, (jobs, len(site.starts()))
        until("the job has ended", lambda: not site.run("squeue", "--noheader"))
        site.muster("pool remove slurm")
        print("slurm, four nodes: 4 mpirun and 4 srun ran at once; 200 tasks succeeded in one job, which lost a node and has ended")


SYSTEMS = {"slurm": Slurm, "gridengine": GridEngine, "htcondor": HTCondor, "ssh": Ssh}


def check(system: Slurm | GridEngine | HTCondor, fault: str) -> None:
    """Runs tasks in two jobs, of which one ends by ``fault``."""
    host = Host()
    try:
        system.submit(host, fault)
        until("two workers are connected", lambda: host.workers() == 2)
        seconds = "30" if fault == "preempted" else "10"
        # Jobs may belong to another user.
        (host.place / "starts").touch()
        (host.place / "starts").chmod(0o666)
        host.muster(f"submit --project p --array 1-{TASKS} --", "sh", "-c", f"echo {{}} >> {host.place}/starts; sleep {seconds}")
        until("tasks run on both", lambda: len(host.starts()) >= 4)
        job = system.jobs(host)[0]
        system.faults[fault](system, host, job)
        until("the job has ended", lambda: job not in system.jobs(host))
        system.submit(host, fault)
        outcomes = [json.loads(line) for line in host.muster("wait --project p last --json").splitlines()]
        failed = [outcome["fate"] for outcome in outcomes if not outcome["ok"]]
        more = len(host.starts()) - TASKS
        assert len(outcomes) == TASKS and not failed, failed
        assert 1 <= more <= 4, f"{more} tasks ran again"
        print(f"{type(system).__name__}, {fault}: {TASKS} tasks succeeded, {more} of them ran twice")
    finally:
        system.clear(host)
        host.close()


def main() -> None:
    only_pools = "--pools" in sys.argv
    names = [name for name in sys.argv[1:] if name != "--pools"] or list(SYSTEMS)
    for name in names:
        with batch_system(name):
            system = SYSTEMS[name]()
            for fault in [] if only_pools else system.faults:
                check(system, fault)
            check_pool(name)
            if name == "slurm" and not only_pools:
                check_nodes()
                one_command.check_all_nodes()
                one_command.check_foreman_job()
                one_command.check_scratch()
            if name in one_command.SYSTEMS and not only_pools:
                one_command.check_up(name)
    for name in names:
        if name in grants.CASES and not only_pools:
            grants.main(name)


if __name__ == "__main__":
    main()
