"""Workers whose Python is bare, of another version, or missing."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import muster
import pytest
from conftest import until

#: Runs its program as a Python of another version would.
OTHER_VERSION = f"""#!/bin/sh
echo >> "$0.starts"; program=$3; shift 3
exec {sys.executable} -u -c "import sys; sys.version_info = (3, 2, 0); exec(sys.argv.pop(1))" "$program" "$@"
"""
#: Runs without installed packages.
BARE = f'#!/bin/sh\nexec {sys.executable} -I -S "$@"\n'
#: Tells its calls that it has started them.
MARKED = f'#!/bin/sh\nSTARTED_AS=MARK exec {sys.executable} "$@"\n'
#: Runs the text after `-c` as a Python of another version would.
OLD = f'#!/bin/sh\nexec {sys.executable} -c "import sys; sys.version_info = (3, 2, 0); exec(sys.argv[-1])" "$@"\n'


@pytest.fixture
def queue():
    with muster.Queue("p", port=0) as made:
        yield made


@contextlib.contextmanager
def daemon(*words, **variables):
    with subprocess.Popen([os.environ["MUSTER_BIN"], *words], env={**os.environ, **variables}, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


def worker(port, name, interpreter, program="the-python"):
    """Runs a worker that finds this script as `program`."""
    Path(name).mkdir()
    if interpreter is not None:
        Path(name, program).write_text(interpreter)
        Path(name, program).chmod(0o755)
    words = "worker", f"127.0.0.1:{port}", "--cores", "1", "--name", name, "--state-dir", f"{name}-state"
    return daemon(*words, PATH=f"{Path(name).resolve()}:/usr/bin:/bin")


def double(value):
    return 2 * value


@pytest.mark.parametrize("has_foreman", [False, True])
def test_calls_go_to_the_workers_that_can_run_them(queue, has_foreman):
    with contextlib.ExitStack() as stack:
        port = queue.port
        if has_foreman:
            stack.enter_context(
                daemon("foreman", "--site", "s", "--parent", f"127.0.0.1:{port}", "--listen", "127.0.0.1:0", "--port-file", "port")
            )
            until("it listens", lambda: Path("port").exists() and Path("port").read_text())
            port = int(Path("port").read_text())
        for name, interpreter in {"other": OTHER_VERSION, "none": None, "bare": BARE}.items():
            stack.enter_context(worker(port, name, interpreter))
        until("they are connected", lambda: queue.stats().workers == 3)
        with queue.executor(python="the-python") as executor:
            assert list(executor.map(lambda value: 2 * value, range(60), timeout=120)) == list(range(0, 120, 2))
        assert 1 <= Path("other/the-python.starts").read_text().count("\n") < 15


def test_the_program_is_told_if_no_worker_can_run_its_calls(queue, capsys):
    with worker(queue.port, "other", OTHER_VERSION), queue.executor(python="the-python") as executor:
        for _ in range(2):
            with pytest.raises(muster.WrongPython, match=r"3\.2"):
                executor.submit(abs, -1).result(120)
        with worker(queue.port, "bare", BARE):
            until("it is connected", lambda: queue.stats().workers == 2)
            assert executor.submit(abs, -1).result(120) == 1
        future = executor.submit(abs, -2)
        until("it is said", lambda: "no worker can run them" in capsys.readouterr().err)
        with worker(queue.port, "again", BARE):
            assert future.result(120) == 2


@pytest.mark.parametrize(
    ("own", "python", "expected"),
    [(MARKED, None, "own"), (None, None, "worker"), (OLD, None, "worker"), ("#!/missing", None, "worker"), (MARKED, "python3", "worker")],
    ids=["seen", "missing", "other-version", "broken", "named"],
)
def test_a_worker_prefers_the_interpreter_of_the_program(queue, monkeypatch, own, python, expected):
    path = Path("own interpreter").resolve()
    if own is not None:
        path.write_text(own.replace("MARK", "own"))
        path.chmod(0o755)
    monkeypatch.setattr(sys, "executable", str(path))
    with worker(queue.port, "w", MARKED.replace("MARK", "worker"), "python3"), queue.executor(python=python) as executor:
        assert executor.submit(os.getenv, "STARTED_AS").result(120) == expected


def test_the_program_is_told_if_neither_interpreter_fits(queue, monkeypatch):
    monkeypatch.setattr(sys, "executable", "/no/such/python")
    with worker(queue.port, "other", OTHER_VERSION, "python3"), queue.executor() as executor:
        with pytest.raises(muster.WrongPython, match=r"3\.2"):
            executor.submit(abs, -1).result(120)


def test_listings_show_the_name_of_the_function(queue):
    with queue.executor() as executor:
        executor.submit(double, "x" * 500)
        queue.flush()
        listed = subprocess.check_output([os.environ["MUSTER_BIN"], "status", "--project", "p", "--tasks"], text=True)
        executor.kill_workers()
    assert "double" in listed and len(listed) < 400, listed
