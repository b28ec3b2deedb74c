"""Reserves ports for servers that a test restarts. ``crates/dev/testkit/src/ports.rs`` explains the method."""

from __future__ import annotations

import random
import socket

PORTS = range(20_000, 32_768)


def reserve_port() -> int:
    """Returns a port that is free for UDP and TCP, and that no other test gets until this process exits."""
    for port in random.SystemRandom().sample(PORTS, 1_000):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as lock, socket.socket(type=socket.SOCK_DGRAM) as udp, socket.socket() as tcp:
            try:
                lock.bind(f"\0muster-test-port-{port}")
                udp.bind(("127.0.0.1", port))
                tcp.bind(("127.0.0.1", port))
            except OSError:
                continue
            lock.detach()
            return port
    raise OSError("no port is free")
