"""Simulates a home site and two campuses behind NAT, 40 ms and 120 ms away.

Usage: campuses.py PREFIX NUMBER

    PREFIX-home  10.NUMBER.1.1, 10.NUMBER.2.1
    PREFIX-one   40 ms away; `block` on standard input drops its UDP packets, and `open` lets them pass again
    PREFIX-two   120 ms away; only the proxy at 10.(NUMBER+1).2.1:8888 leads out, and only to port 443

Everything is removed when standard input ends. Needs root, iproute2 and nftables.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).parent
NAT = """
table ip campus {
  chain out { type nat hook postrouting priority 100; oifname "wan*" masquerade; }
  chain through { type filter hook forward priority 0; }
}
"""


def run(line: str, text: str | None = None) -> None:
    """Runs a command that has to succeed."""
    subprocess.run(line.split(), check=True, input=text, text=True, stdout=subprocess.DEVNULL)


def start(line: str) -> subprocess.Popen[str]:
    """Starts a command that goes on."""
    return subprocess.Popen(line.split(), stdout=subprocess.PIPE, text=True)


def make(prefix: str, number: int) -> list[subprocess.Popen[str]]:
    """Makes the networks, and returns the processes that belong to them."""
    run(f"ip netns add {prefix}-home")
    run(f"ip -n {prefix}-home link set lo up")
    started = []
    for campus, (name, delay) in enumerate((("one", 20), ("two", 60)), 1):
        host, router = f"{prefix}-{name}", f"{prefix}-router-{name}"
        for space in (host, router):
            run(f"ip netns add {space}")
            run(f"ip -n {space} link set lo up")
        run(f"ip -n {router} link add lan type veth peer name lan netns {host}")
        for space, last in ((router, 1), (host, 2)):
            run(f"ip -n {space} addr add 10.{number + 1}.{campus}.{last}/24 dev lan")
            run(f"ip -n {space} link set lan up")
        run(f"ip -n {host} route add default via 10.{number + 1}.{campus}.1")
        ends = f"{prefix}-home 10.{number}.{campus}.1 {router} 10.{number}.{campus}.2"
        line = start(f"{sys.executable} {HERE}/line.py {ends} --delay {delay}")
        started.append(line)
        assert line.stdout is not None and line.stdout.readline() == "ready\n"
        within = f"ip netns exec {router}"
        run(f"{within} nft -f -", NAT)
        if name == "one":
            run(f"{within} sysctl -qw net.ipv4.ip_forward=1")
        else:
            proxy = f"{HERE}/proxy.py 10.{number + 1}.{campus}.1 8888"
            started.append(start(f"{within} {sys.executable} {proxy}"))
            printed = started[-1].stdout
            assert printed and printed.readline(), "the proxy has not started"
    return started


def remove(prefix: str) -> None:
    """Removes what is there."""
    for name in ("home", "one", "two", "router-one", "router-two"):
        subprocess.run(["ip", "netns", "del", f"{prefix}-{name}"], stderr=subprocess.DEVNULL, check=False)


def main() -> None:
    """Keeps the networks until standard input ends."""
    prefix, number = sys.argv[1], int(sys.argv[2])
    started: list[subprocess.Popen[str]] = []
    within = f"ip netns exec {prefix}-router-one nft"
    try:
        started = make(prefix, number)
        print("ready", flush=True)
        for wanted in sys.stdin:
            run(f"{within} flush chain ip campus through")
            if wanted.strip() == "block":
                run(f"{within} add rule ip campus through ip protocol udp drop")
            print("done", flush=True)
    finally:
        for process in started:
            process.kill()
            process.wait()
        remove(prefix)


if __name__ == "__main__":
    main()
