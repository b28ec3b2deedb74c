"""Runs Folding@Work on real Slurm and HTCondor with injected faults: ``cargo xtask soak folding``.

Root starts the batch systems in a separate network namespace. Muster runs as ordinary users, with a
home directory per host. One campaign uses checkpoints and is exposed to all faults. A second
campaign has no checkpoints and is exposed only to evictions.
"""

from __future__ import annotations

import json
import os
import pwd
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Callable

import muster
from federation import HERE, ROOT, until

CATALOG = ["127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003"]
MASTERS = {"first": "127.0.0.1:9011", "second": "127.0.0.1:9012"}
#: For each campus: its batch system, its user, the address of its foreman, and the command that evicts a job.
CAMPUSES = {"north": ("slurm", "daemon", "127.0.0.1:9021", "scancel"), "south": ("htcondor", "nobody", "127.0.0.1:9022", "condor_rm")}
OWNER = "bin"
RUNS, CLONES, FRAMES, FRAME_STEPS = 2, 4, 150, 250
#: The generations of the campaign with checkpoints, and of that without.
GENERATIONS = [int(word) for word in os.environ.get("FOLD_GENERATIONS", "9 2").split()]
CUT_S = 120
BEGAN = time.monotonic()


def say(text: str) -> None:
    print(f"[{time.monotonic() - BEGAN:5.0f} s] {text}", flush=True)


class Host:
    """A home of an ordinary user."""

    def __init__(self, place: Path, name: str, user: str, processes: ExitStack) -> None:
        self.home, self.processes = place / name, processes
        self.user = pwd.getpwnam(user)
        self.home.mkdir()
        os.chown(self.home, self.user.pw_uid, self.user.pw_gid)
        kept = {name: os.environ[name] for name in ("SLURM_CONF", "CONDOR_CONFIG")}
        self.env = {**kept, "HOME": str(self.home), "PATH": f"{place / 'bin'}:{os.environ['PATH']}", "MUSTER_CATALOG": ",".join(CATALOG)}

    def options(self) -> dict[str, Any]:
        return {"cwd": self.home, "env": self.env, "user": self.user.pw_uid, "group": self.user.pw_gid, "extra_groups": [], "text": True}

    def run(self, line: str, check: bool = True, given: str = "") -> str:
        done = subprocess.run(line.split(), input=given, capture_output=True, timeout=300, **self.options())
        assert not check or done.returncode == 0, f"{line}: {done.stdout} {done.stderr}"
        return done.stdout

    def ask(self, line: str) -> dict[str, Any]:
        """Returns the JSON of a command; nothing while the master is away."""
        return dict(json.loads(self.run(f"muster {line} --project fold --json", check=False) or "{}"))

    def start(self, name: str, line: str) -> subprocess.Popen[str]:
        with open(self.home / f"{name}.log", "a") as log:
            process = subprocess.Popen(line.split(), stdout=log, stderr=log, **self.options())
        self.processes.callback(stop, process)
        return process


def stop(process: subprocess.Popen[str]) -> None:
    process.kill()
    process.wait()


