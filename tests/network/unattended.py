"""Runs a campaign that nobody watches, and measures how much of the paid core time was useful.

Usage: unshare --mount unattended.py MUSTER SEED [MINUTES]

Two people submit a pipeline to three sites: a real Slurm (`b`), a real HTCondor (`c`) and a tunnelled host (`d`). Homes are slow, and
daemons have login-node limits. A third pipeline runs while the master sleeps, and ends with tasks of two nodes. The seed draws the faults.
Only cron restarts anything. With fewer than 15 minutes, the faults may outlast the work. Needs root, bindfs and strace.
"""

from __future__ import annotations

import collections
import contextlib
import json
import os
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
from typing import Any, NamedTuple

from book import until
from federation import say
from hosts import Host, World
from login_node import Stories
from ssh_hosts import BATCH, allow_login, kill_processes, start_slurm, start_sshd

# Workers run under the daemons' accounts here, so the process limit has to cover them too.
LIMITS = "prlimit --pid $$ --nproc=300 --nofile=1024 --as=4294967296"
STEP_SECONDS, SIMULATION_STEPS = 5, 18
# Site c spends its budget on the way, so fewer cores are available on average.
CORES, MEAN_CORES = 22, 18
CHAINS, CHAIN_STEPS = 30, 2
TWO_NODE_TASKS, RANKS, RANK_STEPS = 4, 8, 6
# A site notices within this time that the master is gone.
DETECTION_SECONDS = 15
# Long enough for the running simulations to end, and for the chains to run afterwards.
ABSENCE_SECONDS_MIN = 200
# Longer than the grace time of a lost site's newest tasks, so that the master repeats some tasks elsewhere.
MAINTENANCE_SECONDS_MIN = 70
DAEMONS = ("muster master", "muster foreman", "muster catalog", "muster __site", "ssh ")
LINK_PROBLEMS = ("site_lost", "link_missing", "link_silent", "tunnel_down")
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
# rank NUMBER FILE...: one rank of a two-node task, which combines the files. Under Muster, it logs its node.
RANK = """#!/bin/sh -e
mkdir "rank$SLURM_PROCID"
(echo "$1 $SLURM_PROCID"; shift; LC_ALL=C sort "$@") > "rank$SLURM_PROCID/input"
cd "rank$SLURM_PROCID"
MUSTER_TASK_ID=$MUSTER_TASK_ID.$SLURM_PROCID ../compute input "../coupled-$1.$SLURM_PROCID" {steps}
[ -z "$MUSTER_SITE" ] || echo "$MUSTER_TASK_ID $SLURM_JOB_ID $(hostname)" >> {log}
rm -r "../rank$SLURM_PROCID"
"""


class CoreTime(NamedTuple):
    """Core-seconds that a site has paid for or used, in a short interval that ends at `end`."""

    site: str
    end: float
    seconds: float


class Period(NamedTuple):
    """The time for which a fault lasted at a site."""

    site: str
    began: float
    ended: float


class Step(NamedTuple):
    """A line of the ledger: a step that a task has computed."""

    site: str
    end: int
    task: str
    number: int


class Study(NamedTuple):
    """A pipeline in a directory of a person's home."""

    person: Host
    directory: str
    # The range of task numbers that each submit has printed.
    tasks: list[str]
    # A shell command that computes the same files without Muster.
    sequential: str


def task_numbers(tasks: str) -> list[str]:
    first, last = map(int, tasks.split("-"))
    return [str(number) for number in range(first, last + 1)]


