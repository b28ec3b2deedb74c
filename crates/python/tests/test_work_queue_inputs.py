"""A task of Work Queue has its inputs as they were at its submit."""

from pathlib import Path

import pytest
from work_queue import Factory, Task, WorkQueue


@pytest.fixture
def working(home):
    with WorkQueue(0) as queue:
        factory = Factory(manager=queue)
        factory.min_workers = factory.max_workers = 1
        with factory:
            yield queue


@pytest.mark.parametrize("size", [1, 1_000_000])
def test_an_input_may_be_reused_or_deleted_after_submit(working: WorkQueue, tmp_path: Path, size) -> None:
    (tmp_path / "parts").mkdir()
    path = tmp_path / "parts" / "part"
    for digit in "012345":
        path.write_text(digit * size)
        task = Task("head -c 1 input" if digit < "3" else "head -c 1 input/part")
        task.specify_input_file(str(path if digit < "3" else path.parent), "input")
        working.submit(task)
    path.unlink()
    assert sorted(working.wait(120).output for _ in range(6)) == list("012345")


def test_an_open_file_in_an_input_directory_is_warned_of(working: WorkQueue, tmp_path: Path, capfd, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("parts").mkdir()
    task = Task("true")
    task.specify_input_file("parts")
    with open("parts/late", "w") as late:
        late.write("t=300")
        working.submit(task)
    monkeypatch.chdir("/")
    assert working.wait(120) is task and "parts/late changed after submit" in capfd.readouterr().err


def test_an_input_that_was_still_being_written_is_warned_of(working: WorkQueue, tmp_path: Path, capfd) -> None:
    def submit(name: str) -> None:
        task = Task("cat input")
        task.specify_input_file(str(tmp_path / name), "input")
        working.submit(task)

    (tmp_path / "reused").write_text("first")
    submit("reused")
    with open(tmp_path / "late", "w") as late:
        late.write("t=300")
        submit("late")
    measured = [working.wait(120).resources_measured for _ in range(2)]
    assert (measured[0].command, measured[0].category) == ("cat input", "default")
    said = capfd.readouterr().err
    assert said.count("changed after submit") == 1 and "late changed" in said
