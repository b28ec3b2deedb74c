"""Tests ``muster up``, ``muster run --all-nodes`` and the book's example of a foreman in a job.

The checks use a real batch system, and run as a user with an empty home directory.
"""

from __future__ import annotations

import os
import pwd
import shutil
import subprocess
import tempfile
from pathlib import Path

from federation import ROOT, until

MANUAL = (ROOT / "docs" / "operation" / "batch-jobs.md").read_text()
#: The command that prints a line for each job, and the options of the pool.
SYSTEMS = {
    "slurm": ("squeue --noheader", "--partition main"),
    "gridengine": ("qstat", "-q main.q"),
    "htcondor": ("condor_q -af ClusterId", ""),
}


class Account:
    """The user ``nobody``. Each command is a login of its own, whose processes get SIGHUP at its end."""

    def __init__(self) -> None:
        self.user = pwd.getpwnam("nobody")
        self.place = Path(tempfile.mkdtemp(prefix="muster-account-"))
        self.place.chmod(0o755)
        self.home = self.place / "home"
        self.home.mkdir()
        shutil.chown(self.home, self.user.pw_uid)
        shutil.copy(os.environ.get("MUSTER_BIN", ROOT / "target" / "debug" / "muster"), self.place / "muster")
        for name in ("systemctl", "crontab"):
            (self.place / name).symlink_to("/bin/false")
        kept = {name: value for name, value in os.environ.items() if name.startswith(("SLURM_", "SGE_", "CONDOR_"))}
        self.env = {**kept, "HOME": str(self.home), "PATH": f"{self.place}:{os.environ['PATH']}"}

    def run(self, script: str) -> str:
        """Runs a script that has to succeed, and returns what it prints."""
        user = ["setpriv", f"--reuid={self.user.pw_uid}", f"--regid={self.user.pw_gid}", "--clear-groups"]
        line = [*user, "bash", "-ec", f"trap 'trap : HUP; kill -HUP 0' EXIT\n{script}"]
        done = subprocess.run(line, cwd=self.home, env=self.env, start_new_session=True, capture_output=True, text=True, timeout=600)
        assert done.returncode == 0, f"{script} ended with {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout

    def processes(self) -> list[str]:
        """Returns the processes of this home, and all workers of its pools."""
        lines = subprocess.run(["ps", "-ww", "-u", "nobody", "-o", "args="], capture_output=True, text=True).stdout.splitlines()
        return [line for line in lines if str(self.place) in line or "--name=muster-lab-" in line]

    def __enter__(self) -> Account:
        return self

    def __exit__(self, *_: object) -> None:
        self.run("muster down")
        shutil.rmtree(self.place)


def script_of(name: str) -> str:
    """Returns the command of the book that writes a job script."""
    start = f"cat > {name} <<'END'\n"
    return start + MANUAL.partition(start)[2].partition("\nEND\n")[0] + "\nEND\n"


def check_up(name: str) -> None:
    """Starts a project, logs out during a run, fetches the results, and stops the project."""
    jobs, options = SYSTEMS[name]
    with Account() as account:
        assert f"pool     {name}" in account.run(f"muster up lab -- {options}")
        account.run(
            "muster run --on lab --array 1-20 --output {}.out -- 'sleep 2; echo $(({} * {})) > {}.out' > /dev/null 2>&1 &\n"
            "until muster status | grep 'total  20 submitted' > /dev/null; do sleep 0.2; done"
        )
        account.run("muster wait")
        assert [int((account.home / f"{n}.out").read_text()) for n in range(1, 21)] == [n * n for n in range(1, 21)]
        account.run("muster down")
        assert not account.run(jobs) and not account.processes(), account.processes()
    print(f"{name}, up: 20 results are right after a logout; down has left no job and no process")


def check_scratch() -> None:
    """Sends 400 MB through jobs of Slurm and back. The home directory gets only journals."""
    with Account() as account:
        scratch = account.place / "scratch"
        scratch.mkdir()
        shutil.chown(scratch, account.user.pw_uid)
        account.env["MUSTER_SCRATCH"] = str(scratch)
        largest = account.run(
            "muster up lab -- --partition main > /dev/null; mkdir $MUSTER_SCRATCH/study; cd $MUSTER_SCRATCH/study\n"
            "for n in {1..20}; do head -c 20M /dev/urandom > $n.in; done\n"
            "muster run --on lab --array 1-20 --input {}.in --output {}.out -- '{ echo; cat {}.in; } > {}.out'\n"
            "for n in {1..20}; do cmp --ignore-initial=0:1 $n.in $n.out; done\n"
            "du -ak $HOME | sort -rn | sed 12q"
        )
        used = int(largest.split()[0])
        assert used < 20_000, largest
        account.run("muster down")
        left = account.run("find $MUSTER_SCRATCH -type f -size +0 ! -path '*/study/*' ! -path '*/stores/*'")
        assert not left, left
    print(f"slurm, MUSTER_SCRATCH: 400 MB in and out have left {used} kB at home, and nothing on the nodes")


def check_all_nodes() -> None:
    """Runs tasks on the four nodes of one job of Slurm."""
    with Account() as account:
        account.run(
            "printf '#!/bin/sh\\nsleep 2; echo $SLURMD_NODENAME > ${1%%.conf}.out' > simulate; chmod +x simulate; touch {1..24}.conf\n"
            + script_of("sweep.slurm")
            + "sbatch --wait sweep.slurm || { cat slurm-*.out; exit 1; }"
        )
        nodes = [(account.home / f"{n}.out").read_text().strip() for n in range(1, 25)]
        assert set(nodes) == {"n1", "n2", "n3", "n4"} and not account.processes(), nodes
    print("slurm, --all-nodes: 24 tasks ran on the four nodes of one job")


def check_foreman_job() -> None:
    """Ends the job of a foreman while tasks run. Its successor keeps the pool, and no task runs twice."""
    with Account() as account:
        account.run("muster up lab --pool local; muster pool remove lab; muster service remove muster-foreman-lab")
        port = (account.home / ".local/state/muster/masters/lab/port").read_text().strip()
        script = script_of("foreman.slurm").replace("head.example.org:9123", f"127.0.0.1:{port}").replace("10minutes", "5")
        first = account.run(script + "sbatch --parsable foreman.slurm").strip()
        try:
            until("the foreman is linked", lambda: "campus" in account.run("muster status"))
            account.run("muster pool add slurm --site campus --nodes 2 --cores 1 --memory 300M")
            account.run("muster submit --array 1-6 -- sh -c 'echo {} >> $HOME/starts; sleep 8; echo {}'")
            until("tasks run", (account.home / "starts").exists)
            account.run(f"scancel {first}")
            numbers = [str(n) for n in range(1, 7)]
            assert sorted(account.run("muster wait last").split()) == numbers
            assert sorted((account.home / "starts").read_text().split()) == numbers
            account.run("muster pool remove slurm")
        finally:
            account.run("scancel --name=muster-foreman")
        until("no job is left", lambda: not account.run("squeue --noheader"))
    print("slurm, foreman in a job: its successor has finished 6 tasks, and none ran twice")
