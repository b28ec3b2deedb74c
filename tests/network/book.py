"""Builds a federation with the commands of docs/clusters, and then disturbs it in a seeded order.

Usage: unshare --mount book.py MUSTER SEED

    lab  the first campus
    b    a Slurm that requires --account; a replica and the standby
    c    a replica; it has a second login node, c2
    d    its firewall admits only incoming ssh
    e    the same, and it shares its home directory with d
    carol  a colleague who reaches only the ssh port of lab

Tasks run during each step. Afterwards their outputs are compared, and a new task has to run at each remaining site, with the
environment of that site's login shell. Needs root.
"""

from __future__ import annotations

import json
import random
import re
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from federation import say
from hosts import World
from ssh_hosts import add_accounts, allow_login, kill_processes, start_slurm, start_sshd

PAGES = [Path(__file__).parents[2] / f"docs/clusters/{name}.md" for name in ("sites", "people", "outages")]
ADD_WITH_STANDBY = "site add b --ssh me@login.b.example.org --replica"
NETWORKS = {"lab": 1, "b": 2, "c": 3, "d": 4, "c2": 5, "e": 6, "carol": 7}
ONLY_SSH = """table inet closed {
    chain input { type filter hook input priority 0; iifname wan tcp dport 22 accept; iifname wan drop; }
    chain output { type filter hook output priority 0; oifname wan tcp sport 22 accept; oifname wan drop; }
}"""
ONLY_OUTGOING_SSH = (
    "table inet closed { chain output { type filter hook output priority 0; oifname wan tcp dport 22 accept; oifname wan drop; }; }"
)


def book(start: str) -> str:
    """Returns the pages' first command that begins like this. The ssh configuration has the user names."""
    lines = (line for page in PAGES for line in page.read_text().splitlines())
    return next(line for line in lines if line.startswith(f"muster {start}")).replace("me@", "")


def until(what: str, is_so: Callable[[], bool], seconds: float = 120) -> None:
    """Waits until something is so."""
    end = time.monotonic() + seconds
    while not is_so():
        assert time.monotonic() < end, f"not within {seconds} s: {what}"
        time.sleep(1)


