"""Simulated hosts for federation tests, each with its own network namespace, host name, user and
home directory.

`ssh` and `crontab` are mocked. The namespaces have no route to the outside. Needs root, iproute2
and nftables.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path

CRONTAB = """#!/bin/sh
if [ "$1" = -l ]; then cat "$HOME/crontab" 2> /dev/null || { echo "no crontab for me" >&2; exit 1; }; else cat > "$HOME/crontab"; fi
"""
# It hands its streams to this process, which runs the command on the host.
SSH = """#!/usr/bin/python3
import socket, sys
link = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
link.connect("{path}")
socket.send_fds(link, [(sys.argv[-3] + " " + sys.argv[-1]).encode()], [0, 1, 2])
sys.exit(int(link.recv(10)))
"""


def run(line: str, text: str | None = None) -> None:
    """Runs a command that has to succeed."""
    subprocess.run(line.split(), check=True, input=text, text=True, stdout=subprocess.DEVNULL)


@dataclasses.dataclass
class Host:
    """A computer with one user."""

    name: str
    namespace: str
    user: int
    home: Path
    path: str

    def command(self, line: str) -> list[str]:
        """Returns the words that run a shell line there."""
        as_user = f"setpriv --reuid {self.user} --regid {self.user} --clear-groups"
        variables = f"HOME={self.home} USER=u{self.user} TMPDIR={self.home}/tmp PATH={self.path}"
        enter = f'hostname {self.name} && cd {self.home} && exec {as_user} env -i {variables} sh -c "$0"'
        return ["ip", "netns", "exec", self.namespace, "unshare", "--uts", "sh", "-c", enter, line]

    def run(self, line: str, seconds: float = 120) -> subprocess.CompletedProcess[str]:
        """Runs a shell line to its end."""
        return subprocess.run(self.command(line), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds, check=False)

    def must(self, line: str, seconds: float = 120) -> str:
        """Runs a shell line that has to succeed, and returns its output."""
        ran = self.run(line, seconds)
        if ran.returncode != 0:
            raise AssertionError(f"{self.name}: {line}: exit code {ran.returncode}\n{ran.stdout}{ran.stderr}")
        return ran.stdout

    def start(self, line: str) -> None:
        """Starts a shell line that goes on."""
        self.must(f"setsid --fork {line} >> started.log 2>&1")

    def cut_power(self) -> None:
        """Kills all its processes; their peers get no packet about that."""
        run(
            f"ip netns exec {self.namespace} nft -f -", "table inet off { chain out { type filter hook output priority 0; policy drop; }; }"
        )
        kill_all(self.namespace)

    def boot(self) -> None:
        """Connects it again, and starts its services."""
        run(f"ip netns exec {self.namespace} nft delete table inet off")
        self.run_crontab()

    def run_crontab(self) -> None:
        """Starts the services as cron does."""
        for line in (self.home / "crontab").read_text().splitlines():
            if line.startswith("@reboot "):
                self.start(line.removeprefix("@reboot ").partition(" >> ")[0])


def kill_all(namespace: str) -> None:
    """Kills the processes of a namespace."""
    for _ in range(50):
        processes = subprocess.run(["ip", "netns", "pids", namespace], capture_output=True, text=True, check=False).stdout.split()
        if not processes:
            return
        for process in processes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(process), signal.SIGKILL)


class World:
    """Namespaces around one router, `net`. Network N has the addresses 10.200.N.0/24 and fd00:N::/64."""

    def __init__(self, directory: Path, first_user: int = 61_000) -> None:
        self.first_user = first_user
        self.directory = directory
        self.prefix = f"fed{os.getpid()}"
        self.namespaces: list[str] = []
        self.hosts: dict[str, Host] = {}
        self.lines: list[subprocess.Popen[str]] = []
        self.programs = directory / "bin"
        self.programs.mkdir()
        for name, text in (("crontab", CRONTAB), ("systemctl", "#!/bin/sh\nexit 1\n"), ("ssh", SSH.format(path=directory / "ssh"))):
            (self.programs / name).write_text(text)
            (self.programs / name).chmod(0o755)
        self.logins = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.logins.bind(str(directory / "ssh"))
        (directory / "ssh").chmod(0o777)
        self.logins.listen()
        threading.Thread(target=self.serve_logins, daemon=True).start()

    def serve_logins(self) -> None:
        """Runs the commands of `ssh`."""
        while True:
            link, _ = self.logins.accept()
            message, streams, _, _ = socket.recv_fds(link, 1 << 16, 3)
            name, _, line = message.decode().partition(" ")
            ran = subprocess.run(self.hosts[name].command(line), stdin=streams[0], stdout=streams[1], stderr=streams[2], check=False)
            for stream in streams:
                os.close(stream)
            with link, contextlib.suppress(BrokenPipeError):
                link.send(str(ran.returncode).encode())

    def ip(self, name: str, *lines: str) -> None:
        """Configures a namespace."""
        for line in lines:
            run(f"ip -n {self.prefix}-{name} {line}")

    def nft(self, name: str, rules: str) -> None:
        """Adds rules to the firewall of a namespace."""
        run(f"ip netns exec {self.prefix}-{name} nft -f -", rules)

    def add_namespace(self, name: str, *, forwards: bool = False) -> None:
        """Adds a namespace, which may be a router."""
        namespace = f"{self.prefix}-{name}"
        run(f"ip netns add {namespace}")
        self.namespaces.append(namespace)
        settings = f"net.ipv6.conf.default.accept_dad=0 net.ipv4.ip_forward={forwards:d} net.ipv6.conf.all.forwarding={forwards:d}"
        run(f"ip netns exec {namespace} sysctl -qw {settings}")
        self.ip(name, "link set lo up")

    def add_host(self, name: str, shares_home_with: str | None = None) -> Host:
        """Adds a host without a network."""
        self.add_namespace(name)
        other = self.hosts[shares_home_with] if shares_home_with else None
        home, user = (other.home, other.user) if other else (self.directory / name, self.first_user + len(self.hosts))
        for made in (home, home / "tmp"):
            made.mkdir(mode=0o700, exist_ok=True)
            os.chown(made, user, user)
        self.hosts[name] = Host(name, f"{self.prefix}-{name}", user, home, f"{home}/.local/bin:{self.programs}:/usr/bin:/bin")
        return self.hosts[name]

    def connect(self, name: str, number: int, router: str = "net", versions: tuple[int, ...] = (4, 6)) -> None:
        """Connects a namespace to a router, at the second address of a network."""
        self.ip(router, f"link add to{number} type veth peer name wan netns {self.prefix}-{name}", f"link set to{number} up")
        self.ip(name, "link set wan up")
        for version in versions:
            start, bits = (f"10.200.{number}.", 24) if version == 4 else (f"fd00:{number}::", 64)
            self.ip(router, f"addr add {start}1/{bits} dev to{number}")
            self.ip(name, f"addr add {start}2/{bits} dev wan", f"-{version} route add default via {start}1")

    def move(self, name: str, number: int) -> None:
        """Gives a host the third address of its network instead of the second."""
        for version, start, bits in ((4, f"10.200.{number}.", 24), (6, f"fd00:{number}::", 64)):
            if start in subprocess.check_output(["ip", "-n", f"{self.prefix}-{name}", "addr"], text=True):
                self.ip(
                    name,
                    f"addr del {start}2/{bits} dev wan",
                    f"addr add {start}3/{bits} dev wan",
                    f"-{version} route replace default via {start}1",
                )

    def add_far_router(self, name: str, number: int, delay_ms: int) -> None:
        """Adds a router behind a long line, for the network `number`."""
        self.add_namespace(name, forwards=True)
        ends = f"{self.prefix}-net 10.201.{number}.1 {self.prefix}-{name} 10.201.{number}.2 --delay {delay_ms}"
        line = subprocess.Popen(
            [sys.executable, str(Path(__file__).with_name("line.py")), *ends.split()], stdout=subprocess.PIPE, text=True
        )
        self.lines.append(line)
        assert line.stdout is not None and line.stdout.readline() == "ready\n"
        self.ip("net", f"route add 10.200.{number}.0/24 dev wan{number}", f"-6 route add fd00:{number}::/64 dev wan{number}")
        self.ip(name, f"route add default dev wan{number}", f"-6 route add default dev wan{number}")

    def add_node(self, head: str) -> Host:
        """Adds a node that reaches only its head node, at 192.168.0.1 as at every other campus."""
        node = self.add_host(f"{head}-node", shares_home_with=head)
        self.ip(head, f"link add lan type veth peer name lan netns {node.namespace}", "addr add 192.168.0.1/24 dev lan", "link set lan up")
        self.ip(node.name, "addr add 192.168.0.2/24 dev lan", "link set lan up")
        return node

    def remove(self) -> None:
        """Ends all processes, and removes the namespaces."""
        for line in self.lines:
            line.kill()
            line.wait()
        for namespace in self.namespaces:
            kill_all(namespace)
            run(f"ip netns del {namespace}")
