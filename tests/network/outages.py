"""Takes login nodes through outages, with a real sshd, and checks that their tunnelled sites come back.

Usage: unshare --mount outages.py MUSTER STORY

A story is a method of `Stories`. `SSH_CLIENT_PROGRAM` names another ssh client than the system's. Needs root.
"""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import login_node
from book import ONLY_OUTGOING_SSH, ONLY_SSH, until
from federation import say
from hosts import Host, World, run
from ssh_hosts import add_accounts, allow_login, kill_processes, start_sshd

GUIDE = Path(__file__).parents[2] / "docs/clusters/outages.md"
# Each account check of sshd runs the script `check` in the user's home directory, if there is one.
PAM = "account required pam_nologin.so file={directory}/nologin\naccount required pam_exec.so quiet {directory}/account\n"
ACCOUNT = '#!/bin/sh\nexport PATH=/usr/bin:/bin\ncheck=$(getent passwd "$PAM_USER" | cut -d: -f6)/check\n[ ! -e "$check" ] || . "$check"\n'
CLOSE_EARLY = "import socket\nserver = socket.create_server(('', 2222))\nwhile True:\n    client = server.accept()[0]\n    client.recv(99)\n    client.close()"
# Long enough for three attempts, and short enough that the third one's pause of ten minutes is never due.
OUTAGE_SECONDS = 12