class Story:
    """The hosts, and what should be true of them."""

    def __init__(self, world: World, seed: int) -> None:
        self.world, self.hosts, self.random = world, world.hosts, random.Random(seed)
        self.sites = ["lab", "b", "c", "d"]
        self.batches = 0
        self.has_colleague = False
        world.add_namespace("net", forwards=True)
        for name, number in NETWORKS.items():
            world.add_host(name, shares_home_with={"c2": "c", "e": "d"}.get(name))
            world.connect(name, number, versions=(4,))
        self.lab = self.hosts["lab"]
        for name, rules in (("d", ONLY_SSH), ("e", ONLY_SSH), ("carol", ONLY_OUTGOING_SSH)):
            world.nft(name, rules)
        add_accounts(world)
        self.sshd_logs = {name: start_sshd(world, self.hosts[name]) for name in NETWORKS if name != "carol"}
        for name in self.sshd_logs:
            allow_login(self.lab, self.hosts[name], f"login.{name}.example.org", f"10.200.{NETWORKS[name]}.2")
        allow_login(self.hosts["c2"], self.hosts["c"], "c", "10.200.3.2")
        allow_login(self.hosts["carol"], self.lab, "lab.example.org", "10.200.1.2")
        for name in self.sites:
            self.hosts[name].must("echo 'umask 027; ulimit -Ss 4000; export CLASSPATH=$(hostname)' > .profile")
        start_slurm(world, self.hosts["b"], "bio")

    def type(self, line: str) -> str:
        """Runs a command of the operator, which has to succeed."""
        return self.lab.must(f". ./.profile; {line}", seconds=300)

    def refused(self, line: str, reason: str) -> None:
        """Runs a command that has to fail for this reason."""
        ran = self.lab.run(line)
        assert ran.returncode != 0 and reason in ran.stdout + ran.stderr, f"{line}: {ran.stdout}{ran.stderr}"

    def status(self, project: str = "lab") -> str:
        """Returns what `muster status` prints."""
        return self.lab.run(f"muster status --on {project}").stdout

    def only_at(self, site: str) -> str:
        """Returns the options that keep a task from all other sites."""
        return " ".join(f"--exclude {other}" for other in self.sites if other != site)

    def check_sites(self, project: str = "lab", without: str = "") -> None:
        """Runs a task at each site."""
        sites = [site for site in self.sites if site != without]
        # A search path keeps the value that it has at the site.
        task = "'echo $CLASSPATH $(umask) $(ulimit -s)'"
        self.type("".join(f"muster run --on {project} {self.only_at(site)} {task} > at-{site} & " for site in sites) + "wait")
        for site in sites:
            found = (self.lab.home / f"at-{site}").read_text()
            assert found == f"{site} 0027 4000\n", f"{site}: {found!r}"
        if self.has_colleague:
            assert self.hosts["carol"].must(f"muster run --on {project} echo carol") == "carol\n"

    @contextmanager
    def tasks_running(self) -> Iterator[None]:
        """Submits tasks before a step, and compares their outputs after it."""
        self.batches += 1
        names = [f"out{self.batches}-{number}" for number in range(16)]
        self.type(f"muster submit --on lab --output {{}} 'sleep 3; echo {{}} > {{}}' ::: {' '.join(names)}")
        yield
        self.type("muster wait --on lab")
        assert [(self.lab.home / name).read_text().strip() for name in names] == names

    def check_health(self) -> None:
        """Waits until `net check --all` finds no fault, and the standby is in sync."""
        until("net check", lambda: self.lab.run("muster net check --all").returncode == 0)
        until("the standby", lambda: "b" not in self.sites or "in sync" in self.status())

    def build(self) -> None:
        """Gives the commands of the book, and some that have to be refused."""
        self.type(book("up lab"))
        self.refused(book(ADD_WITH_STANDBY).partition(" -- ")[0], "account")
        self.type(book(ADD_WITH_STANDBY))
        self.type(book("site add c"))
        self.refused(book("site add d").replace(" --tunnel", ""), "--tunnel")
        self.refused(book("site add d") + " --standby", "cannot reach")
        self.type(book("site add d"))
        before = self.hosts["b"].must("muster service list")
        assert "50 workers, with --account bio" in self.type(book("site add b --max"))
        assert self.hosts["b"].must("muster service list") == before, "a repeat has restarted a service"
        assert "50 workers, with --account bio" in self.hosts["b"].must("muster down b; . ./.profile; muster up b")
        self.hosts["c"].must("muster down c")
        assert "pool     local" in self.type("muster site add c")
        self.type("muster site add c --pool none")
        self.hosts["c"].must("muster pool show local")
        kill_processes(self.hosts["c"], "muster foreman")
        assert "(started)" in self.type("muster site add c --ssh login.c2.example.org")

    def down_and_up(self) -> None:
        """Stops the project for longer than a take-over takes, and types the command that was printed."""
        printed = self.type("muster down lab")
        time.sleep(9)
        assert not (self.hosts["b"].home / ".local/state/muster/projects/lab").exists(), "the standby has taken over"
        self.type(re.findall("`(.*)`", printed)[0])

    def reboot(self) -> None:
        """Kills all processes of a campus' user. Either cron or the operator starts them again."""
        name = self.random.choice(self.sites)
        kill_processes(self.hosts[name])
        if self.random.random() < 0.5:
            self.type(book("up lab") if name == "lab" else f"muster site add {name}")
        self.hosts[name].run_crontab()

    def take_over(self) -> None:
        """Kills the first campus' master, and repeats `up` when the standby works."""
        kill_processes(self.lab, "muster master --project lab")
        if "b" in self.sites:
            until("the take-over", lambda: bool(self.status()))
        self.type(book("up lab"))

    def lose_tunnel(self) -> None:
        """Cuts the tunnel twice: first it can log in again, and then it needs the user."""
        if "d" not in self.sites:
            return
        closed, log = self.hosts["d"], self.sshd_logs["d"]
        kill_processes(closed, "sshd")
        self.check_sites()
        closed.must("mv .ssh/authorized_keys .ssh/expired")
        kill_processes(closed, "sshd")
        until("status asks for a login", lambda: "log in again" in self.status())
        attempts = log.read_text().count("Connection from")
        self.type("muster service restart muster-tunnel-d; sleep 7")
        assert log.read_text().count("Connection from") == attempts and "Failed password" not in log.read_text()
        closed.must("mv .ssh/expired .ssh/authorized_keys")
        self.type("muster site add d")

    def block_standby(self) -> None:
        """Closes the standby's port. It must not take over then."""
        if "b" not in self.sites:
            return
        if not (self.lab.home / ".local/state/muster/projects/lab").exists():
            self.type("muster master hand-over --on lab")
        self.world.nft(
            "b", "table inet wall { chain input { type filter hook input priority 0; meta l4proto { tcp, udp } th dport 9123 drop; }; }"
        )
        until("the standby is held back", lambda: "unreachable" in (text := self.status()) and "in sync" not in text)
        self.refused("muster net check --all", "will not take over")
        kill_processes(self.lab, "muster master --project lab")
        time.sleep(9)
        assert "standby now" not in self.type(book("up lab"))
        self.world.nft("b", "delete table inet wall")

    def second_project(self) -> None:
        """Starts another project. The campus with an account admits it only when asked."""
        self.type(book("up genome"))
        self.check_sites("genome", without="b")
        if "b" in self.sites:
            until("status names b", lambda: "exclude this project: b;" in self.status("genome"))
            self.hosts["b"].must("sed -i 's/lab/lab|genome/' .local/state/muster/foremen/b/site.toml")
            self.check_sites("genome")

    def remove_site(self) -> None:
        """Removes a site that has the only copy of an output."""
        site = self.random.choice(self.sites[1:])
        line = f"muster submit --on lab --wait --json {self.only_at(site)} --output-at-site kept 'echo $CLASSPATH > kept'"
        task = json.loads(self.type(line).splitlines()[-1])["task"]
        if site in ("b", "c"):
            other = self.hosts["c" if site == "b" else "b"]
            kill_processes(other, "muster catalog")
            self.refused(f"muster site remove {site}", "quorum")
            other.run_crontab()
            self.check_health()
        self.type(book("site remove b")[:-1] + site)
        self.sites.remove(site)
        assert self.type(f"muster submit --on lab --wait --input-from {task}:kept cat kept").splitlines()[-1] == site
        left = set(re.findall(r"muster-[\w-]+", self.hosts[site].must("muster service list; cat crontab")))
        assert left == {f"muster-foreman-{other}" for other in self.sites if self.hosts[other].home == self.hosts[site].home}, left
        assert f"muster-tunnel-{site}" not in self.type("muster service list")

    def new_address(self) -> None:
        """Gives the first host another address, as DHCP does. Its name follows."""
        self.world.move("lab", NETWORKS["lab"])
        self.hosts["carol"].must("sed -i s/10.200.1.2/10.200.1.3/ .ssh/config")
        self.wait_for_take_over()

    def sleep(self) -> None:
        """Suspends the first host for longer than its connections last."""
        kill_processes(self.lab, sent=signal.SIGSTOP)
        time.sleep(20)
        for name in ("d", "e"):
            kill_processes(self.hosts[name], "sshd")
        kill_processes(self.lab, sent=signal.SIGCONT)
        self.wait_for_take_over()

    def wait_for_take_over(self) -> None:
        """Lets cron restart the first master, which exits if the standby has replaced it."""
        time.sleep(20)
        self.lab.run_crontab()

    def nightly_kill(self) -> None:
        """Kills all processes at the tunnelled sites. Neither cron nor the operator starts them."""
        for name in ("d", "e"):
            kill_processes(self.hosts[name])

    def share_home(self) -> None:
        """Adds a second site in the home directory of d."""
        self.type(book("site add d").replace(" d ", " e ").replace(".d.", ".e."))
        self.sites.append("e")
        for name in ("d", "e"):
            kill_processes(self.hosts[name], "sshd")
            kill_processes(self.hosts[name], " worker ")

    def invite_colleague(self) -> None:
        """Lets a colleague join through ssh. She runs a task after each later step."""
        token = self.type("muster key invite --role submitter --name carol").strip()
        self.hosts["carol"].must(f"echo {token} | {book('join --ssh')}")
        self.has_colleague = True

    def disturb(self) -> None:
        """Takes each step once."""
        steps = [self.down_and_up, self.reboot, self.take_over, self.lose_tunnel, self.block_standby, self.second_project, self.remove_site]
        steps += [self.new_address, self.sleep, self.nightly_kill, self.share_home, self.invite_colleague]
        self.random.shuffle(steps)
        for step in steps:
            say(step.__name__)
            with self.tasks_running():
                step()
            self.check_sites()
            self.check_health()


def main() -> None:
    """Tells the story, and prints the ends of the logs if it fails."""
    with tempfile.TemporaryDirectory(prefix="book-", dir="/tmp") as name:
        directory = Path(name)
        directory.chmod(0o755)
        world = World(directory)
        try:
            shutil.copy(sys.argv[1], world.programs / "muster")
            story = Story(world, int(sys.argv[2]))
            story.build()
            story.check_sites()
            story.check_health()
            story.disturb()
            say("all results are right")
        except BaseException:
            for log in sorted(directory.glob("*/.local/state/muster/services/*/log")):
                print(f"{log.relative_to(directory)}:", *log.read_text().splitlines()[-6:], sep="\n  ")
            print(world.hosts["lab"].run("muster status --on lab; muster net check --all").stdout)
            raise
        finally:
            world.remove()


if __name__ == "__main__":
    main()
