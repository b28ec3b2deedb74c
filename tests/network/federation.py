"""Grows a federation with the book's commands while task chains run, and then makes its hosts fail.

Usage: federation.py MUSTER [--long]

    home  the first master and replica
    far   200 ms away; a replica and the standby
    tcp   its firewall drops UDP; a replica
    nat   behind NAT
    six   has only IPv6
    desk  an owner, who has joined before there was a catalog

Each campus has a head node with two interfaces, and a node. The short form only cuts the power of `home`. Needs root.
"""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

from hosts import Host, World

NETWORKS = {"home": 1, "far": 2, "tcp": 3, "nat": 4, "six": 5, "desk": 6}
CAMPUSES = ("home", "far", "tcp", "nat", "six")
CHAINS, STEPS = 5, 3
BEGAN = time.monotonic()


def say(text: str) -> None:
    """Prints what happens, with the time."""
    print(f"{time.monotonic() - BEGAN:5.0f} s  {text}", flush=True)


def build(world: World) -> None:
    """Makes the hosts and their networks."""
    world.add_namespace("net", forwards=True)
    for name in NETWORKS:
        world.add_host(name)
    world.connect("home", 1)
    world.add_far_router("far-router", 2, delay_ms=100)
    world.connect("far", 2, router="far-router")
    world.connect("tcp", 3)
    drop = "chain {0} {{ type filter hook {0} priority 0; {1} wan meta l4proto udp drop; }};"
    world.nft("tcp", f"table inet closed {{ {drop.format('input', 'iifname')} {drop.format('output', 'oifname')} }}")
    world.add_namespace("nat-router", forwards=True)
    world.connect("nat-router", 7, versions=(4,))
    world.connect("nat", 4, router="nat-router", versions=(4,))
    world.nft("nat-router", "table ip nat { chain out { type nat hook postrouting priority 100; oifname wan masquerade; }; }")
    world.connect("six", 5, versions=(6,))
    world.connect("desk", 6)
    for name in CAMPUSES:
        world.add_node(name)


class Chains(threading.Thread):
    """Runs one workflow after another, and compares each result."""

    def __init__(self, desk: Host) -> None:
        super().__init__(daemon=True)
        self.desk = desk
        self.right = 0
        self.fault: str | None = None
        self.is_wanted = True

    def run(self) -> None:
        while self.is_wanted and self.fault is None:
            try:
                self.run_one()
            except Exception as error:
                self.fault = str(error)

    def run_one(self) -> None:
        """Runs a workflow in which each step appends its name to the output of the step before."""
        name, rules = f"flow{self.right}", ""
        for chain in range(CHAINS):
            for step in range(STEPS):
                before, made = f"c{chain}s{step - 1}" if step else "", f"c{chain}s{step}"
                rules += f"{made}: {before}\n\tsleep 0.5; (cat {before or '/dev/null'}; echo {name} {made}) > {made}\n"
        self.desk.must(f"mkdir {name} && printf %s '{rules}' > {name}/Makeflow")
        ran = self.desk.run(f"cd {name} && muster makeflow --on lab", seconds=400)
        assert ran.returncode == 0, f"{name}: exit code {ran.returncode}\n{ran.stdout}{ran.stderr}"
        for chain in range(CHAINS):
            found = (self.desk.home / name / f"c{chain}s{STEPS - 1}").read_text()
            assert found == "".join(f"{name} c{chain}s{step}\n" for step in range(STEPS)), f"{name} has {found!r}"
        self.right += 1


