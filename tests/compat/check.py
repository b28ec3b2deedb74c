"""Checks a build against an earlier release. Usage: check.py OLD_MUSTER NEW_MUSTER; `cargo xtask compat` builds both."""

import json
import os
import random
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

#: Small and large files are transferred in different ways.
SIZES = {"small": 1_000, "large": 9 << 20}
#: With `--share none`, files cross the network although all processes are on one host.
MASTER = "master --project lab --listen 127.0.0.1:0 --share none"
CATALOG = "catalog start --listen 127.0.0.1:0"


def main() -> None:
    old, new = map(os.path.abspath, sys.argv[1:])
    with new_home("the new build opens the state of an old master, foreman and worker"):
        check_state(old, new)
    with new_home("the new build opens an old catalog"):
        check_catalog(old, new)
    if "--joblog" in call(old, "run --help"):
        with new_home("the new build resumes an old run"):
            check_resume(old, new)
    else:
        print("skipped: that release has no job logs")
    if "backup" in call(old, "master --help"):
        with new_home("the new build restores an old backup"):
            check_backup(old, new)
    else:
        print("skipped: that release has no backups")
    with new_home("the builds refuse each other"):
        check_refusal(old, new)
        check_refusal(new, old)


def check_state(old: str, new: str) -> None:
    with daemon(old, MASTER) as master:
        submit_copies(old, "finished")
        with site(old, old, f"--superior {master}"):
            wait_until("the tasks end", lambda: json.loads(call(old, "status --json"))["tasks"]["undelivered"] == len(SIZES))
        submit_copies(old, "waiting")

    with daemon(new, MASTER) as master:
        # No worker is connected, so these results can only come from the old state.
        call(new, f"wait 1-{len(SIZES)}")
        compare_copies("finished")
        with site(new, new, f"--parent {master}"):
            call(new, "wait all")
    compare_copies("waiting")


def check_catalog(old: str, new: str) -> None:
    with daemon(old, CATALOG) as catalog:
        call(old, f"catalog put greeting hello --catalog {catalog}")
    with daemon(new, CATALOG) as catalog:
        assert call(new, f"catalog get greeting --catalog {catalog}") == "hello", "the catalog has lost a setting"


def check_resume(old: str, new: str) -> None:
    ledger = Path("ledger").absolute()
    ensemble = f"--joblog jobs -- sh -c 'echo {{}} >> {ledger}' ::: a b"
    call(old, f"run {ensemble}")
    call(new, f"run --resume {ensemble} c")
    assert sorted(ledger.read_text().split()) == ["a", "b", "c"], "the resume has not run exactly the new task"


def check_backup(old: str, new: str) -> None:
    with daemon(old, MASTER):
        submit_copies(old, "saved")
        call(old, "master backup lab.backup")
    call(new, "master restore lab.backup --state-dir restored")
    with daemon(new, f"{MASTER} --state-dir restored --take-over") as master, site(new, new, f"--parent {master}"):
        call(new, f"wait 1-{len(SIZES)} --master {master}")
    compare_copies("saved")


def check_refusal(command_build: str, master_build: str) -> None:
    with daemon(master_build, MASTER) as master:
        status = subprocess.run([command_build, "status", f"--master={master}"], capture_output=True, text=True, timeout=60, check=False)
    assert "MU0303" in status.stderr, f"the master was not refused: {status.stderr}"


def submit_copies(muster: str, prefix: str) -> None:
    """Submits tasks that append a line to a file, and deletes the inputs, so that only the master has them."""
    for name, contents in inputs(prefix):
        Path(name).write_bytes(contents)
        call(muster, f"submit --input {name} --output {name}.out -- sh -c 'echo end | cat {name} - > {name}.out'")
        Path(name).unlink()


def compare_copies(prefix: str) -> None:
    for name, contents in inputs(prefix):
        assert Path(f"{name}.out").read_bytes() == contents + b"end\n", f"{name}.out is wrong"


def inputs(prefix: str) -> list[tuple[str, bytes]]:
    return [(f"{prefix}-{kind}", random.Random(prefix).randbytes(size)) for kind, size in SIZES.items()]


def call(muster: str, line: str) -> str:
    return subprocess.check_output([muster, *shlex.split(line)], stdin=subprocess.DEVNULL, text=True, timeout=300).strip()


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)


@contextmanager
def site(foreman_build: str, worker_build: str, foreman_options: str) -> Iterator[None]:
    """Runs a foreman with one worker."""
    with (
        daemon(foreman_build, f"foreman --site far --listen 127.0.0.1:0 --share none {foreman_options}") as foreman,
        daemon(worker_build, f"worker {foreman} --site far --share none --state-dir worker"),
    ):
        yield


@contextmanager
def daemon(muster: str, line: str) -> Iterator[str | None]:
    """Runs a daemon. Yields its address if it listens."""
    port, listens = Path("port"), "--listen" in line
    port.unlink(missing_ok=True)
    with subprocess.Popen([muster, *line.split(), *["--port-file=port"] * listens]) as process:
        try:
            if listens:
                wait_until(f"`{line}` listens", lambda: process.poll() is not None or port.exists() and port.read_text())
                assert process.poll() is None, f"`{line}` has exited"
            yield f"127.0.0.1:{port.read_text().strip()}" if listens else None
        finally:
            process.terminate()


@contextmanager
def new_home(title: str) -> Iterator[None]:
    with tempfile.TemporaryDirectory() as home:
        path = os.environ["PATH"]
        os.environ.clear()
        os.environ.update(HOME=home, PATH=path, MUSTER_LOG="error")
        os.chdir(home)
        yield
        os.chdir("/")
    print(f"ok: {title}", flush=True)


if __name__ == "__main__":
    main()
