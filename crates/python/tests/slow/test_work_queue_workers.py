"""Starts workers as users of Work Queue do: with `work_queue_worker` and with factories."""

from __future__ import annotations

import http.server
import json
import os
import shlex
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from conftest import marked, python, until
from work_queue import Factory, Task, WorkQueue


@pytest.fixture
def queue(home):
    with WorkQueue(0) as made:
        yield made


def test_a_factory_keeps_workers(queue: WorkQueue) -> None:
    factory = Factory("local", manager_host_port=f"127.0.0.1:{queue.port}")
    factory.min_workers, factory.max_workers, factory.cores = 1, 3, 2
    with pytest.raises(AttributeError, match="no option"):
        factory.colour = "red"
    with pytest.raises(AttributeError):
        factory.nonsense
    factory.start()
    with pytest.raises(RuntimeError, match="already started"):
        factory.start()
    until("there is one", lambda: queue.stats.workers_connected == 1)
    until("it says what it has", lambda: queue.stats.total_cores == 2)
    with pytest.raises(AttributeError, match="while the factory runs"):
        factory.scratch_dir = "/tmp"
    address = f"127.0.0.1:{queue.port}"
    (pid,) = [pid for pid in marked(address) if "worker" in words_of(pid)]
    os.kill(pid, 9)
    until("it is replaced", lambda: any(other != pid and "worker" in words_of(other) for other in marked(address)))
    factory.max_workers = 2
    factory.min_workers = 2
    until("there are two", lambda: queue.stats.workers_connected == 2)
    factory.stop()
    # The killed one is missed after twenty seconds of silence.
    until("there are none", lambda: queue.stats.workers_connected == 0, 60)
    with pytest.raises(RuntimeError, match="not yet started"):
        factory.stop()
    with pytest.raises(ValueError, match="must be specified"):
        Factory("local")


def command(name: str, *words: str) -> list[str]:
    return [sys.executable, "-c", f"from work_queue._commands import {name}; {name}()", *words]


def words_of(pid: int) -> list[str]:
    return Path(f"/proc/{pid}/cmdline").read_text().split("\0")


def test_no_worker_of_a_factory_outlives_its_program(queue: WorkQueue) -> None:
    address = f"127.0.0.1:{queue.port}"
    program = python(f"""
import time, work_queue
factory = work_queue.Factory(manager_host_port="{address}")
factory.min_workers = 1
factory.start()
time.sleep(600)
""")
    until("there is one", lambda: queue.stats.workers_connected == 1)
    program.kill()
    program.communicate()
    until("there is none", lambda: not marked(address))


def test_a_factory_waits_for_its_manager_and_ends_no_worker_that_is_busy(home: Path) -> None:
    factory = Factory(manager_name="late", log_file="factory.log")
    assert "not started" in repr(factory)
    factory.min_workers, factory.max_workers, factory.workers_per_cycle = 0, 3, 3
    with factory:
        until("it has looked", lambda: "late" in Path("factory.log").read_text())
        with WorkQueue(0, "late") as queue:
            gate = Path.cwd() / "gate"
            for number in range(3):
                queue.submit(Task(f"while [ {number} = 0 ] && [ ! -e {gate} ]; do sleep 0.05; done"))
            assert {task.id for task in (queue.wait(120), queue.wait(120)) if task is not None} == {2, 3}
            until("the idle ones have gone", lambda: queue.stats.workers_connected == 1)
            gate.touch()
            task = queue.wait(120)
            assert task is not None and task.id == 1 and task.total_submissions == 1


