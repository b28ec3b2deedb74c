"""Upgrades a working federation with the command of docs/clusters/upgrades.md.

Usage: unshare --mount upgrade.py MUSTER STORY

    lab  the first host, with the projects lab and genome
    b    a Slurm, a replica and the standby
    c    a replica
    d    a tunnel
    e    a plain site, which ssh does not reach during the upgrade
    f    a replica without a pool, which is down during the upgrade

A story is a method of `Federation`. The executable in MUSTER_TEST_OLD_BIN builds the federation. The default is a copy of MUSTER
with one more byte. Needs root.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from book import ONLY_SSH, until
from federation import say
from hosts import World
from ssh_hosts import add_accounts, allow_login, kill_processes, start_slurm, start_sshd

NAMES = ("lab", "b", "c", "d", "e", "f")
# The sites with pools, and the project whose tasks each site runs.
PROJECTS = {"lab": "lab", "b": "lab", "c": "lab", "d": "lab", "e": "lab", "genome": "genome"}
NO_SSH = "table inet wall { chain input { type filter hook input priority 0; tcp dport 22 reject with tcp reset; }; }"
# It notes its starts, and works until the test opens the gate. Its output shows whether it has continued from a checkpoint.
TASK = """#!/bin/sh
trap 'echo continued > state.chk; exit' TERM
touch {board}/$1.$$
until [ -e {board}/gate ]; do sleep 0.2; done
echo $1 $(cat state.chk 2> /dev/null) > $1.out
"""


class Federation:
    """The hosts, with the old executable and two running tasks at each site."""

    def __init__(self, world: World, new: Path) -> None:
        self.world, self.hosts, self.new = world, world.hosts, new
        world.add_namespace("net", forwards=True)
        for number, name in enumerate(NAMES, 1):
            world.add_host(name)
            world.connect(name, number, versions=(4,))
        self.lab = self.hosts["lab"]
        world.nft("d", ONLY_SSH)
        add_accounts(world)
        for number, name in enumerate(NAMES[1:], 2):
            start_sshd(world, self.hosts[name])
            allow_login(self.lab, self.hosts[name], name, f"10.200.{number}.2")
        start_slurm(world, self.hosts["b"], "bio")
        self.board = world.directory / "board"
        self.board.mkdir()
        self.board.chmod(0o777)
        (world.programs / "task").write_text(TASK.format(board=self.board))
        (world.programs / "task").chmod(0o755)
        old = os.environ.get("MUSTER_TEST_OLD_BIN")
        self.install(Path(old).read_bytes() if old else new.read_bytes() + b"\n")
        self.build()

    def install(self, executable: bytes) -> None:
        """Replaces the executable on the first host."""
        self.lab.must("mkdir -p .local/bin; rm -f .local/bin/muster")
        path = self.lab.home / ".local/bin/muster"
        path.write_bytes(executable)
        path.chmod(0o755)

    def build(self) -> None:
        """Sets up the sites, and starts the tasks."""
        local = "--pool local --cores 2 --max-workers 1 --feature"
        for line in (
            f"up lab {local} lab",
            f"up genome {local} genome",
            "site add b --project lab --ssh b --replica --standby --feature b -- --account bio",
            f"site add c --project lab --ssh c --replica {local} c",
            f"site add d --project lab --ssh d --tunnel {local} d",
            f"site add e --project lab --ssh e {local} e",
            "site add f --project lab --ssh f --replica --pool none",
        ):
            self.lab.must(f"muster {line}", seconds=300)
        for site, project in PROJECTS.items():
            submit = f"muster submit --on {project} --feature {site} --retries 0 --output {{}}.out"
            self.lab.must(f"{submit} --checkpoint state.chk task {{}} ::: {site}-saving && {submit} task {{}} ::: {site}-plain")
        self.wait_for_starts(1, *PROJECTS)
        say("the old federation works")

    def wait_for_starts(self, count: int, *sites: str) -> None:
        """Waits until both tasks of each site have started this often."""
        for task in (f"{site}-{kind}" for site in sites for kind in ("saving", "plain")):
            until(f"start {count} of {task}", lambda task=task: len(list(self.board.glob(f"{task}.*"))) >= count)

    def daemons(self) -> dict[str, str]:
        """Returns each host's services with their processes, its crontab, and its executables."""
        line = "muster service list; cat crontab; ls -i .local/bin"
        return {name: host.must(line) for name, host in self.hosts.items()}

    def outdated_processes(self, name: str) -> list[str]:
        """Returns the commands of the Muster processes on a host that do not run the new executable."""
        commands = []
        for pid in subprocess.check_output(["ip", "netns", "pids", self.hosts[name].namespace], text=True).split():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                program = Path("/proc", pid, "exe")
                if program.readlink().name.startswith("muster") and program.stat().st_size != self.new.stat().st_size:
                    commands.append(Path("/proc", pid, "cmdline").read_text())
        return commands

    @contextlib.contextmanager
    def without_ssh(self, *names: str) -> Iterator[None]:
        """Closes the ssh port of these hosts."""
        for name in names:
            self.world.nft(name, NO_SSH)
        yield
        for name in names:
            self.world.nft(name, "delete table inet wall")

    def check_refusal(self, line: str, *reasons: str) -> None:
        """Runs a command that has to fail, give these reasons, and change nothing."""
        before = self.daemons()
        ran = self.lab.run(line)
        assert ran.returncode != 0 and all(reason in ran.stderr for reason in reasons), ran
        assert self.daemons() == before

    def check_results(self) -> None:
        """Lets the tasks finish, and checks their outputs and the federation."""
        (self.board / "gate").touch()
        self.lab.must("muster wait --on lab && muster wait --on genome")
        for site in PROJECTS:
            assert (self.lab.home / f"{site}-saving.out").read_text() == f"{site}-saving continued\n", site
            assert (self.lab.home / f"{site}-plain.out").read_text() == f"{site}-plain\n", site
        for name in NAMES:
            assert not self.outdated_processes(name), (name, self.outdated_processes(name))
        until("the standby", lambda: "in sync" in self.lab.must("muster status --on lab"))
        until("net check", lambda: self.lab.run("muster net check --all --on lab").returncode == 0)
        before = self.daemons()
        assert "upgraded" not in self.lab.must("muster up lab")
        assert self.daemons() == before
        self.check_standby_as_primary()

    def check_standby_as_primary(self) -> None:
        """Hands the project over. Tasks are still not confined, and a workflow finds the new primary."""
        (self.board / "reference").write_text("readable\n")
        self.lab.must("muster master hand-over --project lab")
        for site in ("lab", "c", "d"):
            assert self.lab.must(f"muster run --on lab --feature {site} cat {self.board}/reference") == "readable\n", site
        self.lab.must("mkdir flow; cd flow; printf 'made:\\n\\techo yes > made\\n' > Makeflow; muster makeflow --on lab")
        assert (self.lab.home / "flow/made").read_text() == "yes\n"

    def upgrade(self) -> None:
        """The upgrade is refused twice, is interrupted, leaves two sites behind, and then takes them along."""
        lab = self.lab
        self.install(self.new.read_bytes())
        with self.without_ssh("b"):
            self.check_refusal("muster up lab", "nothing was changed", "standby at b")
        with self.without_ssh("c", "f"):
            self.check_refusal("muster up lab", "nothing was changed", "majority", "ssh to c", "ssh to f")
        self.check_refusal("muster site add c", "`muster up ")
        assert len(list(self.board.iterdir())) == 2 * len(PROJECTS), "a task has been restarted"
        kill_processes(self.hosts["f"])
        kill_processes(lab, "master --project genome")
        with self.without_ssh("e", "f"):
            lab.start("muster up lab")
            until("a job ends", lambda: "--name=" not in "".join(self.outdated_processes("c")))
            kill_processes(lab, "muster up lab")
            say("interrupted")
            printed = lab.must("muster up lab", seconds=300)
            say(printed)
            assert "but without e, f." in printed and "`muster site add e`" in printed, printed
            self.wait_for_starts(2, "lab", "genome", "b", "c", "d")
            say("the tasks run again")
        with self.without_ssh("f"):
            assert "e (upgraded)" in lab.must("muster up lab", seconds=300)
        self.wait_for_starts(2, "e")
        lab.must("muster site add f", seconds=300)
        self.check_results()


def main() -> None:
    """Runs a story, and prints the ends of the logs if it fails."""
    story = sys.argv[2]
    with tempfile.TemporaryDirectory(prefix="upgrade-", dir="/tmp") as name:
        directory = Path(name)
        directory.chmod(0o755)
        world = World(directory)
        try:
            getattr(Federation(world, Path(sys.argv[1])), story)()
            say(f"{story} is right")
        except BaseException:
            for log in sorted(directory.glob("*/.local/state/muster/services/*/log")):
                print(f"{log.relative_to(directory)}:", *log.read_text().splitlines()[-6:], sep="\n  ")
            print(world.hosts["lab"].run("muster status --on lab").stdout)
            raise
        finally:
            world.remove()


if __name__ == "__main__":
    main()
