"""Python functions at the workers of a queue."""

from __future__ import annotations

import concurrent.futures
import logging
import multiprocessing
import os
import subprocess
import sys
import textwrap
import time
from pathlib import Path
from typing import Iterator

import cloudpickle
import muster
import pytest
from conftest import packed_environment, python, until


@pytest.fixture
def executor(home: Path) -> Iterator[muster.Executor]:
    with muster.Federation.local(sites=0, workers=1) as federation, federation.executor() as made:
        yield made


def run(script: str) -> str:
    """What a program prints that has an executor at a worker of a federation, and one at a worker that was started apart."""
    Path("script.py").write_text(textwrap.dedent(script))
    process = python("import runpy; runpy.run_path('script.py', run_name='__main__')")
    out, err = process.communicate(timeout=120)
    assert process.returncode == 0, err
    return out


def test_what_is_defined_in_the_program_can_be_called_and_comes_back(home: Path) -> None:
    out = run("""
        import functools, muster

        class Galaxy:
            seen = []
            __slots__ = ("number",)
            def __init__(self, number): self.number = number

        @functools.lru_cache(maxsize=None)
        def ways(steps): return 1 if steps < 2 else ways(steps - 1) + ways(steps - 2)

        @functools.singledispatch
        def area(shape): return "any"
        @area.register
        def _(shape: int): return "int"

        class Circle:
            @functools.cached_property
            def size(self): return 7

        class Odd(Exception):
            def __init__(self, one, two): super().__init__("odd"); self.two = two
        def fail(): raise Odd(1, 2)

        with muster.Federation.local(workers=1) as federation, federation.executor() as executor:
            for galaxy in executor.map(Galaxy, range(3)):
                Galaxy.seen.append(galaxy.number)
                assert type(galaxy) is Galaxy
            print(Galaxy.seen, executor.submit(ways, 10).result(), executor.submit(area, 3).result())
            print(executor.submit(lambda: Circle().size).result(), executor.submit(lambda: ways).result() is ways)
            def area(shape): return "other"
            print(executor.submit(area, 3).result())
            error = executor.submit(fail).exception()
            print(type(error) is Odd, error.two, "def fail(): raise Odd(1, 2)" in str(error.__cause__))
        """)
    assert out == "[0, 1, 2] 89 int\n7 True\nother\nTrue 2 True\n"


def test_an_initializer_of_the_program_is_called_and_no_call_changes_the_next(home: Path) -> None:
    out = run("""
        import sys, typing, muster

        class Row(typing.NamedTuple):
            name: str
            width: int = 3

        class Counter:
            count = 0
            def add(self, value):
                self.count += 1
                return self.count, value

        def begin(value):
            global prepared
            prepared = scale * value

        def work(value): return Row(str(value), prepared)

        def ask_others(value):
            with muster.Executor(1, python=sys.executable) as executor:
                return executor.submit(abs, value).result()

        scale = 10
        with muster.Federation.local(workers=1) as federation, federation.executor(initializer=begin, initargs=(2,)) as executor:
            print(executor.submit(work, 1).result(), list(executor.map(Counter().add, "ab")), executor.submit(ask_others, -5).result())
        """)
    assert out == "Row(name='1', width=20) [(1, 'a'), (1, 'b')] 5\n"


