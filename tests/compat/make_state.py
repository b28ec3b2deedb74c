"""Runs a release and archives its state. Usage: make_state.py MUSTER ARCHIVE; `cargo xtask compat` builds the release.

`tests/slow/outages/stored_states.rs` opens the archives, and relies on the tasks and names that are used here.
"""

import json
import os
import shlex
import shutil
import subprocess
import sys
import tarfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

#: Records name their directory, so it has the same path on every host.
HOME = Path("/tmp/muster-state")
#: The number of lines in each input. A store keeps small and large files in different ways.
LINES = {"small": 3, "large": 30_000}
#: Keys expire, and the other files belong to a running process or only hold disk space.
OMITTED = {"identity.pem", "trust", "secret", "lock", "port", "reserve", "projects", "workers", "runs"}


def main() -> None:
    muster, archive = map(os.path.abspath, sys.argv[1:])
    HOME.mkdir(mode=0o700)
    try:
        (HOME / "work").mkdir()
        os.chdir(HOME / "work")
        os.environ.clear()
        os.environ.update(HOME=str(HOME), PATH="/usr/bin:/bin", MUSTER_LOG="error")
        make_state(muster)
        with tarfile.open(archive, "w:gz") as tar:
            tar.add(HOME / ".local/state/muster", "state", filter=portable)
            tar.add(HOME / "work", "work", filter=portable)
    finally:
        shutil.rmtree(HOME)


def make_state(muster: str) -> None:
    with daemon(muster, "catalog start --name first --listen 127.0.0.1:0") as catalog:
        call(muster, f"catalog put greeting hello --catalog {catalog}")
    with daemon(muster, "master --project lab --listen 127.0.0.1:0 --share none") as master:
        # Tasks 1 to 3 end, and their results stay at the master. Tasks 4 and 5 wait.
        submit_copies(muster, "finished")
        call(muster, "submit -- sh -c 'echo complaint >&2; exit 3'")
        parent = "--parent" if "--parent" in call(muster, "foreman --help") else "--superior"
        with (
            daemon(muster, f"foreman --site far --listen 127.0.0.1:0 --share none {parent} {master}") as foreman,
            daemon(muster, f"worker {foreman} --site far --name node --share none"),
        ):
            wait_until("the tasks end", lambda: json.loads(call(muster, "status --json"))["tasks"]["undelivered"] == 3)
        submit_copies(muster, "waiting")
        if "backup" in call(muster, "master --help"):
            call(muster, "master backup lab.backup")
    if "--joblog" in call(muster, "run --help"):
        call(muster, "run --joblog jobs -- echo ::: a b")


def submit_copies(muster: str, prefix: str) -> None:
    """Submits tasks that append a line to a file, and deletes the inputs, so that only the master has them."""
    for size, lines in LINES.items():
        name = f"{prefix}-{size}"
        Path(name).write_text(f"{name}\n" * lines)
        call(muster, f"submit --input {name} --output {name}.out -- sh -c 'echo end | cat {name} - > {name}.out'")
        Path(name).unlink()


def portable(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return None if Path(entry.name).name in OMITTED else entry


def call(muster: str, line: str) -> str:
    return subprocess.check_output([muster, *shlex.split(line)], stdin=subprocess.DEVNULL, text=True, timeout=300).strip()


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)


@contextmanager
def daemon(muster: str, line: str) -> Iterator[str | None]:
    """Runs a daemon. Yields its address if it listens."""
    port, listens = HOME / "port", "--listen" in line
    port.unlink(missing_ok=True)
    with subprocess.Popen([muster, *line.split(), *[f"--port-file={port}"] * listens]) as process:
        try:
            if listens:
                wait_until(f"`{line}` listens", lambda: process.poll() is not None or port.exists() and port.read_text())
                assert process.poll() is None, f"`{line}` has exited"
            yield f"127.0.0.1:{port.read_text().strip()}" if listens else None
        finally:
            process.terminate()


if __name__ == "__main__":
    main()
