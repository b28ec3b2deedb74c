"""Runs a campaign that nobody watches, and measures how much of the paid core time was useful.

Usage: unshare --mount unattended.py MUSTER SEED [MINUTES]

Two people submit a pipeline to three sites: a real Slurm (`b`), a real HTCondor (`c`) and a tunnelled host (`d`). Homes are slow, and
daemons have login-node limits. The seed draws the faults. Only cron restarts anything. Needs root, bindfs and strace.
"""

from __future__ import annotations

import contextlib
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from book import until
from federation import say
from hosts import Host, World
from login_node import Stories
from ssh_hosts import BATCH, allow_login, kill_processes, start_slurm, start_sshd

# Workers run under the daemons' accounts here, so the process limit has to cover them too.
LIMITS = "prlimit --pid $$ --nproc=300 --nofile=1024 --as=4294967296"
STEP_SECONDS, SIMULATION_STEPS = 5, 18
# The sites have 22 cores, but site c spends its budget on the way.
MEAN_CORES = 18
# compute INPUT OUTPUT STEPS: hashes the input repeatedly. Under Muster, each step takes time and is logged.
COMPUTE = """#!/bin/sh
trap 'exit 85' TERM
[ -e state ] || {{ echo "0 $(cat "$1")" > next && mv next state; }}
read -r step value < state
while [ "$step" -lt "$3" ]; do
    if [ -n "$MUSTER_SITE" ]; then sleep {seconds} & wait $! || exit 85; fi
    step=$((step + 1))
    value=$(echo "$value" | cksum) && echo "$step $value" > next && mv next state || exit 85
    [ -z "$MUSTER_SITE" ] || echo "$MUSTER_SITE,$(date +%s),$MUSTER_TASK_ID/$step" >> {ledger}
done
echo "$value" > "$2"
rm state
"""


class CoreTime(NamedTuple):
    """Core-seconds that a site has paid for or used, in a short interval that ends at `end`."""

    site: str
    end: float
    seconds: float