def test_workers_are_admitted_by_the_password(home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    right, wrong = tmp_path / "right", tmp_path / "wrong"
    right.write_text("correct horse battery staple\n")
    wrong.write_text("something else\n")
    command = [sys.executable, "-c", "from work_queue._commands import worker; worker()"]
    with WorkQueue(0) as queue:
        assert queue.specify_password_file(str(right))
        # Another host has nothing of this one but the file.
        monkeypatch.setenv("HOME", str(tmp_path / "elsewhere"))
        words = [*command, "127.0.0.1", str(queue.port), "--cores", "1", "-d", "all", "-o", str(tmp_path / "log")]
        stranger = subprocess.Popen([*words, "--password", str(wrong)])
        friend = subprocess.Popen([*words, "-P", str(right), "-s", str(tmp_path)])
        try:
            queue.submit(Task("echo $HOME"))
            task = queue.wait(120)
            assert task is not None and task.output == f"{tmp_path / 'elsewhere'}\n"
            assert queue.stats.workers_connected == 1
            environ = Path(f"/proc/{friend.pid}/environ").read_bytes() + Path(f"/proc/{friend.pid}/cmdline").read_bytes()
            assert b"battery" not in environ
        finally:
            for process in (stranger, friend):
                process.terminate()
            for process in (stranger, friend):
                process.wait(120)
        keys = next((tmp_path / "elsewhere/.local/state/muster/passwords").iterdir())
        assert (keys / "authority.key").stat().st_mode & 0o777 == 0o600
    with WorkQueue(0) as queue, pytest.raises(ValueError, match="empty"):
        queue.specify_password("")


def test_the_commands_that_launchers_call(queue: WorkQueue, tmp_path: Path) -> None:
    queue.specify_name("launched")
    work = [*command("worker", "-N", "launched", "-t", "10", "--cores", "1", "--memory", "500", "--disk", "500", "-b", "5")]
    with subprocess.Popen(work) as worker:
        queue.submit(Task("echo $MEMORY"))
        task = queue.wait(120)
        assert task is not None and task.return_status == 0
        told = subprocess.run(command("status"), capture_output=True, text=True, check=True).stdout.splitlines()
        assert told[0].split() == ["PROJECT", "HOST", "WAITING", "RUNNING", "COMPLETE", "WORKERS"]
        assert told[1].split() == ["launched", "launched", "0", "0", "1", "1"]
        told = subprocess.run(command("status", "-W", "127.0.0.1", str(queue.port)), capture_output=True, text=True)
        assert "home" in told.stdout.splitlines()[1]
        told = subprocess.run(command("status", "-l", "-M", "launched"), capture_output=True, text=True)
        assert json.loads(told.stdout)[0]["tasks"]["accounted"] == 1
        assert worker.wait(120) == 0, "it leaves when there is nothing to do"
    fewer = command("factory", "-T", "local", "-M", "launched", "-w", "1", "-W", "1", "--factory-timeout", "2")
    with subprocess.Popen(fewer) as factory:
        queue.submit(Task("true"))
        assert queue.wait(120) is not None
        assert factory.wait(120) == 0
    for words, sentence, code in (
        (command("worker"), "HOST PORT", 2),
        (command("worker", "-N", "any.*"), "-C", 2),
        (command("worker", "--foreman", "x", "h", "1"), "muster foreman", 2),
        (command("worker", "-P", "/no/file", "h", "1"), "/no/file", 2),
        (command("worker", "--cores", "some", "h", "1"), "`all`", 2),
        (command("factory", "-T", "mesos", "-M", "x"), "muster pool add command", 2),
        (command("factory", "-M", "any.*"), "exact name", 2),
        (command("status", "-T"), "muster status --tasks", 2),
    ):
        told = subprocess.run(words, capture_output=True, text=True)
        assert told.returncode == code and sentence in told.stderr, told.stderr


@pytest.mark.parametrize("kind, words", [("worker", ["-M", "again", "--memory", "1000"]), ("factory", ["-C", "factory.jx"])])
def test_workers_wait_for_a_name_serve_each_run_and_count_memory_as_tasks_do(kind, words):
    Path("factory.jx").write_text('{"manager-name": "again", "min-workers": 0, "workers-per-cycle": 0, "memory": 2*500,}')
    with subprocess.Popen(command(kind, *words)) as process:
        try:
            for _ in range(2):
                with WorkQueue(0, "again") as queue:
                    task = Task("true")
                    task.specify_memory(1000)
                    queue.submit(task)
                    assert queue.wait(120).return_status == 0
        finally:
            process.terminate()


@pytest.mark.parametrize("value", ['"1"', "1.5", "-2", "[1]"])
def test_a_factory_refuses_a_setting_of_the_wrong_type(value):
    Path("factory.jx").write_text(f'{{"manager-name": "x", "max-workers": {value}}}')

    done = subprocess.run(command("factory", "-C", "factory.jx"), capture_output=True, text=True, timeout=120)

    assert done.returncode == 2 and "max-workers must be" in done.stderr


@pytest.fixture
def original_catalog():
    """Yields the port of a server with the `Server` header of Work Queue's catalog."""
    handler = type("Handler", (http.server.SimpleHTTPRequestHandler,), {"server_version": "catalog_server"})
    with http.server.HTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


@pytest.mark.parametrize(
    "line",
    [
        "worker --single-shot --cores 1 --cores 3 --feature a --gpus -1 --connect-timeout 1h 127.0.0.1:{port}",
        "worker --cores 3 --feature a -M lab -C 127.0.0.1:{catalog}",
        "factory -M lab -w 0 -E '--cores 3 -d all --feature=a'",
        "factory -M lab -w 0 -C factory.jx",
    ],
)
def test_a_start_line_gives_a_worker_with_the_requested_cores_and_feature(line, original_catalog):
    Path("factory.jx").write_text('{"worker-extra-options": "--cores 3 --feature a"}')
    task = Task("echo $CORES")
    task.specify_cores(3)
    task.specify_feature("a")
    queue = WorkQueue(0, "lab")
    with subprocess.Popen(command(*shlex.split(line.format(port=queue.port, catalog=original_catalog)))) as process:
        try:
            with queue:
                queue.submit(task)
                assert queue.wait(120).output == "3\n"
            if "--single-shot" in line:
                assert process.wait(120) == 0
        finally:
            process.terminate()
