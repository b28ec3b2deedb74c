"""Every test has a home of its own, so that nothing of the user's is touched and nothing is left."""

from __future__ import annotations

import gc
import os
import runpy
import shutil
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Callable, Iterator

import muster
import pytest
from muster import _binary

reserve_port = runpy.run_path(str(Path(__file__).resolve().parents[3] / "tests/batch/ports.py"))["reserve_port"]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--sequences", type=int, default=4, help="the number of seeds of a model test")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "sequence" in metafunc.fixturenames:
        metafunc.parametrize("sequence", range(metafunc.config.getoption("sequences", 4)))


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    place = tmp_path / "home"
    place.mkdir()
    for name in list(os.environ):
        if name.startswith(("MUSTER_", "XDG_", "WORK_QUEUE_", "TCP_")) and name != "MUSTER_BIN":
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(place))
    work = tmp_path / "work"
    work.mkdir()
    monkeypatch.chdir(work)
    return place


@pytest.fixture
def federation(home: Path) -> Iterator[muster.Federation]:
    with muster.Federation.local(sites=1, workers=2) as made:
        yield made


@pytest.fixture
def lab(home: Path) -> Iterator[None]:
    with running_site():
        yield


def until(what: str, true_yet: Callable[[], object], seconds: float = 120.0) -> None:
    """Looks every few milliseconds until it is true."""
    end = time.monotonic() + seconds
    while not true_yet():
        assert time.monotonic() < end, f"never: {what}"
        time.sleep(0.005)


class Interruption(Exception):
    """What a signal raises in :func:`interrupting`."""


@contextmanager
def interrupting() -> Iterator[None]:
    """Raises :class:`Interruption` every few milliseconds in whatever waits for a task, and nowhere else."""
    pause, on = 0.003, True

    def interrupt(_: int, frame: FrameType | None) -> None:
        try:
            while frame is not None:
                package = Path(frame.f_code.co_filename).parent.name
                if frame.f_code.co_name == "wait" and package in ("muster", "work_queue"):
                    raise Interruption
                frame = frame.f_back
        finally:
            # Only now, or a slow machine would interrupt the interruption, without end.
            if on:
                signal.setitimer(signal.ITIMER_REAL, pause)

    # A collection during a wait would run the finalizers of other tests' objects there, and Python
    # cannot raise an exception from a finalizer.
    gc.disable()
    before = signal.signal(signal.SIGALRM, interrupt)
    signal.setitimer(signal.ITIMER_REAL, pause)
    try:
        yield
    finally:
        on = False
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
        gc.enable()


def marked(mark: str) -> list[int]:
    """The living processes that have ``mark`` in their environment or words."""
    found = []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and int(entry.name) != os.getpid():
            try:
                text = (entry / "environ").read_bytes() + (entry / "cmdline").read_bytes()
                state = (entry / "stat").read_text().rsplit(")", 1)[1].split()[0]
            except OSError:
                continue
            if mark.encode() in text and state != "Z":
                found.append(int(entry.name))
    return found


def python(script: str, **options: object) -> subprocess.Popen[str]:
    """Another Python that runs ``script``, and hears Ctrl-C also where this one was started in the background."""
    words = [sys.executable, "-c", script]

    def listen() -> None:
        signal.signal(signal.SIGINT, signal.SIG_DFL)

    return subprocess.Popen(  # type: ignore[call-overload,no-any-return]
        words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, preexec_fn=listen, **options
    )


def packed_environment(place: Path) -> Path:
    """An environment with a module of its own, packed as venv-pack does it."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", "--symlinks", place / "env"], check=True)
    modules = next((place / "env" / "lib").glob("python*/site-packages"))
    (modules / "only_there.py").write_text("VALUE = 7\n")
    (place / "env" / "bin" / "activate").write_text("VIRTUAL_ENV=$0; PATH=$0/bin:$PATH; export VIRTUAL_ENV PATH\n")
    subprocess.run(["tar", "-czf", place / "env.tar.gz", "-C", place / "env", "."], check=True)
    return place / "env.tar.gz"


def shell(line, status=0, **options):
    """Runs a line in which ``muster`` is the program under test, and checks its exit status."""
    line = f'muster() {{ command "${{MUSTER_BIN:-muster}}" "$@"; }}; {line}'
    done = subprocess.run(["bash", "-c", line], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=240, **options)
    assert done.returncode == status, done.stderr
    return done


def require(*programs):
    for program in programs:
        if shutil.which(program) is None:
            pytest.skip(f"{program} is not installed")


@contextmanager
def running_site(hidden=None):
    """Runs the project ``lab`` with a foreman and a worker. The worker finds the directory ``hidden`` empty."""
    binary, daemons, apart = os.environ.get("MUSTER_BIN", "muster"), [], []
    if hidden is not None:
        user = ["--map-root-user"] if os.geteuid() else []
        apart = ["unshare", *user, "--mount", "sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', hidden]
        if subprocess.run([*apart, "true"], check=False).returncode:
            pytest.skip("mount namespaces are not allowed")

    def listen(role, *words):
        port = Path.home() / f"{role}.port"
        daemons.append(subprocess.Popen([binary, role, *words, "--listen=127.0.0.1:0", "--port-file", port], cwd="/"))
        until(f"the {role} listens", lambda: port.exists() and port.read_text())
        return f"127.0.0.1:{port.read_text().strip()}"

    try:
        foreman = listen("foreman", "--site=campus", "--parent", listen("master", "--project=lab"))
        daemons.append(subprocess.Popen([*apart, binary, "worker", foreman, "--site=campus", "--cores=2"], cwd="/"))
        yield
    finally:
        for daemon in daemons:
            daemon.kill()
            daemon.wait()


def start_daemons() -> list[subprocess.Popen[bytes]]:
    """Starts the project ``p`` with one worker."""
    master = subprocess.Popen([_binary.find(), "master", "--project", "p", "--listen", "127.0.0.1:0", "--port-file", "port"])
    until("the master listens", lambda: Path("port").exists() and Path("port").read_text().strip())
    return [subprocess.Popen([_binary.find(), "worker", f"127.0.0.1:{Path('port').read_text().strip()}", "--cores", "3"]), master]
