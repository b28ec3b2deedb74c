"""Emulates a wide-area link between two network namespaces, with delay, packet loss and a rate
limit for both UDP and TCP.

Usage: line.py NAMESPACE ADDRESS NAMESPACE ADDRESS --delay MS [--loss PERCENT] [--rate MBIT]

Each end is a device named `wan` with the given address. The link exists until this process exits.
Needs root.
"""

from __future__ import annotations

import argparse
import collections
import ctypes
import fcntl
import os
import random
import select
import struct
import subprocess
import time

TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
CLONE_NEWNET = 0x40000000
MTU = 1500
# What a router keeps before it drops packets.
BUFFER_SECONDS = 0.1


def open_end(namespace: str, address: str, other: str) -> int:
    """Makes the device of one end, and returns its file."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open(f"/run/netns/{namespace}", "rb") as entered:
        if libc.setns(entered.fileno(), CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), f"cannot enter {namespace}")
    end = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    name = f"wan{address.rsplit('.', 2)[1]}"
    fcntl.ioctl(end, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    for line in (
        f"addr add {address} peer {other} dev {name}",
        f"link set {name} mtu {MTU} txqueuelen 10000 up",
    ):
        subprocess.run(["ip", *line.split()], check=True)
    return end


class Direction:
    """Packets on their way from one end to the other."""

    def __init__(self, source: int, target: int, arguments: argparse.Namespace) -> None:
        self.source, self.target = source, target
        self.delay = arguments.delay / 1000
        self.loss = arguments.loss / 100
        self.seconds_per_byte = 8 / (arguments.rate * 1e6) if arguments.rate else 0.0
        self.free_at = 0.0
        self.waiting: collections.deque[tuple[float, bytes]] = collections.deque()

    def receive(self, now: float) -> None:
        """Takes what has arrived."""
        while True:
            try:
                packet = os.read(self.source, MTU)
            except BlockingIOError:
                return
            leaves = max(now, self.free_at) + len(packet) * self.seconds_per_byte
            if random.random() < self.loss or leaves - now > BUFFER_SECONDS:
                continue
            self.free_at = leaves
            self.waiting.append((leaves + self.delay, packet))

    def send(self, now: float) -> None:
        """Delivers what is due."""
        while self.waiting and self.waiting[0][0] <= now:
            try:
                os.write(self.target, self.waiting.popleft()[1])
            except OSError:
                # The device is down, or the kernel refuses the packet: it is lost.
                pass


def main() -> None:
    """Runs the line until the process is killed."""
    parser = argparse.ArgumentParser()
    for name in ("near", "near_address", "far", "far_address"):
        parser.add_argument(name)
    parser.add_argument("--delay", type=float, default=0.0, help="milliseconds each way")
    parser.add_argument("--loss", type=float, default=0.0, help="percent of the packets")
    parser.add_argument("--rate", type=float, help="megabits a second each way")
    arguments = parser.parse_args()
    random.seed(1)
    near = open_end(arguments.near, arguments.near_address, arguments.far_address)
    far = open_end(arguments.far, arguments.far_address, arguments.near_address)
    directions = [Direction(near, far, arguments), Direction(far, near, arguments)]
    print("ready", flush=True)
    while True:
        now = time.monotonic()
        for direction in directions:
            direction.receive(now)
            direction.send(now)
        due = [direction.waiting[0][0] for direction in directions if direction.waiting]
        wait = max(0.0, min(due) - time.monotonic()) if due else None
        if wait != 0.0:
            select.select([near, far], [], [], wait)


if __name__ == "__main__":
    main()
