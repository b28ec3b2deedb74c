"""Checks a build against an earlier release. Usage: check.py OLD_MUSTER NEW_MUSTER; `cargo xtask compat` builds both."""

import os
import random
import shlex
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path

#: Small and large files are transferred in different ways.
SIZES = {"small": 1_000, "large": 9 << 20}
MASTER = "master --project lab --listen 127.0.0.1:0"


def main():
    old, new = map(os.path.abspath, sys.argv[1:])
    with new_home("the new build opens the old state"):
        check_state(old, new)
    with new_home("old client and foreman, new master and worker"):
        check_federation(old, new)
    with new_home("new client and foreman, old master and worker"):
        check_federation(new, old)


def check_state(old, new):
    ledger = Path("ledger").absolute()
    ensemble = f"--joblog jobs -- sh -c 'echo {{}} >> {ledger}' ::: a b"
    call(old, f"run {ensemble}")
    with daemon(old, MASTER) as master:
        submit_copies(old, "finished")
        with daemon(old, f"worker {master} --cores 1"):
            # The worker has one core, so the copies have ended before this task.
            last = call(old, "submit -- true")
            call(old, f"wait {last}")
        submit_copies(old, "waiting")

    call(new, f"run --resume {ensemble} c")
    with daemon(new, MASTER) as master, daemon(new, f"worker {master}"):
        call(new, "wait all")

    assert sorted(ledger.read_text().split()) == ["a", "b", "c"], "the resume has not run exactly the new task"
    compare_copies("finished")
    compare_copies("waiting")


def check_federation(first, second):
    with (
        daemon(second, MASTER) as master,
        daemon(first, f"foreman --site far --parent {master} --listen 127.0.0.1:0") as foreman,
        daemon(second, f"worker {foreman} --site far"),
    ):
        submit_copies(first, "mixed")
        call(first, "wait all")
    compare_copies("mixed")


def submit_copies(muster, prefix):
    """Submits tasks that append a line to a file, and deletes the inputs, so that only the master has them."""
    for name, contents in inputs(prefix):
        Path(name).write_bytes(contents)
        call(muster, f"submit --input {name} --output {name}.out -- sh -c 'echo end | cat {name} - > {name}.out'")
        Path(name).unlink()


def compare_copies(prefix):
    for name, contents in inputs(prefix):
        assert Path(f"{name}.out").read_bytes() == contents + b"end\n", f"{name}.out is wrong"


def inputs(prefix):
    return [(f"{prefix}-{kind}", random.Random(prefix).randbytes(size)) for kind, size in SIZES.items()]


def call(muster, line):
    return subprocess.check_output([muster, *shlex.split(line)], stdin=subprocess.DEVNULL, text=True, timeout=300).strip()


@contextmanager
def daemon(muster, line):
    """Runs a daemon that shares no files on disk. Yields its address if it listens."""
    port, listens = Path("port"), "--listen" in line
    port.unlink(missing_ok=True)
    with subprocess.Popen([muster, *line.split(), "--share=none", *["--port-file=port"] * listens]) as process:
        try:
            deadline = time.monotonic() + 60
            while listens and not (port.exists() and port.read_text()):
                assert process.poll() is None and time.monotonic() < deadline, f"`{line}` does not listen"
                time.sleep(0.05)
            yield f"127.0.0.1:{port.read_text().strip()}" if listens else None
        finally:
            process.terminate()


@contextmanager
def new_home(title):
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
