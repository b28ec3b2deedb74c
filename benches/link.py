"""Compares the transfer of a large input with scp, between two network namespaces.

Usage: link.py MUSTER [MIB [MTU [udp|tcp]]]

The last argument is a protocol that nftables blocks on Muster's port. Needs root, iproute2 and
OpenSSH. The files are in memory. Muster is timed from the start of a worker to the end of its task.
"""

from __future__ import annotations

import os
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

SENDER = "198.51.100.1"
RECEIVER = "ip netns exec receiver"
ROUNDS = 3


def main() -> None:
    """Runs the benchmark in temporary namespaces."""
    if os.getpid() != 1:
        with tempfile.TemporaryDirectory() as home:
            unshare = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
            subprocess.run([*unshare, sys.executable, *sys.argv], env={"PATH": os.environ["PATH"], "HOME": home}, check=True)
        return
    muster = shlex.quote(os.path.abspath(sys.argv[1]))
    mib, mtu = map(int, [*sys.argv[2:4], *["1024", "1500"][len(sys.argv) - 2 :]])
    connect_hosts(mtu)
    for protocol in sys.argv[4:]:
        rules = f"table inet bench {{ chain input {{ type filter hook input priority 0; iif wire {protocol} dport 9123 drop; }}; }}"
        shell(f"nft {shlex.quote(rules)}")
    costs: dict[str, list[tuple[float, float]]] = {"scp": [], "muster": []}
    with running(f"{muster} master --project link --share none --listen {SENDER}:9123"):
        for _ in range(ROUNDS):
            shell(f"head -c {mib}M /dev/urandom > input")
            warm_memory(mib)
            with measured(costs["scp"]):
                shell(f"{RECEIVER} scp -q -F ssh_config {SENDER}:$HOME/input copy")
            shell(f"cmp input copy && rm copy && {muster} submit --input input -- test -s input > /dev/null")
            warm_memory(mib)
            with running(f"{RECEIVER} {muster} worker {SENDER}:9123 --share none --state-dir worker"), measured(costs["muster"]):
                shell(f"{muster} wait last 2> wait.log")
            shell("rm -r worker")
    medians = {name: [statistics.median(column) for column in zip(*rows)] for name, rows in costs.items()}
    for name, (seconds, processor) in medians.items():
        ratios = f"{seconds / medians['scp'][0]:.2f} and {processor / medians['scp'][1]:.2f} of scp"
        print(f"{name}: {seconds:.2f} s, and {processor * 1024 / mib:.2f} s of CPU time for a GiB; {ratios}")


def connect_hosts(mtu: int) -> None:
    """Makes the receiver's namespace and the link, and starts the sender's sshd."""
    shell("mount -t tmpfs tmpfs $HOME && mount -t tmpfs tmpfs /run && mkdir /run/sshd && ip netns add receiver")
    home = Path.home()
    os.chdir(home)
    shell(f"ip link add wire mtu {mtu} type veth peer name wire mtu {mtu} netns receiver")
    for ip, address in (("ip", SENDER), ("ip -n receiver", "198.51.100.2")):
        shell(f"{ip} address add {address}/30 dev wire && {ip} link set wire up && {ip} link set lo up")
    shell("ssh-keygen -q -t ed25519 -N '' -f key")
    Path("known").write_text(f"{SENDER} {Path('key.pub').read_text()}")
    Path("ssh_config").write_text(f"IdentityFile {home}/key\nUserKnownHostsFile {home}/known\nCiphers aes128-gcm@openssh.com\n")
    Path("sshd_config").write_text(f"HostKey {home}/key\nAuthorizedKeysFile {home}/key.pub\nStrictModes no\nSubsystem sftp internal-sftp\n")
    shell("/usr/sbin/sshd -f $HOME/sshd_config")


def warm_memory(mib: int) -> None:
    """Touches the memory that the next copy will use. In a virtual machine, a page's first use can cost more than its transfer."""
    shell(f"head -c {mib * 5 // 4}M /dev/zero > warm && rm warm")


def shell(line: str) -> None:
    """Runs a shell command, which must succeed."""
    subprocess.run(line, shell=True, check=True, timeout=600)


@contextmanager
def running(line: str) -> Iterator[None]:
    """Keeps a daemon running."""
    with subprocess.Popen(shlex.split(line), stderr=subprocess.DEVNULL) as daemon:
        try:
            yield
        finally:
            daemon.terminate()


@contextmanager
def measured(costs: list[tuple[float, float]]) -> Iterator[None]:
    """Records the elapsed time of a block, and the whole host's CPU time during it."""
    began, busy = time.monotonic(), busy_seconds()
    yield
    costs.append((time.monotonic() - began, busy_seconds() - busy))


def busy_seconds() -> float:
    """Returns the host's CPU time, including interrupts."""
    user, nice, system, _idle, _waiting, hard, soft = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + hard + soft) / os.sysconf("SC_CLK_TCK")


if __name__ == "__main__":
    main()