class Federation:
    """The story."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.hosts = world.hosts
        self.chains = Chains(world.hosts["desk"])
        self.last_check = ""

    def until(self, what: str, is_so: Callable[[], bool], seconds: float = 180) -> None:
        """Waits until something is so."""
        end = time.monotonic() + seconds
        while not is_so():
            assert self.chains.fault is None, self.chains.fault
            assert time.monotonic() < end, f"not within {seconds} s: {what}\n{self.last_check}"
            time.sleep(1)
        say(what)

    def check(self) -> tuple[list[str], list[str]]:
        """Returns the right steps of `net check --all`, and the others."""
        ran = self.hosts["desk"].run("muster net check --all --json")
        self.last_check = ran.stdout.replace("},", "},\n") + ran.stderr
        steps = json.loads(ran.stdout)["steps"] if ran.stdout else []
        right, others = ([f"{step['step']}: {step['text']}" for step in steps if step["ok"] == wanted] for wanted in (True, False))
        return right, others

    def is_whole(self) -> bool:
        """Whether all daemons are there, and nothing else is noted than the campus with TCP."""
        right, others = self.check()
        kinds = [line.partition(":")[0] for line in right]
        counts = [kinds.count(kind) for kind in ("replica", "master", "standby")]
        return (
            counts == [3, 1, 1]
            and sum("with 1 worker" in line for line in right) == len(CAMPUSES)
            and all("TCP" in line for line in others)
        )

    def work_goes_on(self) -> None:
        """Waits until a workflow has run that began just now."""
        wanted = self.chains.right + 2
        self.until("chains run", lambda: self.chains.right >= wanted, seconds=300)

    def start_worker(self, campus: str) -> None:
        """Starts the worker of a campus."""
        self.hosts[f"{campus}-node"].start(f"muster worker 192.168.0.1:9124 --site {campus} --cores 1")

    def grow(self) -> None:
        """Gives the commands of the book."""
        home = self.hosts["home"]
        home.must("muster service install master --project lab")
        home.must("muster service install foreman --site home --parent localhost:9123")
        self.start_worker("home")
        for name, options in (("desk", "--role owner --name desk"), ("six", "--role foreman --site six")):
            self.hosts[name].must(f"echo {home.must(f'muster key invite {options}').strip()} | muster join")
        self.hosts["six"].must("muster service install foreman --site six")
        self.start_worker("six")
        self.chains.start()
        for name, options in (("nat", ""), ("far", "--replica --standby"), ("tcp", "--replica")):
            home.must(f"muster site add {name} --ssh {name} --pool none {options}", seconds=300)
            self.start_worker(name)
            say(f"{name} is added")
        self.until("the federation is whole", self.is_whole)
        before = self.hosts["far"].must("muster service list")
        home.must("muster site add far --ssh far --pool none --replica --standby", seconds=300)
        assert self.hosts["far"].must("muster service list") == before, "a repeated command has changed the services"
        assert home.must("muster key list").count("far-standby ") == 1, "a repeated command has made another key"
        assert json.loads(home.must("muster key list --json"))["invitations"] == [], "unused tokens stay valid"
        self.work_goes_on()

    def cut_power(self, name: str) -> None:
        """Lets a head node be off for a while."""
        say(f"{name} loses power")
        self.hosts[name].cut_power()
        self.until(
            f"the check names {name}", lambda: any(line.startswith("site: ") and f"site {name} is lost" in line for line in self.check()[1])
        )
        if name in ("home", "far", "tcp"):
            assert any(line.startswith(f"replica: {name}/") for line in self.check()[1]), self.last_check
        self.work_goes_on()
        self.hosts[name].boot()
        self.until("the federation is whole", self.is_whole)

    def move(self, name: str) -> None:
        """Gives a head node other addresses."""
        say(f"{name} changes its address")
        self.world.move(name, NETWORKS[name])
        self.work_goes_on()
        self.until("the federation is whole", self.is_whole)


def main() -> None:
    """Tells the story, and prints the ends of the logs if it fails."""
    with tempfile.TemporaryDirectory(prefix="federation-", dir="/tmp") as name:
        directory = Path(name)
        directory.chmod(0o755)
        world = World(directory)
        try:
            shutil.copy(sys.argv[1], world.programs / "muster")
            build(world)
            federation = Federation(world)
            federation.grow()
            for campus in CAMPUSES if "--long" in sys.argv else ("home",):
                federation.cut_power(campus)
            for campus in CAMPUSES if "--long" in sys.argv else ():
                federation.move(campus)
            federation.chains.is_wanted = False
            federation.chains.join()
            assert federation.chains.fault is None, federation.chains.fault
            say(f"{federation.chains.right} workflows are right")
        except BaseException:
            for log in sorted([*directory.glob("*/started.log"), *directory.glob("*/.local/state/muster/services/*/log")]):
                print(f"{log.relative_to(directory)}:", *log.read_text().splitlines()[-12:], sep="\n  ")
            raise
        finally:
            world.remove()


if __name__ == "__main__":
    main()