class Stories:
    """A laptop, and the login nodes that each story adds."""

    def __init__(self, world: World, _cleanup: ExitStack) -> None:
        self.world = world
        self.logs: dict[str, Path] = {}
        self.addresses: dict[str, str] = {}
        world.add_namespace("net", forwards=True)
        self.laptop = self.add_host("laptop")

    def add_host(self, name: str, shares_home_with: str | None = None) -> Host:
        """Adds a host on a network of its own."""
        host = self.world.add_host(name, shares_home_with)
        self.world.connect(name, len(self.world.hosts), versions=(4,))
        self.addresses[name] = f"10.200.{len(self.world.hosts)}.2"
        return host

    def start_servers(self) -> None:
        """Starts an sshd on every host but the laptop, which can log in at each of them."""
        world, pam = self.world, self.world.directory / "pam"
        add_accounts(world)
        if client := os.environ.get("SSH_CLIENT_PROGRAM"):
            (world.programs / "ssh").symlink_to(client)
        say(self.laptop.must("ssh -V 2>&1").strip())
        pam.mkdir()
        (pam / "sshd").write_text("auth required pam_permit.so\nsession required pam_permit.so\n" + PAM.format(directory=f"{pam}/nodes"))
        run(f"mount --bind {pam} /etc/pam.d")
        (pam / "nodes").mkdir()
        (pam / "nodes/account").write_text(ACCOUNT)
        (pam / "nodes/account").chmod(0o755)
        for name, host in world.hosts.items():
            if host is not self.laptop:
                self.logs[name] = start_sshd(world, host, "UsePAM yes\nAuthenticationMethods publickey\nLoginGraceTime 12")
                allow_login(self.laptop, host, name, self.addresses[name])
                host.must(f"mkdir -p .local/bin; ln -sf {world.programs}/muster .local/bin")

    def add_sites(self, names: list[str]) -> None:
        """Starts the project, and adds these hosts as sites that only ssh can reach."""
        self.laptop.must("muster up p --pool none")
        for name in names:
            self.world.nft(name, ONLY_SSH)
            self.laptop.must(f"muster site add {name} --ssh {name} --tunnel --pool local --cores 1 --feature {name}")

    def check_site(self, site: str, hosts: str = "") -> None:
        """Runs a task at a site."""
        assert re.fullmatch(hosts or site, self.laptop.must(f"muster run --on p --feature {site} hostname", seconds=200).strip())

    def note(self, site: str) -> str:
        """Returns what the status says about a site's tunnel."""
        return "".join(line for line in self.laptop.run("muster status --on p").stdout.splitlines() if f"tunnel to {site} " in line)

    def rejections(self, name: str) -> int:
        """Returns the number of credentials that a server has rejected."""
        return self.logs[name].read_text().count("Failed publickey")

    def logins(self, name: str) -> int:
        """Returns the number of connections that a server has received."""
        return self.logs[name].read_text().count("Connection from")

    def cut(self, host: Host) -> None:
        """Ends the user's ssh connections at a server."""
        kill_processes(host, "sshd")

    @contextmanager
    def firewall(self, host: Host, rule: str, hook: str = "type filter hook input") -> Iterator[None]:
        """Applies a rule to the packets that arrive at a host."""
        self.world.nft(host.name, f"table ip outage {{ chain rules {{ {hook} priority -50; {rule}; }}; }}")
        yield
        self.world.nft(host.name, "delete table ip outage")

    @contextmanager
    def renamed(self, path: Path) -> Iterator[None]:
        """Hides a file or directory."""
        away = path.rename(path.with_name(f"{path.name}.away"))
        yield
        away.rename(path)

    def outage(self, host: Host) -> None:
        """Ends the tunnel's connection while something else keeps it from returning."""
        self.cut(host)
        until(f"the status gives the next attempt at {host.name}", lambda: "next attempt" in self.note(host.name))
        time.sleep(OUTAGE_SECONDS)
        assert "next attempt" in self.note(host.name)

    def needs_user(self, host: Host) -> None:
        """Checks that a tunnel gives up, and makes no attempt even after a restart."""
        until(f"{host.name} needs a login", lambda: "log in again" in self.note(host.name))
        logins = self.logins(host.name)
        self.laptop.must(f"muster service restart muster-tunnel-{host.name}; sleep 7")
        assert self.logins(host.name) == logins

    def refused(self, host: Host) -> None:
        with self.firewall(host, "tcp dport 22 reject with tcp reset"):
            self.outage(host)

    def unresolved(self, host: Host) -> None:
        settings = self.laptop.home / ".ssh/unresolved"
        settings.write_text("Host unresolved\n HostName nowhere..invalid\n")
        self.outage(host)
        settings.unlink()

    def closed(self, host: Host) -> None:
        self.world.nft(host.name, "flush ruleset")
        with subprocess.Popen(["ip", "netns", "exec", host.namespace, "python3", "-c", CLOSE_EARLY]) as balancer:
            try:
                with self.firewall(host, "tcp dport 22 redirect to :2222", "type nat hook prerouting"):
                    self.outage(host)
            finally:
                balancer.kill()

    def nologin(self, host: Host) -> None:
        host.must("echo 'exit 1' > check")
        kill_processes(host)
        self.outage(host)
        host.must("rm check")

    def home(self, host: Host) -> None:
        with self.renamed(host.home / ".local/bin"):
            self.outage(host)

    def silent(self, host: Host) -> None:
        port = re.findall(r"Accepted publickey .* port (\d+)", self.logs[host.name].read_text())[-1]
        with self.firewall(host, f"tcp sport {port} drop"):
            until("the tunnel logs in again", lambda: self.logins(host.name) > 1)
            self.check_site(host.name)
            self.laptop.must(f"muster site add {host.name}")
        self.laptop.must("ssh -O check silent")

    def noisy(self, host: Host) -> None:
        host.must("""echo 'echo "x: Permission denied (13)" >&2; (for n in 1 2 3 4 5; do sleep 1; printf tick; done) &' > .bashrc""")
        self.cut(host)
        time.sleep(OUTAGE_SECONDS)
        assert self.logins(host.name) == 2

    def killed(self, host: Host) -> None:
        for _ in range(2):
            kill_processes(host, "muster foreman")
            self.check_site(host.name)
        assert self.logins(host.name) == 1

    def rebooted(self, host: Host) -> None:
        with self.firewall(host, "drop"):
            kill_processes(host)
            time.sleep(OUTAGE_SECONDS)

    def expired(self, host: Host) -> None:
        host.must("mv .ssh/authorized_keys .ssh/expired")
        self.cut(host)
        self.needs_user(host)
        assert self.rejections(host.name) == 1
        host.must("mv .ssh/expired .ssh/authorized_keys")

    def push(self, host: Host) -> None:
        host.must(f"echo 'echo >> {host.home}/pushes; sleep 10; exit 1' > check")
        self.cut(host)
        self.needs_user(host)
        assert host.must("wc -l < pushes; rm check") == "2\n"

    def table(self) -> None:
        """Each login node has one kind of outage. Then the laptop reboots without its ssh agent."""
        passing = [self.refused, self.unresolved, self.closed, self.nologin, self.home, self.silent, self.noisy, self.killed, self.rebooted]
        rows = {row.__name__: row for row in [*passing, self.expired, self.push]}
        for name in rows:
            self.add_host(name)
        laptop = self.laptop
        laptop.must(
            r"mkdir .ssh; printf 'Include ~/.ssh/unresolved\nHost silent\n ControlPath ~/.ssh/%%h\n' > .ssh/config".replace(
                "~", str(laptop.home)
            )
        )
        self.start_servers()
        laptop.must("ssh -o ControlMaster=yes -o ControlPersist=1h silent true > /dev/null 2>&1")
        self.add_sites(list(rows))

        def check_row(row: Callable[[Host], None]) -> None:
            self.check_site(row.__name__)
            row(self.world.hosts[row.__name__])
            if row in passing:
                self.check_site(row.__name__)
                # sshd logs a login that its account check has refused as a rejected key.
                assert self.rejections(row.__name__) <= (2 if row == self.nologin else 0)
            say(f"{row.__name__} is right")

        with ThreadPoolExecutor(len(rows)) as threads:
            list(threads.map(check_row, rows.values()))
        kill_processes(laptop)
        laptop.must("mv .ssh/id_ed25519 key")
        laptop.run_crontab()
        until("the tunnels need the agent", lambda: "log in again" in self.note("refused") and "log in again" in self.note("killed"))
        assert "p is ready" in laptop.must("eval $(ssh-agent) && ssh-add key && muster up p", seconds=200)
        for name in rows:
            self.check_site(name)

    def round_robin(self) -> None:
        """One name leads to two login nodes, which cannot log in at each other. Then the site's node is lost."""
        first, second = self.add_host("first"), self.add_host("second", shares_home_with="first")
        self.laptop.must(f"mkdir .ssh; echo 'Include {self.laptop.home}/.ssh/node' > .ssh/config")
        self.start_servers()
        second.must("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
        second.must(rf"printf 'Host first\n HostName {self.addresses['first']}\n StrictHostKeyChecking accept-new\n' > .ssh/config")
        self.add_sites(["first"])
        self.world.nft("first", "flush ruleset")

        def lead_to(node: Host) -> None:
            (self.laptop.home / ".ssh/node").write_text(f"Host first\n HostName {self.addresses[node.name]}\n")

        lead_to(second)
        self.cut(first)
        until("the tunnel reaches the second node twice", lambda: self.logs["second"].read_text().count("Close session") >= 2)
        lead_to(first)
        self.check_site("first")
        assert self.rejections("first") == 1
        lead_to(second)
        with self.firewall(first, "tcp dport 22 reject with tcp reset"):
            kill_processes(first)
            assert "first moves to second" in self.laptop.must("muster site add first 2>&1", seconds=200)
        first.run_crontab()
        self.check_site("first", hosts="second")
        assert "first foreman" not in login_node.processes(first).values()

    def guide(self) -> None:
        """Types the commands of the guide. The laptop then sleeps, and wakes up in another network."""
        server, north, south = (self.add_host(name) for name in ("server", "north", "south"))
        self.start_servers()
        allow_login(self.laptop, server, "server.example.org", self.addresses["server"])
        for site in (north, south):
            allow_login(server, site, f"login.{site.name}.example.org", self.addresses[site.name])
        self.world.nft("laptop", ONLY_OUTGOING_SSH)
        section = GUIDE.read_text().partition("## Work from a laptop")[2]
        on_server, on_laptop, *_ = re.findall(r"```bash\n(.*?)```", section.replace("me@", ""), re.DOTALL)
        # These clusters have no batch system, so each runs a worker on its login node.
        token = server.must("set -e\n" + on_server.replace("--tunnel", "--tunnel --pool local"), seconds=200).split()[-1]
        self.laptop.must("mkdir study; cd study; echo 'cp $1 ${1%conf}out' > simulate; chmod +x simulate; echo a > a.conf; echo b > b.conf")
        self.laptop.must(f"set -e\ncd study\necho {token} | {on_laptop}")
        kill_processes(self.laptop, sent=signal.SIGSTOP)
        until("the tasks end", lambda: json.loads(server.must("muster status --json"))["tasks"]["accounted"] == 2)
        self.world.move("laptop", 1)
        time.sleep(10)
        kill_processes(self.laptop, sent=signal.SIGCONT)
        began = time.monotonic()
        self.laptop.must("muster status")
        say(f"the first command after waking took {time.monotonic() - began:.1f} s")
        assert self.laptop.must("cd study; muster wait . >&2; cat a.out b.out") == "a\nb\n"
        server.must("muster service install master --project thesis --no-reserves --listen '[::]:0'; muster down thesis; muster up thesis")
        assert "--no-reserves" in server.must("cat .local/state/muster/services/muster-master-thesis/*.json")


if __name__ == "__main__":
    login_node.main(Stories, first_user=64_000)
