"""Measures tasks with small files on a slow file system, beside `xargs`. Usage: slow_disk.py MUSTER [TASKS]

The home directory is a bindfs mount, and strace delays each of bindfs's metadata calls by 5 ms. It holds the user's files and the state of
the master and the foreman. Workers have a local disk. Needs root, bindfs and strace.
"""

from __future__ import annotations

import contextlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from federation import Federation

ROUNDS = 3
TASKS = int(sys.argv[2]) if len(sys.argv) > 2 else 400
TASK = "tr a b < {}.in > {}.out"
DELAYED_CALLS = "%file,fsync,fdatasync"


@contextlib.contextmanager
def slow_disk(directory: Path) -> Iterator[None]:
    """Makes a directory slow. Names and attributes are cached for 30 s, as by an NFS client."""
    delay = ["strace", "--seccomp-bpf", "-f", "-o", "/dev/null", "-e", f"trace={DELAYED_CALLS}", "-e", f"inject={DELAYED_CALLS}:delay_enter=5ms"]
    caches = "attr_timeout=30,entry_timeout=30,negative_timeout=30"
    with subprocess.Popen([*delay, "bindfs", "-f", "--multithreaded", "--xattr-none", "-o", caches, directory, directory]) as server:
        while not directory.is_mount():
            if server.poll() is not None:
                raise SystemExit("bindfs has not started")
            time.sleep(0.1)
        try:
            yield
        finally:
            subprocess.run(["umount", "--lazy", directory], check=True)


@contextlib.contextmanager
def daemons(federation: Federation, layout: str, local_disk: Path) -> Iterator[None]:
    """Runs a master, a foreman and a worker with 16 slots."""
    with contextlib.ExitStack() as cleanup:
        if layout == "muster up":
            # The benchmark must not register services with this account's cron or systemd.
            for name, script in (("crontab", '[ "$1" = -l ] || cat > /dev/null'), ("systemctl", "exit 1")):
                (local_disk / name).write_text(f"#!/bin/sh\n{script}\n")
                (local_disk / name).chmod(0o755)
            federation.env["PATH"] = f"{local_disk}:{federation.env['PATH']}"
            cleanup.callback(federation.call, "down", "p")
        cleanup.callback(federation.stop)
        if layout == "muster up":
            federation.call("up", "p", "--pool", "none")
            foreman = "127.0.0.1:9124"
        else:
            _, master = federation.listen("master", "--project", "p")
            _, foreman = federation.listen("foreman", "--site", "p", "--parent", master)
        federation.start("worker", foreman, "--site", "p", "--cores", "16", "--state-dir", str(local_disk / "worker"))
        federation.call("run", "--on", "p", "true")
        yield


def measure(program: str, layout: str, local_disk: Path) -> tuple[float, float]:
    """Returns the seconds of `xargs` and of Muster."""
    federation, seconds = Federation(program, local_disk / "home"), []
    commands = {
        federation.home / "xargs": ["sh", "-c", f"seq {TASKS} | xargs -P16 -I{{}} bash -c '{TASK}'"],
        federation.home / "muster": [program, "run", "-q", "--on", "p", "--array", f"1-{TASKS}", "--output", "{}.out", TASK],
    }
    inputs = {directory / f"{number}.in": f"{number:07} a\n" * 1_000 for directory in commands for number in range(1, TASKS + 1)}
    for path, text in inputs.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    with slow_disk(federation.home), daemons(federation, layout, local_disk):
        for directory, command in commands.items():
            began = time.perf_counter()
            subprocess.run(command, cwd=directory, env=federation.env, stdin=subprocess.DEVNULL, check=True)
            seconds.append(time.perf_counter() - began)
    if any(path.with_suffix(".out").read_text() != text.replace("a", "b") for path, text in inputs.items()):
        raise SystemExit("an output is wrong")
    return seconds[0], seconds[1]


def main() -> None:
    for layout in ("separate daemons", "muster up"):
        results = []
        for _ in range(ROUNDS):
            with tempfile.TemporaryDirectory() as name:
                results.append(measure(str(Path(sys.argv[1]).resolve()), layout, Path(name)))
        plain, muster = map(statistics.median, zip(*results, strict=True))
        print(f"{layout}: xargs {plain:.1f} s, Muster {muster:.1f} s, ratio {muster / plain:.1f}", flush=True)


if __name__ == "__main__":
    main()