class Federation:
    """Three replicas, a master with its standby, and two invited campuses."""

    def __init__(self, place: Path, processes: ExitStack) -> None:
        self.place, self.processes = place, processes
        self.owner = Host(place, "owner", OWNER, processes)
        self.owner.start("catalog", f"muster catalog start --new --listen {CATALOG[0]}")
        until("the catalog answers", lambda: self.owner.run("muster catalog status", check=False))
        for number, address in enumerate(CATALOG[1:], 2):
            self.invite(f"replica{number}", OWNER, f"catalog --name replica{number}").start(
                "catalog", f"muster catalog start --listen {address}"
            )
            until("the replica votes", lambda: self.owner.run("muster catalog status", check=False).count(" voter ") == number - 1)
        self.master_hosts = {name: self.invite(name, OWNER, f"master --name {name}") for name in MASTERS}
        self.primary = self.start_master("first", "")
        until("the master answers", lambda: self.owner.ask("status"))
        self.owner.run("muster master allow-standby second --project fold")
        self.start_master("second", "--standby")
        self.await_standby()
        self.campuses = {site: self.invite(site, user, f"foreman --site {site}") for site, (_, user, *_) in CAMPUSES.items()}
        self.foremen = {site: self.start_foreman(site) for site in CAMPUSES}
        until("both sites are linked", lambda: len(self.owner.ask("status").get("sites", [])) == 2)
        for site, (system, _, address, _) in CAMPUSES.items():
            self.campuses[site].run(
                f"muster pool add {system} --max-workers 2 --cores 1 --memory 1G --time-limit 1h --address {address} --trust owner --trust first"
            )

    def invite(self, name: str, user: str, role: str) -> Host:
        host = Host(self.place, name, user, self.processes)
        host.run("muster join", given=self.owner.run(f"muster key invite --role {role}"))
        return host

    def start_master(self, name: str, option: str) -> subprocess.Popen[str]:
        return self.master_hosts[name].start("master", f"muster master --project fold --listen {MASTERS[name]} {option}")

    def start_foreman(self, site: str) -> subprocess.Popen[str]:
        return self.campuses[site].start("foreman", f"muster foreman --site {site} --listen {CAMPUSES[site][2]}")

    def await_standby(self) -> None:
        until("the standby is in sync", lambda: (self.owner.ask("status").get("standby") or {}).get("state") == "in_sync")

    def kill_foreman(self) -> None:
        stop(self.foremen["north"])
        time.sleep(10)
        self.foremen["north"] = self.start_foreman("north")

    def cut_link(self) -> None:
        """Drops all that the second campus sends to the masters and to the catalog."""
        ports = ", ".join(address.split(":")[1] for address in [*CATALOG, *MASTERS.values()])
        rule = f"meta skuid {self.campuses['south'].user.pw_uid} meta l4proto {{ tcp, udp }} th dport {{ {ports} }} drop"
        table = f"table inet cut {{\nchain out {{\ntype filter hook output priority 0\n{rule}\n}}\n}}\n"
        subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)
        end = time.monotonic() + CUT_S
        until("the master has lost the site", lambda: len(self.owner.ask("status").get("links", [])) == 1, 60)
        time.sleep(end - time.monotonic())
        subprocess.run(["nft", "delete", "table", "inet", "cut"], check=True)

    def lose_disk(self) -> None:
        self.await_standby()
        stop(self.primary)
        shutil.rmtree(self.master_hosts["first"].home / ".local/state/muster/masters/fold")
        until("the standby has taken over", lambda: self.owner.ask("status"))
        self.start_master("first", "--standby")


class Campaign:
    """A driver, and the files by which its work is judged."""

    def __init__(self, federation: Federation, name: str, generations: int, option: str) -> None:
        self.federation, self.name, self.total = federation, name, RUNS * CLONES * generations
        self.place, self.evictions = federation.place, 0
        self.ledger = self.place / f"{name}.ledger"
        self.ledger.touch()
        self.ledger.chmod(0o666)
        size = f"--runs {RUNS} --clones {CLONES} --generations {generations} --frames {FRAMES} --frame-steps {FRAME_STEPS}"
        self.python = f"{self.place}/driver/bin/python -B {self.place}/example"
        self.line = f"{self.python}/fold.py {name} --on fold --software {self.place}/env.tar.gz {size} --ledger {self.ledger} {option}"
        self.submitted_before = federation.owner.ask("status")["tasks"]["submitted"]
        self.driver = federation.owner.start(name, self.line)

    def finished(self) -> int:
        return len(list((self.federation.owner.home / self.name).glob("run*/clone*/gen*.npz")))

    def kill_driver(self) -> None:
        stop(self.driver)
        time.sleep(20)
        self.driver = self.federation.owner.start(self.name, self.line)

    def evict(self, done: threading.Event) -> None:
        """Evicts the jobs of running attempts, at random times of their runs, as often as generations end."""
        rng, evicted = random.Random(1), set()
        while not done.wait(1):
            after_s = rng.uniform(3, 15)
            workers = self.federation.owner.ask("workers").get("workers", [])
            busy = [
                row for row in workers if row["worker"] not in evicted and any((task["seconds"] or 0) > after_s for task in row["tasks"])
            ]
            if busy and self.evictions <= self.finished() + 1:
                worker = rng.choice(busy)
                evicted.add(worker["worker"])
                self.federation.campuses[worker["site"]].run(f"{CAMPUSES[worker['site']][3]} {worker['batch_job']}", check=False)
                self.evictions += 1

    def run(self, faults: list[tuple[float, Callable[[], None]]]) -> float:
        """Makes each fault at its share of the generations, checks the results, and returns the share of kept time."""
        done = threading.Event()
        evictor = threading.Thread(target=self.evict, args=(done,))
        evictor.start()
        try:
            for share, fault in faults:
                until("the campaign advances", lambda: self.finished() >= share * self.total or self.driver.poll() is not None, 900)
                assert self.driver.poll() is None, f"the driver has ended before {fault.__name__}"
                say(f"{fault.__name__} after {self.finished()} of {self.total} generations")
                fault()
            code = self.driver.wait(1_500)
        finally:
            done.set()
            evictor.join()
            print(*(self.federation.owner.home / f"{self.name}.log").read_text().splitlines()[-10:], sep="\n")
        assert code == 0, f"the driver has ended with {code}"
        return self.judge()

    def judge(self) -> float:
        owner = self.federation.owner
        checked = owner.run(f"{self.python}/check.py {self.name}")
        assert checked.startswith(f"{self.total * FRAMES} frames, 0 fault(s)") and "not judged" not in checked, checked
        assert owner.ask("status")["tasks"]["submitted"] - self.submitted_before == self.total, "a generation was submitted twice"
        lines = [line.split() for line in self.ledger.read_text().splitlines()]
        attempts = len({attempt for attempt, _, _ in lines})
        kept = self.total * FRAMES * FRAME_STEPS / sum(int(steps) for _, steps, _ in lines)
        interrupted = 1 - self.total / attempts
        say(f"{self.name}: {self.evictions} evictions; {interrupted:.0%} of {attempts} attempts interrupted; {kept:.1%} of the steps kept")
        assert kept <= 1, "the ledger lacks attempts"
        assert 0.35 <= interrupted <= 0.65
        return kept


