"""A program that is started again continues its tasks with keys, and reads the events of its project."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Callable, Iterator

import muster
import pytest
from conftest import until
from muster import Task, _binary


@pytest.fixture(params=["a master of another process", "a master of its own"])
def open_queue(request: pytest.FixtureRequest, home: Path) -> Iterator[Callable[[], muster.Queue]]:
    if request.param == "a master of its own":
        yield lambda: muster.Federation.local(project="p", workers=2)
        return
    master = subprocess.Popen([_binary.find(), "master", "--project", "p", "--listen", "127.0.0.1:0", "--port-file", "port"])
    until("the master listens", lambda: Path("port").exists() and Path("port").read_text().strip())
    worker = subprocess.Popen([_binary.find(), "worker", f"127.0.0.1:{Path('port').read_text().strip()}", "--cores", "2"])
    yield lambda: muster.connect("p")
    for process in (worker, master):
        process.terminate()
        process.wait(120)


def chain(queue: muster.Queue, first: int = 0, gated: int = 0) -> list[Task]:
    """Submits steps that each add a random number to the file of the one before. One waits for the file ``go``."""
    tasks: list[Task] = []
    for step in range(first, 3):
        gate = f"until [ -e {Path('go').resolve()} ]; do sleep 0.05; done;" if step == gated else ""
        before = tasks[-1].output("out") if tasks else Path(f"{step - 1}.txt") if step else b""
        command = f"{gate} (cat in; echo $(od -An -N8 -tx8 /dev/urandom)) > out"
        tasks.append(queue.submit(command, input={"in": before}, output={"out": f"{step}.txt"}, key=f"step {step}", category="steps"))
    queue.flush()
    return tasks


def finish(queue: muster.Queue, tasks: list[Task]) -> list[int]:
    """Lets the steps end, checks that they continue each other, and returns the master's numbers."""
    Path("go").touch()
    results = {result.id: result for result in queue.as_completed(timeout=120)}
    lines = [Path(f"{step}.txt").read_text().splitlines() for step in range(3)]
    assert len(lines[2]) == 3 and lines[:2] == [lines[2][:1], lines[2][:2]]
    assert queue.empty()
    return [results[task.id].check().task_number for task in tasks]


def test_open_tasks_are_continued_also_if_an_input_is_a_file_by_now(open_queue: Callable[[], muster.Queue]) -> None:
    with open_queue() as queue:
        assert queue.wait_for(chain(queue, gated=1)[0], 60).ok

    with open_queue() as queue:
        assert finish(queue, chain(queue, first=1, gated=1)) == [2, 3]
        assert queue.stats().submitted == 3
        assert [event["task"] for event in queue.events() if event["event"] == "task_ended"] == [1, 2, 3]


def test_successors_of_a_task_that_runs_again_are_replaced(open_queue: Callable[[], muster.Queue]) -> None:
    with open_queue() as queue:
        assert queue.wait_for(chain(queue, gated=1)[0], 60).ok

    with open_queue() as queue:
        assert finish(queue, chain(queue, gated=1)) == [4, 5, 6]
        assert queue.stats().phases["done"] == 4
        until("no result is left", lambda: queue.stats().raw["tasks"]["undelivered"] == 0)


def test_another_command_is_another_task(open_queue: Callable[[], muster.Queue]) -> None:
    with open_queue() as queue:
        queue.submit("sleep 600", key="same", category="c")

    with open_queue() as queue:
        assert queue.wait_for(queue.submit("echo new", key="same", category="c"), 60).stdout == "new\n"


def test_a_task_with_corrected_options_updates_the_earlier_one(open_queue: Callable[[], muster.Queue]) -> None:
    command = f"until [ -e {Path('go').resolve()} ]; do sleep 0.05; done; echo ran"
    with open_queue() as queue:
        queue.submit(command, key="same", category="c", time_limit=600)

    with open_queue() as queue:
        corrected = queue.submit(command, key="same", category="c", time_limit=900)
        queue.flush()
        Path("go").touch()
        assert queue.wait_for(corrected, 60).stdout == "ran\n"
        assert queue.stats().phases["cancelled"] == 0


def test_an_update_makes_a_task_fit(open_queue: Callable[[], muster.Queue]) -> None:
    with open_queue() as queue:
        task = queue.submit("echo ran", cores=500)
        assert queue.update(task, cores=1) == 1
        assert queue.wait_for(task, 60).stdout == "ran\n"


def test_each_key_gives_one_result_after_a_failure_of_the_program(open_queue: Callable[[], muster.Queue]) -> None:
    def submit(queue: muster.Queue, count: int) -> list[Task]:
        return [queue.submit(f"echo {n} >> {Path('ran').resolve()}; echo {n}", key=str(n)) for n in range(count)]

    with pytest.raises(KeyboardInterrupt), open_queue() as queue:
        tasks = submit(queue, 6)
        queue.wait_for(tasks[0], 60)
        until("all have ended", lambda: all(task.result for task in tasks))
        raise KeyboardInterrupt

    with open_queue() as queue:
        submit(queue, 4)
        assert sorted(int(result.stdout) for result in queue.as_completed(timeout=120)) == [0, 1, 2, 3]
        assert queue.wait_for(submit(queue, 1)[0], 60).stdout == "0\n"
    assert len(Path("ran").read_text().split()) == 6


def test_a_program_that_submits_no_key_gets_the_results_that_were_not_taken() -> None:
    with muster.Federation.local(project="p", workers=1) as queue:
        tasks = [queue.submit(f"echo {n}", key=str(n)) for n in range(3)]
        queue.wait_for(tasks[1], 60)
        until("all have ended", lambda: all(task.result for task in tasks))

    with muster.Federation.local(project="p", workers=1) as queue:
        assert len(queue) == 2
        assert sorted(result.stdout for result in queue.as_completed(timeout=120)) == ["0\n", "2\n"]


def test_two_open_tasks_cannot_share_a_key(federation: muster.Federation) -> None:
    federation.submit("sleep 600", key="same")
    second = federation.wait_for(federation.submit("sleep 600", key="same"), 60)
    assert second.status == "refused" and "same key" in second.error


def test_key_is_still_a_parameter_of_map(federation: muster.Federation) -> None:
    assert [result.stdout for result in federation.map("echo {key}", key=["a", "b"]).results()] == ["a\n", "b\n"]


def test_a_queue_without_a_project_has_no_events(federation: muster.Federation) -> None:
    with pytest.raises(muster.MusterError, match="no project"):
        list(federation.events())