class Unattended(Stories):
    def __init__(self, world: World, cleanup: contextlib.ExitStack, seed: int, minutes: int) -> None:
        super().__init__(world, cleanup)
        self.random, self.seconds = random.Random(seed), minutes * 60
        self.heads = {"lab": self.lab, "b": self.b, "c": self.node, "d": self.closed}
        self.stalls: list[Period] = []
        self.maintenances: list[Period] = []
        self.purges: list[Period] = []
        self.absence = Period("lab", 0, 0)
        self.is_over = threading.Event()
        self.studies: dict[str, Study] = {}
        # The tasks that need no other task's result.
        self.first_tasks: set[str] = set()
        self.jobs: dict[str, set[str]] = {"b": set(), "c": set()}
        self.paid_budget_seconds = 8 * self.seconds * self.random.uniform(0.5, 0.7)
        self.node_log = self.shared / "nodes"
        self.node_log.touch()
        self.node_log.chmod(0o666)
        (self.shared / "compute").write_text(COMPUTE.format(seconds=STEP_SECONDS, ledger=self.ledger))
        (self.shared / "rank").write_text(RANK.format(steps=RANK_STEPS, log=self.node_log))

    def start_sites(self) -> None:
        for host in self.heads.values():
            self.mount(host.home)
            self.slow_down(host.home)
        os.environ["SEPARATE_NODES"] = "1"
        start_slurm(self.world, self.b, "bio")
        self.start_htcondor(self.node)
        self.lab.must(f"{LIMITS}; muster up lab --pool none")
        jobs = "--cores 4 --idle-timeout 20s"
        for site, number, options in (
            ("b", 2, f"--pool slurm --max-workers 3 --time-limit 15m {jobs} -- --account bio"),
            ("c", 4, f"--pool htcondor --max-workers 2 {jobs}"),
            ("d", 3, "--tunnel --pool local --cores 2"),
        ):
            host = self.heads[site]
            host.must(f"mkdir {self.scratch(site)}; echo '{LIMITS}; export MUSTER_SCRATCH={self.scratch(site)}' >> .profile")
            start_sshd(self.world, host)
            allow_login(self.lab, host, host.name, f"10.200.{number}.2")
            self.lab.must(
                f"{LIMITS}; muster site add {site} --ssh {host.name} --scratch {self.scratch(site)} --allow-write {self.ledger} {options}",
                seconds=400,
            )
        self.add_budget("c", f"paid_core_hours = {self.paid_budget_seconds / 3600:f}")
        self.add_budget("d", f'person = "carol"\ncore_hours = {0.25 * self.seconds / 3600:f}')
        self.carol.must(f"echo {self.lab.must('muster key invite --role submitter --name carol').strip()} | muster join")

    def scratch(self, site: str) -> Path:
        return self.shared / f"scratch-{site}"

    def add_budget(self, site: str, limit: str) -> None:
        self.heads[site].must(f"echo '[[budget]]\n{limit}\nsince = 2020-01-01' >> .local/state/muster/foremen/{site}/site.toml")

    def status_list(self, field: str) -> list[dict[str, Any]]:
        return json.loads(self.carol.must("muster status --on lab --json"))[field]

    def has_problem(self, site: str, *kinds: str) -> bool:
        return any(problem["site"] == site and problem["kind"] in kinds for problem in self.status_list("problems"))

    def steps(self) -> list[Step]:
        # A signal may interrupt the `date` of a step. Such a step counts as wasted.
        rows = [line.replace("/", ",").split(",") for line in self.starts()]
        return [Step(site, int(end), task, int(number)) for site, end, task, number in rows if end]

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
            for site, seen in self.jobs.items():
                jobs = self.running_jobs(site)
                seen.update(jobs)
                paid.append(CoreTime(site, now, (now - last) * sum(jobs.values())))
            last = now
        return paid

    def submit(self, person: Host) -> None:
        """Submits simulations of two sizes, an analysis of each simulation, and a summary."""
        count = MEAN_CORES * self.seconds // (STEP_SECONDS * (SIMULATION_STEPS + 1)) // 4
        steps = f"for f in *.in; do n=${{f%.in}}; ./compute $f $n.out {SIMULATION_STEPS}; ./compute $n.out $n.sum 1; done"
        study = self.studies[person.name] = Study(person, "study", [], f"{steps}; cat *.sum | LC_ALL=C sort > total")
        person.must(f"mkdir study; install {self.shared}/compute study")
        submit, analyses = "cd study; muster submit --on lab", []
        for memory in self.random.sample([100, 250, 500, 900], 2):
            person.must(f"cd study; for n in $(seq {count}); do echo {person.name} {memory} $n > m{memory}-$n.in; done")
            simulate = f"--output {{.}}.out -- ./compute {{}} {{.}}.out {SIMULATION_STEPS} ::: m{memory}-*.in"
            tasks = person.must(f"{submit} --memory {memory}M --checkpoint state {simulate}").strip()
            analyse = f"--checkpoint state --output {{.}}.sum -- ./compute {{.}}.out {{.}}.sum 1 ::: m{memory}-*.in"
            analyses.append(person.must(f"{submit} --after-each {tasks} {analyse}").strip())
            study.tasks.extend([tasks, analyses[-1]])
            self.first_tasks.update(task_numbers(tasks))
        summary = person.must(f"{submit} --after {','.join(analyses)} --output total 'cat *.sum | LC_ALL=C sort > total'")
        study.tasks.append(summary.strip())

    def submit_night(self) -> None:
        """Submits urgent chains of three tasks, and then tasks of two nodes that need all chains."""
        links = [("in", "first"), ("first", "second"), ("second", "third")]
        chain = "; ".join(f"./compute $n.{source} $n.{target} {CHAIN_STEPS}" for source, target in links)
        ranks = f"for n in $(seq {TWO_NODE_TASKS}); do for r in $(seq 0 {RANKS - 1}); do SLURM_PROCID=$r ./rank $n *.third; done; done"
        study = self.studies["night"] = Study(self.lab, "night", [], f"for n in $(seq {CHAINS}); do {chain}; done; {ranks}")
        self.lab.must(f"mkdir night; cd night; install {self.shared}/compute {self.shared}/rank .")
        self.lab.must(f"cd night; for n in $(seq {CHAINS}); do echo night $n > $n.in; done")
        submit = "cd night; muster submit --on lab --priority 1"
        for source, target in links:
            after = f"--after-each {study.tasks[-1]}" if study.tasks else ""
            link = f"--checkpoint state --output {{.}}.{target} -- ./compute {{.}}.{source} {{.}}.{target} {CHAIN_STEPS} ::: *.in"
            study.tasks.append(self.lab.must(f"{submit} {after} {link}").strip())
        self.first_tasks.update(task_numbers(study.tasks[0]))
        couple = f"--nodes 2 --cores {RANKS // 2} --array 1-{TWO_NODE_TASKS} --input compute --output 'coupled-{{}}.*'"
        study.tasks.append(self.lab.must(f"{submit} --after {study.tasks[-1]} {couple} 'srun ./rank {{}} *.third'").strip())

    def inject_faults(self) -> None:
        """Injects each fault at a drawn time during the first four fifths of the campaign."""
        faults: list[tuple[Callable[[str], None], str]] = [(self.evict, site) for site in "bbbbcc"]
        faults += [(fault, site) for fault in (self.stall_home, self.kill_daemons) for site in self.heads]
        faults += [(fault, site) for fault in (self.maintain_login_node, self.purge_scratch) for site in "bd"]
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
        self.stalls.append(Period(site, began, time.time()))

    def kill_daemons(self, site: str) -> None:
        """Kills the daemons, as a login node does at night. Cron starts them again."""
        for command in DAEMONS:
            kill_processes(self.heads[site], command)
        time.sleep(self.random.uniform(5, 30))
        self.heads[site].run_crontab()

    def maintain_login_node(self, site: str) -> None:
        """Takes a login node off the network and reboots it, without notice to Muster. Batch jobs continue."""
        host, began = self.heads[site], time.time()
        seconds = max(self.random.uniform(0.04, 0.08) * self.seconds, MAINTENANCE_SECONDS_MIN)
        self.world.nft(host.name, "table inet off { chain out { type filter hook output priority 0; oif wan drop; }; }")
        # The workers of site d run on its login node, so all processes end there.
        for command in (*DAEMONS, "sshd") if site == "b" else ("",):
            kill_processes(host, command)
        time.sleep(seconds)
        assert self.has_problem(site, *LINK_PROBLEMS), f"the status does not show that site {site} is down"
        host.boot()
        self.maintenances.append(Period(site, began, time.time()))
        until(f"site {site} is back", lambda: not self.has_problem(site, *LINK_PROBLEMS))

    def purge_scratch(self, site: str) -> None:
        """Deletes the foreman's store and the workers' caches. Sandboxes stay, because a purge spares new files."""
        began, scratch = time.time(), self.scratch(site)
        stores, caches = list(scratch.glob("*/stores/*")), [slots.with_name("files") for slots in scratch.rglob("slots")]
        found = subprocess.run(["find", *stores, "-type", "f", "-size", "+0"], capture_output=True, text=True, check=False)
        assert stores and found.stdout, f"the foreman of site {site} has no files in {scratch}"
        for directory in stores + caches:
            shutil.rmtree(directory, ignore_errors=True)
        say(f"purged the foreman's store and {len(caches)} caches")
        self.purges.append(Period(site, began, time.time()))

    def suspend_host(self, site: str) -> None:
        """Submits the night's pipeline, waits for the reserves as the manual advises, and lets the master's host sleep."""
        self.submit_night()
        time.sleep(10)

        def are_reserves_ready() -> bool:
            held = [reserve for reserve in self.status_list("reserves") if reserve["state"] == "held"]
            return bool(held) and all(reserve["ready_tasks"] == reserve["tasks"] for reserve in held)

        until("the reserves have their inputs", are_reserves_ready)
        began = time.time()
        kill_processes(self.heads[site], sent=signal.SIGSTOP)
        time.sleep(max(self.random.uniform(0.08, 0.12) * self.seconds, ABSENCE_SECONDS_MIN))
        self.absence = Period(site, began, time.time())
        kill_processes(self.heads[site], sent=signal.SIGCONT)

    def update_tasks(self, project: str) -> None:
        tasks, memory = " ".join(self.studies["carol"].tasks), self.random.choice([300, 950])
        assert int(self.carol.must(f"muster update --on {project} {tasks} --memory {memory}M")) > 0

    def check_outputs(self, study: Study) -> None:
        """Downloads a study's results, and compares all files with a sequential run."""
        person, directory = study.person, study.directory
        copy = self.shared / f"sequential-{person.name}-{directory}"
        person.must(f"cp -r {directory} {copy}")
        person.must(f"cd {directory}; muster wait --on lab {' '.join(study.tasks)}", seconds=self.seconds)
        person.must(f"cd {copy}; {study.sequential}; diff -r . ~/{directory}", seconds=600)
        say(f"all outputs of {person.name} in {directory} are right")

    def check_absence(self) -> None:
        """Checks that the sites started tasks from their reserves, and ran whole chains, while the master slept."""
        since = self.absence.began + DETECTION_SECONDS + STEP_SECONDS
        steps = {(step.task, step.number) for step in self.steps() if since < step.end < self.absence.ended}
        started = [task for task in self.first_tasks if (task, 1) in steps]
        chains = zip(*map(task_numbers, self.studies["night"].tasks[:3]))
        whole = [chain for chain in chains if all((task, number) in steps for task in chain for number in (1, CHAIN_STEPS))]
        say(f"without the master, {len(started)} tasks without predecessors started, and {len(whole)} whole chains ran")
        # Without a reserve, a site holds at most one waiting task of this length for each core.
        assert len(started) > CORES and whole

    def check_recoveries(self) -> None:
        """Checks that each maintenance and purge hit a working site, and that the site started new tasks afterwards."""
        for fault in self.maintenances + self.purges:
            steps = [step for step in self.steps() if step.site == fault.site]
            assert any(step.end < fault.began for step in steps), f"no work before {fault}"
            assert any(step.number == 1 and step.end > fault.ended + STEP_SECONDS for step in steps), f"no new task after {fault}"

    def check_nodes(self) -> None:
        """Checks that each two-node task ran half of its ranks on each of two nodes."""
        jobs: dict[tuple[str, str], collections.Counter[str]] = collections.defaultdict(collections.Counter)
        for task, job, node in map(str.split, self.node_log.read_text().splitlines()):
            jobs[task, job][node] += 1
        spread = {task for (task, _), nodes in jobs.items() if len(nodes) == 2 and min(nodes.values()) >= RANKS // 2}
        assert spread == set(task_numbers(self.studies["night"].tasks[-1])), jobs

    def check_budgets(self, paid: list[CoreTime]) -> None:
        """Checks that both budgets are spent, and compares the paid budget with the jobs that HTCondor has listed."""
        assert self.has_problem("c", "budget_spent") and self.has_problem("d", "budget_spent")
        total = sum(part.seconds for part in paid if part.site == "c")
        say(f"site c charged {total:.0f} core-seconds in {len(self.jobs['c'])} jobs, with a budget of {self.paid_budget_seconds:.0f}")
        # Running simulations may finish, and the ledger may be wrong by about twelve seconds for each job.
        error = 4 * 12 * len(self.jobs["c"])
        assert -error <= total - self.paid_budget_seconds <= 8 * SIMULATION_STEPS * STEP_SECONDS + error

    def check_efficiency(self, paid: list[CoreTime]) -> None:
        """Compares the time of the steps that ran in batch jobs with the time of these jobs."""
        steps = [((step.task, step.number), CoreTime(step.site, step.end, STEP_SECONDS)) for step in self.steps()]
        assert {step.site for _, step in steps} == set("bcd")
        computed = [step for _, step in steps if step.site != "d"]
        useful = [step for step in dict(steps).values() if step.site != "d"]

        def outside_stalls(times: list[CoreTime]) -> float:
            stalls = self.stalls + self.maintenances
            return sum(seconds for site, end, seconds in times if not any(at in (site, "lab") and a <= end <= b for at, a, b in stalls))

        total = sum(part.seconds for part in paid)
        repeated = outside_stalls(computed) - outside_stalls(useful)
        share = outside_stalls(useful) / (outside_stalls(paid) - repeated)
        say(f"of {total / 3600:.1f} paid core-hours, {len(useful) * STEP_SECONDS / total:.2f} were useful")
        say(f"without stalls, maintenance and {repeated:.0f} s of repeated work, {share:.2f} were useful")
        assert 0.8 <= share <= 1

    def run_campaign(self) -> None:
        self.start_sites()
        with ThreadPoolExecutor() as threads:
            paid = threads.submit(self.meter_jobs)
            try:
                for person in (self.lab, self.carol):
                    self.submit(person)
                self.inject_faults()
                for study in self.studies.values():
                    self.check_outputs(study)
                until("the pools end their jobs", lambda: not self.running_jobs("b") and not self.running_jobs("c"))
            finally:
                self.is_over.set()
                print(self.carol.run("muster status --on lab").stdout)
        self.check_absence()
        self.check_recoveries()
        self.check_nodes()
        self.check_budgets(paid.result())
        self.check_efficiency(paid.result())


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
