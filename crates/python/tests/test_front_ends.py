"""One task gives the same bytes, mode and time through every front end."""

from __future__ import annotations

import subprocess
from pathlib import Path

import muster
import pytest
import work_queue
from conftest import start_daemons
from muster import _binary

LINE = "printf 'a\\\\000b' > out; chmod 640 out; touch -d @1577836800 out"


def test_a_task_gives_the_same_file_through_every_front_end() -> None:
    def run(*words: str) -> None:
        subprocess.run([_binary.find(), *words], check=True, timeout=120)

    def through_python() -> None:
        with muster.connect("p") as queue:
            queue.wait_for(queue.submit(LINE, output="out"), 60).check()

    def through_work_queue() -> None:
        queue, task = work_queue.WorkQueue(port=0), work_queue.Task(LINE)
        task.specify_output_file("out")
        queue.submit(task)
        with subprocess.Popen([_binary.find(), "worker", f"127.0.0.1:{queue.port}"]) as worker:
            assert queue.wait(120).return_status == 0
            worker.terminate()

    Path("Makeflow").write_text("out: make-out\n\tsh make-out\n")
    Path("make-out").write_text(LINE)
    front_ends = {
        "bash": lambda: subprocess.run(["bash", "-c", LINE], check=True),
        "run": lambda: run("run", "--output", "out", LINE),
        "run --on": lambda: run("run", "--on", "p", "--output", "out", LINE),
        "submit and wait": lambda: (run("submit", "--output", "out", LINE), run("wait", "last")),
        "makeflow --on": lambda: run("makeflow", "--on", "p"),
        "Python": through_python,
        "Work Queue": through_work_queue,
    }
    daemons, found = start_daemons(), {}
    try:
        for name, front_end in front_ends.items():
            front_end()
            out = Path("out")
            found[name] = (out.read_bytes(), oct(out.stat().st_mode), out.stat().st_mtime)
            out.unlink()
    finally:
        for daemon in daemons:
            daemon.terminate()
            daemon.wait(120)

    assert found == dict.fromkeys(front_ends, found["bash"])


def test_open_tasks_that_return_one_name_keep_both_versions(federation: muster.Federation) -> None:
    gate = f"until [ -e {Path('go').resolve()} ]; do sleep 0.05; done"
    federation.submit_all(muster.Task(f"{gate}; echo {n} > same", output="same") for n in range(2))
    Path("go").touch()
    with pytest.warns(UserWarning, match="both returned .*same"):
        results = list(federation.as_completed(timeout=120))
    assert sorted(result.ok for result in results) == [False, True]
    assert sorted(result.outputs["same"].read_text() for result in results) == ["0\n", "1\n"]
