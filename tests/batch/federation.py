"""Starts a master, a foreman and batch systems on this host for the tests in this directory."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Callable

from ports import reserve_port

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]


def until(what: str, holds: Callable[[], object], seconds: float = 120) -> None:
    end = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < end, f"{what}: not within {seconds:.0f} s"
        time.sleep(0.2)


@contextmanager
def batch_system(name: str) -> Iterator[None]:
    """Starts a real batch system, and sets the variables of its commands in this process."""
    place = tempfile.mkdtemp(prefix=f"muster-{name}-")
    subprocess.run([HERE / f"{name}-up", place], check=True, stdout=subprocess.DEVNULL)
    try:
        variables = subprocess.run(["bash", "-c", f". {place}/env; env -0"], check=True, stdout=subprocess.PIPE, text=True).stdout
        os.environ.update(line.split("=", 1) for line in variables.split("\0") if line)
        yield
    finally:
        subprocess.run([HERE / f"{name}-down", place], check=False)
        shutil.rmtree(place, ignore_errors=True)


class Host:
    """The master of the project ``p``, with a home of its own."""

    def __init__(self) -> None:
        self.place = Path(tempfile.mkdtemp(prefix="muster-batch-check-"))
        self.place.chmod(0o755)
        binary = os.environ.get("MUSTER_BIN", str(ROOT / "target" / "debug" / "muster"))
        # Jobs may belong to another user.
        self.program = Path(shutil.copy(binary, self.place / "muster"))
        path = f"{self.place}:{os.environ['PATH']}"
        self.env = {**os.environ, "HOME": str(self.place), "PATH": path}
        self.master, self.address = self.start("master --project p --listen 127.0.0.1:0")

    def start(self, line: str) -> tuple[subprocess.Popen[bytes], str]:
        """Starts a daemon, and returns it with its address."""
        role = line.split()[0]
        port = self.place / f"{role}.port"
        port.unlink(missing_ok=True)
        with open(self.place / f"{role}.log", "a") as log:
            daemon = subprocess.Popen([self.program, *line.split(), "--port-file", port], cwd=self.place, env=self.env, stderr=log)
        until(f"the {role} is ready", port.exists)
        return daemon, f"127.0.0.1:{port.read_text().strip()}"

    def run(self, *words: str, check: bool = True) -> str:
        """Runs a command and returns what it prints."""
        done = subprocess.run(words, cwd=self.place, env=self.env, check=False, capture_output=True, text=True, timeout=600)
        assert not check or done.returncode == 0, f"{words} ended with {done.returncode}: {done.stderr}"
        return done.stdout

    def muster(self, line: str, *more: str, check: bool = True) -> str:
        return self.run(str(self.program), *line.split(), *more, check=check)

    def submit(self, count: int, script: str) -> None:
        self.muster(f"submit --project p --array 1-{count} -- sh -c", script + " # {}")

    def wait(self, count: int) -> list[dict[str, Any]]:
        """Returns the outcomes of the last submit, which are so many successes."""
        outcomes = [json.loads(line) for line in self.muster("wait --project p last --json").splitlines()]
        assert len(outcomes) == count and all(outcome["ok"] for outcome in outcomes), outcomes
        return outcomes

    def workers(self) -> int:
        status = json.loads(self.muster("status --project p --json"))
        return sum(link["role"] == "worker" for link in status["links"]) + sum(site["subordinates"] for site in status["sites"])

    def starts(self) -> list[str]:
        file = self.place / "starts"
        return file.read_text().split() if file.exists() else []

    def close(self) -> None:
        self.master.terminate()
        self.master.wait()
        shutil.rmtree(self.place)


class Site(Host):
    """The same with the foreman of the site ``campus``."""

    def __init__(self) -> None:
        super().__init__()
        self.job_dir = self.place / "jobs"
        self.job_dir.mkdir(mode=0o755)
        self.foreman_address = f"127.0.0.1:{reserve_port()}"
        self.start_foreman()

    def start_foreman(self) -> None:
        port = self.foreman_address.split(":")[1]
        self.foreman, self.foreman_address = self.start(f"foreman --site campus --listen 0.0.0.0:{port} --parent {self.address}")

    def kill_foreman(self) -> None:
        self.foreman.kill()
        self.foreman.wait()

    def pool(self, name: str) -> dict[str, Any]:
        return next(pool for pool in json.loads(self.muster("pool list --json"))["pools"] if pool["name"] == name)

    def __enter__(self) -> Site:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        if failure:
            print((self.place / "foreman.log").read_text()[-4_000:])
        for pool in json.loads(self.muster("pool list --json"))["pools"]:
            if failure:
                print(self.muster(f"pool show {pool['name']}", check=False))
            self.muster(f"pool remove {pool['name']}", check=False)
        self.foreman.terminate()
        self.foreman.wait()
        self.close()