class Unattended(Stories):
    def __init__(self, world: World, cleanup: contextlib.ExitStack, seed: int, minutes: int) -> None:
        super().__init__(world, cleanup)
        self.random, self.seconds = random.Random(seed), minutes * 60
        self.heads = {"lab": self.lab, "b": self.b, "c": self.node, "d": self.closed}
        self.stall_times: list[tuple[str, float, float]] = []
        self.is_over = threading.Event()
        # The ranges of task numbers that each person has submitted.
        self.tasks: dict[str, list[str]] = {}

    def start_sites(self) -> None:
        for host in self.heads.values():
            self.mount(host.home)
            self.slow_down(host.home)
        start_slurm(self.world, self.b, "bio")
        self.start_htcondor(self.node)
        self.lab.must(f"{LIMITS}; muster up lab --pool none")
        jobs = f"--cores 4 --idle-timeout 20s --scratch {self.shared}"
        for site, number, options in (
            ("b", 2, f"--pool slurm --max-workers 3 --time-limit 15m {jobs} -- --account bio"),
            ("c", 4, f"--pool htcondor --max-workers 2 {jobs}"),
            ("d", 3, f"--tunnel --pool local --cores 2 --scratch {self.shared}"),
        ):
            host = self.heads[site]
            host.must(f"echo '{LIMITS}' >> .profile")
            start_sshd(self.world, host)
            allow_login(self.lab, host, host.name, f"10.200.{number}.2")
            self.lab.must(f"{LIMITS}; muster site add {site} --ssh {host.name} {options}", seconds=400)
        core_hours = 8 * self.seconds * self.random.uniform(0.5, 0.7) / 3600
        budget = f"[[budget]]\ncore_hours = {core_hours:.3f}\nsince = 2020-01-01"
        self.node.must(f"echo '{budget}' >> .local/state/muster/foremen/c/site.toml")
        self.carol.must(f"echo {self.lab.must('muster key invite --role submitter --name carol').strip()} | muster join")

    def slow_down(self, directory: Path) -> None:
        """Delays each operation that opens, creates, renames, removes or syncs a file by 5 ms."""
        calls = "/^(open|mkdir|rename|unlink|rmdir|link|symlink|fsync|fdatasync)"
        line = f"strace -f -qq -o /dev/null -e trace={calls} -e inject={calls}:delay_enter=5ms -p {self.disks[directory].pid}"
        self.cleanup.callback(subprocess.Popen(line.split()).kill)

    def start_htcondor(self, host: Host) -> None:
        directory = self.world.directory / "htcondor"
        start = f"env BATCH_USER=u{host.user} {BATCH}/htcondor-up {directory}"
        # The first start downloads HTCondor, which is impossible in the host's namespace.
        for line in (start, f"{BATCH}/htcondor-down {directory}", f"nsenter --net=/run/netns/{host.namespace} {start}"):
            subprocess.run(line.split(), check=True, stdout=subprocess.DEVNULL)
        host.must(f"cat {directory}/env >> .profile")

    def batch(self, site: str, line: str) -> str:
        """Runs a command of a site's batch system as its administrator, who does not depend on the home directory."""
        settings = self.world.directory / {"b": "slurm", "c": "htcondor"}[site] / "env"
        words = ["nsenter", f"--net=/run/netns/{self.heads[site].namespace}", "sh", "-c", f". {settings}; {line}"]
        return subprocess.check_output(words, text=True, timeout=120)

    def running_jobs(self, site: str) -> dict[str, int]:
        """Returns the cores of each running job, as its batch system lists them."""
        line = "squeue -h -t R,CG -o '%A %C'" if site == "b" else "condor_q -allusers -run -af ClusterId RequestCpus"
        return {job: int(cores) for job, cores in map(str.split, self.batch(site, line).splitlines())}

    def meter_jobs(self) -> list[CoreTime]:
        paid, last = [], time.time()
        while not self.is_over.wait(3):
            now = time.time()
            paid += [CoreTime(site, now, (now - last) * sum(self.running_jobs(site).values())) for site in "bc"]
            last = now
        return paid

    def submit(self, person: Host) -> None:
        """Submits simulations of two sizes, an analysis of each simulation, and a summary."""
        count = MEAN_CORES * self.seconds // (STEP_SECONDS * (SIMULATION_STEPS + 1)) // 4
        (self.shared / "compute").write_text(COMPUTE.format(seconds=STEP_SECONDS, ledger=self.ledger))
        person.must(f"mkdir study; install {self.shared}/compute study")
        submit, analyses = "cd study; muster submit --on lab", []
        for memory in self.random.sample([100, 250, 500, 900], 2):
            person.must(f"cd study; for n in $(seq {count}); do echo {person.name} {memory} $n > m{memory}-$n.in; done")
            simulate = f"--output {{.}}.out -- ./compute {{}} {{.}}.out {SIMULATION_STEPS} ::: m{memory}-*.in"
            tasks = person.must(f"{submit} --memory {memory}M --checkpoint state {simulate}").strip()
            analyse = f"--checkpoint state --output {{.}}.sum -- ./compute {{.}}.out {{.}}.sum 1 ::: m{memory}-*.in"
            analyses.append(person.must(f"{submit} --after-each {tasks} {analyse}").strip())
            self.tasks.setdefault(person.name, []).extend([tasks, analyses[-1]])
        summary = person.must(f"{submit} --after {','.join(analyses)} --output total 'cat *.sum | LC_ALL=C sort > total'")
        self.tasks[person.name].append(summary.strip())

    def inject_faults(self) -> None:
        """Injects each fault at a drawn time during the first four fifths of the campaign."""
        faults: list[tuple[Callable[[str], None], str]] = [(self.evict, site) for site in "bbbbcc"]
        faults += [(fault, site) for fault in (self.stall_home, self.kill_daemons) for site in self.heads]
        faults += [(self.suspend_host, "lab"), (self.update_tasks, "lab")]
        self.random.shuffle(faults)
        began = time.monotonic()
        times = sorted(self.random.uniform(0.05, 0.8) * self.seconds for _ in faults)
        for fault, site in faults:
            time.sleep(max(began + times.pop(0) - time.monotonic(), 20))
            say(f"{fault.__name__} at {site}; {len(self.starts())} steps are done")
            fault(site)

    def evict(self, site: str) -> None:
        commands = {"b": ["scancel", "scancel --full --signal=KILL", "scontrol requeue"], "c": ["condor_rm", "condor_vacate_job -fast"]}
        command, jobs = self.random.choice(commands[site]), list(self.running_jobs(site))
        # The job may end by itself meanwhile.
        say(self.batch(site, f"echo {command}; {command} {jobs[0]} || true").strip() if jobs else "the site has no job to evict")

    def stall_home(self, site: str) -> None:
        began, disk = time.time(), self.disks[self.heads[site].home]
        disk.send_signal(signal.SIGSTOP)
        time.sleep(self.random.uniform(0.01, 0.04) * self.seconds)
        disk.send_signal(signal.SIGCONT)
        self.stall_times.append((site, began, time.time()))

    def kill_daemons(self, site: str) -> None:
        """Kills the daemons, as a login node does at night. Cron starts them again."""
        for command in ("muster master", "muster foreman", "muster catalog", "muster __site", "ssh "):
            kill_processes(self.heads[site], command)
        time.sleep(self.random.uniform(5, 30))
        self.heads[site].run_crontab()

    def suspend_host(self, site: str) -> None:
        kill_processes(self.heads[site], sent=signal.SIGSTOP)
        time.sleep(self.random.uniform(0.08, 0.12) * self.seconds)
        kill_processes(self.heads[site], sent=signal.SIGCONT)

    def update_tasks(self, project: str) -> None:
        tasks, memory = " ".join(self.tasks["carol"]), self.random.choice([300, 950])
        assert int(self.carol.must(f"muster update --on {project} {tasks} --memory {memory}M")) > 0

    def check_outputs(self, person: Host) -> None:
        """Downloads a person's results, and compares all files with a sequential run."""
        person.must(f"cd study; muster wait --on lab {' '.join(self.tasks[person.name])}", seconds=self.seconds)
        steps = f"for f in *.in; do n=${{f%.in}}; ./compute $f $n.out {SIMULATION_STEPS}; ./compute $n.out $n.sum 1; done"
        copy = self.shared / f"sequential-{person.name}"
        line = f"mkdir {copy}; cp study/*.in study/compute {copy}; cd {copy}; {steps}; cat *.sum | LC_ALL=C sort > total; diff -r . ~/study"
        person.must(line, seconds=600)
        say(f"all outputs of {person.name} are right")

    def check_efficiency(self, paid: list[CoreTime]) -> None:
        """Compares the time of the steps that ran in batch jobs with the time of these jobs."""
        rows = [line.split(",") for line in self.starts()]
        assert {site for site, _, _ in rows} == set("bcd")
        # A signal may interrupt the `date` of a step. Such a step counts as wasted.
        steps = [(name, CoreTime(site, int(end), STEP_SECONDS)) for site, end, name in rows if end]
        computed = [step for _, step in steps if step.site != "d"]
        useful = [step for step in dict(steps).values() if step.site != "d"]

        def outside_stalls(times: list[CoreTime]) -> float:
            stalls = self.stall_times
            return sum(seconds for site, end, seconds in times if not any(at in (site, "lab") and a <= end <= b for at, a, b in stalls))

        total = sum(part.seconds for part in paid)
        repeated = outside_stalls(computed) - outside_stalls(useful)
        share = outside_stalls(useful) / (outside_stalls(paid) - repeated)
        say(f"of {total / 3600:.1f} paid core-hours, {len(useful) * STEP_SECONDS / total:.2f} were useful")
        say(f"without stalls and {repeated:.0f} s of repeated work, {share:.2f} were useful")
        assert 0.8 <= share <= 1

    def run_campaign(self) -> None:
        self.start_sites()
        with ThreadPoolExecutor() as threads:
            paid = threads.submit(self.meter_jobs)
            try:
                for person in (self.lab, self.carol):
                    self.submit(person)
                self.inject_faults()
                for person in (self.lab, self.carol):
                    self.check_outputs(person)
                until("the pools end their jobs", lambda: not self.running_jobs("b") and not self.running_jobs("c"))
            finally:
                self.is_over.set()
                print(self.carol.run("muster status --on lab").stdout)
        self.check_efficiency(paid.result())
        assert "budget_spent" in self.carol.must("muster status --on lab --json")


def main(program: str, seed: str, minutes: str = "45") -> None:
    """Runs the campaign. If it fails, its directory stays for the logs."""
    directory = Path(tempfile.mkdtemp(prefix="unattended-", dir="/tmp"))
    directory.chmod(0o755)
    say(f"seed {seed} runs in {directory}")
    with contextlib.ExitStack() as cleanup:
        world = World(directory, first_user=60_000 + 10 * (int(seed) % 90))
        try:
            shutil.copy(program, world.programs / "muster")
            Unattended(world, cleanup, int(seed), int(minutes)).run_campaign()
        finally:
            world.remove()
    shutil.rmtree(directory)


if __name__ == "__main__":
    main(*sys.argv[1:])
