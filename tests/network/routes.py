"""Tries ssh routes under the conditions of real accounts, with a real sshd on each host.

Usage: unshare --mount routes.py MUSTER STORY

A story is a method of `Stories`. Only ssh passes to `closed` and from `carol`, and the sshd of `strict` forbids forwarding. Needs root.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from pathlib import Path

from book import ONLY_OUTGOING_SSH, ONLY_SSH, until
from federation import say
from hosts import Host, World
from ssh_hosts import add_accounts, allow_login, kill_processes, start_sshd

NAMES = ("lab", "spare", "carol", "b", "c", "closed", "strict")


def refused(host: Host, line: str, reason: str) -> None:
    """Runs a command that has to fail for this reason."""
    ran = host.run(line)
    assert ran.returncode != 0 and reason in ran.stdout + ran.stderr, f"{line}: {ran.stdout}{ran.stderr}"


class Stories:
    """The hosts, with a project on `lab`."""

    def __init__(self, world: World) -> None:
        self.world = world
        world.add_namespace("net", forwards=True)
        for number, name in enumerate(NAMES, 1):
            world.add_host(name)
            world.connect(name, number, versions=(4,))
        self.lab, self.spare, self.carol, self.b, self.c, self.closed, self.strict = world.hosts.values()
        world.nft("closed", ONLY_SSH)
        world.nft("carol", ONLY_OUTGOING_SSH)
        add_accounts(world)
        self.logs = {
            host.name: start_sshd(world, host, "AllowTcpForwarding no" if host is self.strict else "") for host in world.hosts.values()
        }
        for client in (self.lab, self.spare, self.carol):
            for number, name in enumerate(NAMES, 1):
                allow_login(client, world.hosts[name], name, f"10.200.{number}.2")
        self.lab.must("muster up lab --pool none")

    def connections(self, name: str) -> int:
        """Returns the number of ssh connections that a host has received."""
        return self.logs[name].read_text().count("Connection from")

    def join(self, options: str) -> str:
        """Returns the command with which the colleague joins."""
        return f"echo {self.lab.must('muster key invite --role submitter --name carol').strip()} | muster join {options}"

    def accounts(self) -> None:
        """A site shares its account with a federation of the account's own, and with interactive ssh settings."""
        lab, closed = self.lab, self.closed
        lab.must(r"printf 'Host *\n RemoteCommand tmux\n RequestTTY force\n LocalForward 8888 localhost:8888\n' >> .ssh/config")
        refused(lab, "muster site add s --ssh strict --tunnel", "forbids port forwarding")
        assert "tunnel" not in lab.must("muster service list")
        closed.must("muster up own --pool local")
        refused(lab, "muster site add own --ssh closed --tunnel", "another name")
        closed.must("echo other build >> .local/bin/muster")
        lab.must("muster site add d --ssh closed --tunnel --pool local")
        assert closed.must("tail -c 12 .local/bin/muster") == "other build\n"
        assert ":8888" not in lab.must("ss -ltn")
        assert lab.must("muster run --on lab hostname") == closed.must("muster run --on own hostname") == "closed\n"
        closed.must("muster status --on lab && muster net check --on lab && muster drain --site d x && muster undrain --site d x")
        self.carol.must(self.join("--ssh lab"))
        keys = f"{closed.home}/.config/muster/authority.key {closed.home}/.local/state/muster/sites/d/keys/identity.pem"
        count = f"muster run --on lab 'cat {keys} | grep -c BEGIN.PRIVATE; true'"
        assert (lab.must(count), self.carol.must(count)) == ("2\n", "0\n")
        lab.must("muster site remove d")
        assert closed.must("muster run --on own hostname") == "closed\n"

    def executables(self) -> None:
        """An executable that cannot run at a site does not replace the site's own."""
        self.lab.must(f"mkdir -p .local/bin; cp {self.world.programs}/muster .local/bin")
        (self.world.programs / "muster").unlink()
        self.b.must("mkdir -p .local/bin; echo earlier > .local/bin/muster")
        for name, script in (("chmod", "true"), ("uname", "echo Linux riscv64")):
            (self.world.programs / name).write_text(f"#!/bin/sh\n{script}\n")
            (self.world.programs / name).chmod(0o755)
            refused(self.lab, "muster site add b --ssh b", "portable build")
            assert self.b.must("cat .local/bin/*") == "earlier\n"
        shutil.copy(sys.argv[1], self.b.home / ".local/bin/muster")
        self.lab.must("muster site add b --ssh b")

    def repairs(self) -> None:
        """`up` starts killed sites, leaves stopped sites alone, and tries a rejected login once each time."""
        lab = self.lab
        lab.must("muster site add b --ssh b --pool local && muster site add c --ssh c && muster site add d --ssh closed --tunnel")
        self.closed.must("muster down d")
        self.c.must("rm .ssh/authorized_keys")
        for host in (self.b, self.c, self.closed):
            kill_processes(host)
        printed = lab.must("muster up lab")
        assert "b (started)" in printed and "but without c, d." in printed, printed
        before = self.connections("c")
        assert "c is not ready" in lab.must("muster up lab") and self.connections("c") == before + 1
        assert "foreman" not in self.closed.must("muster service list")
        assert lab.must("muster run --on lab hostname") == "b\n"

    def colleague(self) -> None:
        """A colleague reaches all projects with one login, on a host that has no keys."""
        lab, carol = self.lab, self.carol
        lab.must("muster up lab --pool local")
        refused(carol, self.join(""), "--ssh")
        refused(carol, self.join("--ssh strict"), "forbids port forwarding")
        carol.must(self.join("--ssh b"))
        assert carol.must("muster submit --wait hostname").endswith("lab\n")
        lab.must("muster up genome --pool none")
        assert carol.must("muster run --on genome hostname") == "lab\n" and "genome" in carol.must("muster projects")
        refused(carol, "muster drain --on lab lab", "does not allow")
        assert self.connections("b") == 1 and not list(self.b.home.rglob("*.pem"))
        kill_processes(carol)
        carol.start("muster run --on lab 'sleep 8; echo done'")
        until("her task runs", lambda: "1 running" in lab.must("muster status --on lab"))
        kill_processes(carol, "--kind=person")
        until("her command logs in again", lambda: "done" in carol.must("cat started.log").splitlines())
        kill_processes(carol)
        self.b.must("mv .ssh/authorized_keys .ssh/expired")
        before = self.connections("b")
        for _ in range(3):
            refused(carol, "muster status --on lab", "log in again")
        assert self.connections("b") == before + 1
        self.b.must("mv .ssh/expired .ssh/authorized_keys")
        carol.must("muster join --ssh b < /dev/null && muster status --on lab")

    def replace_laptop(self) -> None:
        """Three commands replace a first host that has no standby."""
        self.lab.must("muster site add b --ssh b --pool local && muster site add d --ssh closed --tunnel --pool local")
        self.lab.must("muster key backup keys.backup && muster master backup lab.backup && muster service restart muster-master-lab")
        self.lose_first_host()
        assert "lab is ready" in self.spare.must(
            "muster key restore keys.backup && muster master restore lab.backup && muster up lab --pool none"
        )
        assert self.spare.must("for other in d b; do muster run --on lab --exclude $other hostname; done") == "b\nclosed\n"
        self.spare.must("muster net check --all")
        refused(self.b, "muster key invite --role submitter --address 10.200.4.2:9124", "joined")
        self.spare.must("muster submit sleep {} ::: $(seq 100 120)")
        until("the reserves", lambda: "can run" in self.spare.must("muster status"))
        assert "could not be reached" not in self.spare.must("muster down lab 2>&1 && muster down lab 2>&1")

    def replace_server(self) -> None:
        """A deputy works while the first host is down, and three commands replace that host."""
        lab, b = self.lab, self.b
        b.must("muster up lab --pool none && muster down lab")
        self.c.must("muster service install catalog start")
        lab.must("muster site add b --ssh b --replica --standby && muster site add c --ssh c --replica --pool local")
        refused(b, "muster master backup copy --on lab", "owner")
        lab.must("muster site add b --standby --deputy && muster up genome --pool none && muster key backup keys.backup")
        refused(b, "muster master backup copy --on genome", "owner")
        lab.must("muster submit --on lab --output out 'echo result > out' && muster submit --on lab sleep 600")
        self.lose_first_host()
        until("the take-over", lambda: b.run("muster status --on lab").returncode == 0)
        b.must("muster cancel --on lab 2 && muster wait --on lab 1 && muster drain --on lab x && muster master backup copy --on lab")
        assert b.must("cat out") == "result\n"
        self.spare.must("muster key restore keys.backup && muster up lab --pool none && muster master hand-over --on lab", seconds=300)
        assert self.spare.must("muster run --on lab hostname") == "c\n"
        until("net check", lambda: self.spare.run("muster site forget genome --on lab; muster net check --all").returncode == 0)
        self.spare.must("muster master deny-standby b-standby --on lab")
        refused(b, "muster drain --on lab y", "invitation does not hold")

    def lose_first_host(self) -> None:
        """Stops `lab` for good, and copies its backups to `spare`."""
        kill_processes(self.lab)
        for backup in self.lab.home.glob("*.backup"):
            shutil.chown(shutil.copy(backup, self.spare.home), self.spare.user)


def main() -> None:
    """Runs a story, and prints the ends of the logs if it fails."""
    story = sys.argv[2]
    with tempfile.TemporaryDirectory(prefix="routes-", dir="/tmp") as name:
        directory = Path(name)
        directory.chmod(0o755)
        world = World(directory)
        try:
            shutil.copy(sys.argv[1], world.programs / "muster")
            getattr(Stories(world), story)()
            say(f"{story} is right")
        except BaseException:
            for log in sorted(directory.glob("*/.local/state/muster/services/*/log")):
                print(f"{log.relative_to(directory)}:", *log.read_text().splitlines()[-6:], sep="\n  ")
            raise
        finally:
            world.remove()


if __name__ == "__main__":
    main()