def test_a_function_of_this_host_has_the_surroundings_of_the_program(executor: muster.Executor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PLACE", "here")
    Path("given").write_text("given")
    seen = executor.submit(lambda: (os.getcwd(), os.environ["PLACE"], Path("given").read_text())).result(120)
    assert seen == (os.getcwd(), "here", "given")
    Path("settings.py").write_text("GRAVITY = 9.81\ndef weight(mass):\n    return mass * GRAVITY\n")
    monkeypatch.syspath_prepend(str(Path.cwd()))
    import settings  # type: ignore[import-not-found]

    settings.GRAVITY = 2.0
    assert executor.submit(settings.weight, 3).result(120) == 6.0
    settings.GRAVITY = 3.0
    assert executor.submit(settings.weight, 3).result(120) == 9.0
    with multiprocessing.Manager() as manager:
        queue = manager.Queue()
        executor.submit(lambda given: given.put(5), queue).result(120)
        assert queue.get() == 5


def test_what_a_function_prints_appears_here(executor: muster.Executor, capsys: pytest.CaptureFixture[str]) -> None:
    def speak() -> int:
        print("said")
        sys.stderr.write("told\n")
        return 3

    assert executor.submit(speak).result(120) == 3
    assert capsys.readouterr() == ("said\n", "told\n")


def test_files_go_along_and_come_back(executor: muster.Executor) -> None:
    here = os.getcwd()
    Path("common").write_text("common")

    def work(name: str) -> list[str]:
        assert os.getcwd() != here
        Path("result").write_text(Path("common").read_text() + os.environ["MORE"] + name)
        return sorted(name for name in os.listdir() if not name.startswith("."))

    for which in (executor, muster.Executor(1)):
        own = which.with_files(inputs=["common"], outputs={"result": "kept/result"}, env={"MORE": " and "})
        assert own.submit(work, name="more").result(120) == ["common", "result"]
        assert Path("kept/result").read_text() == "common and more"
        Path("kept/result").unlink()
        assert which.submit(lambda: "MORE" in os.environ).result(120) is False
        assert isinstance(own.submit(len, "abc").exception(120), Exception), "there is no result"
    which.shutdown()


def test_modules_registered_by_value_go_along(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # A module there counts as installed, so it is not sent by itself.
    Path("site-packages").mkdir()
    Path("site-packages/helper.py").write_text("FACTOR = 2\ndef double(x):\n    return x * FACTOR\n")
    monkeypatch.syspath_prepend(str(Path("site-packages").absolute()))
    import helper  # type: ignore[import-not-found]

    with muster.Queue(port=0) as queue:
        words = [os.environ["MUSTER_BIN"], "worker", f"127.0.0.1:{queue.port}", "--state-dir", str(home / "worker")]
        with subprocess.Popen(words, stderr=subprocess.DEVNULL) as worker, queue.executor(python=sys.executable) as executor:
            with pytest.raises(ModuleNotFoundError):
                executor.submit(helper.double, 3).result(120)
            assert executor.submit(os.getcwd).result(120) != os.getcwd()
            cloudpickle.register_pickle_by_value(helper)
            try:
                assert executor.submit(helper.double, 3).result(120) == 6
            finally:
                cloudpickle.unregister_pickle_by_value(helper)
                worker.terminate()


def test_calls_that_run_are_killed_and_not_cancelled(executor: muster.Executor) -> None:
    executor.submit(abs, 1).result(120)
    running, waiting = executor.submit(time.sleep, 1000), executor.submit(time.sleep, 1000)
    until("it runs", running.running)
    assert not running.cancel() and running.kill() and running.cancelled()
    assert waiting.kill()
    assert executor.submit(abs, -2).result(120) == 2, "there is room again"


def test_a_program_that_gives_up_on_a_queue_without_workers_ends(home: Path) -> None:
    for block in ("with queue.executor() as executor:", "for executor in [queue.executor()]:"):
        script = f"""
import muster
queue = muster.Queue()
{block}
    executor.submit(abs, 1).result(timeout=0.5)
"""
        process = python(script)
        _, err = process.communicate(timeout=120)
        assert process.returncode == 1 and "TimeoutError" in err


def test_an_initializer_runs_once_in_each_process(executor: muster.Executor) -> None:
    queue = executor._calls._queue

    def begin(word: str) -> None:
        sys.begun = [*getattr(sys, "begun", []), word]  # type: ignore[attr-defined]

    with queue.executor(initializer=begin, initargs=("yes",)) as own:
        assert list(own.map(lambda _: sys.begun, range(3))) == [["yes"]] * 3  # type: ignore[attr-defined]
    with pytest.raises(concurrent.futures.BrokenExecutor):
        with queue.executor(python="/no/such/python") as other:
            other.submit(abs, 1).result(120)


def test_calls_that_need_more_than_a_core_have_workers_that_large(home: Path) -> None:
    with muster.Executor(cores=3, memory="10 MB") as executor:
        assert executor.submit(abs, -1).result(120) == 1


def test_no_more_calls_run_side_by_side_than_was_said(home: Path) -> None:
    def span(_: int) -> tuple[float, float]:
        begun = time.time()
        time.sleep(0.1)
        return begun, time.time()

    with muster.Federation.local(sites=0, workers=3) as federation:
        with federation.executor(max_workers=1) as executor:
            spans = sorted(executor.map(span, range(4)))
        assert all(end <= begun for (_, end), (begun, _) in zip(spans, spans[1:]))
        with pytest.raises(ValueError, match="max_tasks_per_child"):
            muster.Executor(federation, max_tasks_per_child=3)


def test_what_a_call_prints_appears_line_by_line_while_it_runs(executor: muster.Executor, capsys: pytest.CaptureFixture[str]) -> None:
    def work(go: Path) -> int:
        print("one\ntw", end="", flush=True)
        logging.warning("logged")
        while not go.exists():
            time.sleep(0.01)
        print("o\nthree")
        return 3

    seen = {"out": "", "err": ""}

    def read() -> dict[str, str]:
        captured = capsys.readouterr()
        seen["out"] += captured.out
        seen["err"] += captured.err
        return seen

    go = Path("go").resolve()
    future = executor.submit(work, go)
    until("it is seen", lambda: read() == {"out": "one\n", "err": "WARNING:root:logged\n"})
    assert future.running()
    go.touch()
    assert future.result(120) == 3
    assert read() == {"out": "one\ntwo\nthree\n", "err": "WARNING:root:logged\n"}


def test_functions_and_programs_run_in_an_environment_that_goes_along(home: Path, tmp_path: Path) -> None:
    def value() -> int:
        import only_there

        return only_there.VALUE

    software = packed_environment(tmp_path)
    with muster.Federation.local(sites=0, workers=1) as federation:
        with federation.executor(software=software) as executor:
            assert [executor.submit(value).result() for _ in range(2)] == [7, 7]
        federation.submit(["python3", "-c", "import only_there; print(only_there.VALUE)"], software=software)
        assert federation.wait().stdout == "7\n"