def install(place: Path) -> None:
    """Copies Muster and the example to where all users can read them, and makes the environments of the driver and of the tasks."""
    (place / "bin").mkdir()
    shutil.copy(os.environ["MUSTER_BIN"], place / "bin/muster")
    subprocess.run(["strip", "--strip-debug", place / "bin/muster"], check=True)
    example = shutil.copytree(ROOT / "examples/folding-at-work", place / "example")
    for name, packages in (("driver", ["-r", f"{example}/requirements.txt"]), ("tasks", ["openmm"])):
        subprocess.run(["/usr/bin/python3", "-m", "venv", place / name], check=True)
        subprocess.run([place / name / "bin/pip", "install", "--quiet", *packages], check=True)
    packages_dir = next((place / "driver").glob("lib/python*/site-packages"))
    shutil.copytree(Path(muster.__file__).parent, packages_dir / "muster", ignore=shutil.ignore_patterns("bin"))
    subprocess.run([place / "driver/bin/venv-pack", "--quiet", "-p", place / "tasks", "-o", place / "env.tar.gz"], check=True)
    subprocess.run(["chmod", "-R", "a+rX", place], check=True)


@contextmanager
def batch_systems() -> Iterator[None]:
    """Starts both in their usual directories, where what they have fetched stays."""
    with ExitStack() as stack:
        for system, *_ in CAMPUSES.values():
            stack.callback(subprocess.run, [HERE / f"{system}-down"], check=False)
            users = {**os.environ, "BATCH_USERS": CAMPUSES["north"][1]}
            exports = subprocess.run([HERE / f"{system}-up"], env=users, check=True, stdout=subprocess.PIPE, text=True).stdout
            variables = subprocess.run(["bash", "-c", f"{exports}\nenv -0"], check=True, stdout=subprocess.PIPE, text=True).stdout
            os.environ.update(line.split("=", 1) for line in variables.split("\0") if line)
        yield


def soak(place: Path) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    # With 127.0.0.1 alone, the C library takes the host for one without IPv4, and resolves no name.
    subprocess.run(["ip", "address", "add", "127.0.0.2/8", "dev", "lo"], check=True)
    with batch_systems(), ExitStack() as processes:
        federation = Federation(place, processes)
        say("the federation is ready")
        first = Campaign(federation, "with-checkpoints", GENERATIONS[0], "")
        faults = [(0.1, first.kill_driver), (0.25, federation.kill_foreman), (0.4, federation.cut_link), (0.75, federation.lose_disk)]
        assert first.run(faults) >= 0.9
        Campaign(federation, "without-checkpoints", GENERATIONS[1], "--no-checkpoints").run([])


def main() -> None:
    if sys.argv[1:]:
        return soak(Path(sys.argv[1]))
    assert os.geteuid() == 0, "run it as root: it starts batch systems"
    place = Path(tempfile.mkdtemp(prefix="muster-folding-"))
    say(f"homes and logs are in {place}; they stay after a failure")
    install(place)
    # The first start installs them, which needs the network.
    with batch_systems():
        pass
    subprocess.run(["unshare", "--net", sys.executable, __file__, place], check=True)
    shutil.copy(place / "owner/with-checkpoints/report.html", ROOT / "target/folding-report.html")
    shutil.rmtree(place)
    say("the report is in target/folding-report.html")


if __name__ == "__main__":
    main()
