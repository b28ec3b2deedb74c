"""Python functions at workers."""

from __future__ import annotations

import asyncio
import concurrent.futures
import math
import os
import pickle
import signal
import socket
import stat
import subprocess
import sys
import threading
import time
from concurrent.futures.process import BrokenProcessPool
from pathlib import Path
from typing import Iterator

import muster
import pytest
from conftest import python, until
from muster import Executor


@pytest.fixture
def executor(home: Path) -> Iterator[Executor]:
    with Executor(workers=2) as made:
        yield made


class Odd(Exception):
    """An exception that takes two arguments and tells its base of none."""

    def __init__(self, one: int, two: int) -> None:
        super().__init__("odd")
        self.two = two


def test_values_come_back_in_order(executor: Executor) -> None:
    assert isinstance(executor, concurrent.futures.Executor)
    assert executor.submit(pow, 2, exp=10).result(120) == 1024
    assert list(executor.map(math.sqrt, range(100))) == [math.sqrt(x) for x in range(100)]
    assert list(executor.map(lambda x, y: x + y, [1, 2, 3], [10, 20, 30], chunksize=2)) == [11, 22, 33]
    factor = 3
    assert list(executor.map(lambda x: x * factor, [1, 2])) == [3, 6]
    factor = 4
    assert executor.submit(lambda x: x * factor, 1).result() == 4, "what a closure holds is that of now"


def test_exceptions_come_back_as_themselves(executor: Executor) -> None:
    def fail() -> None:
        raise KeyError("here", 5)

    future = executor.submit(fail)
    error = future.exception(120)
    assert isinstance(error, KeyError) and error.args == ("here", 5)
    assert isinstance(error.__cause__, muster.RemoteError) and 'raise KeyError("here", 5)' in str(error.__cause__)

    def odd() -> None:
        raise Odd(1, 2)

    error = executor.submit(odd).exception(120)
    assert type(error) is Odd and error.args == ("odd",) and error.two == 2
    with pytest.raises(SystemExit, match="3"):
        executor.submit(sys.exit, 3).result(120)
    with pytest.raises(ZeroDivisionError):
        list(executor.map(lambda x: 1 // x, [1, 0, 2]))
    assert executor.submit(abs, -1).result(120) == 1


def test_long_arguments_functions_and_values_travel_as_files(executor: Executor) -> None:
    block = os.urandom(1 << 20)
    assert executor.submit(lambda data: data[::-1], block).result(120) == block[::-1]
    table = {number: str(number) * 50 for number in range(2000)}
    assert executor.submit(lambda number: table[number], 1999).result(120) == table[1999]


def test_processes_stay_and_prints_do_not_disturb(executor: Executor) -> None:
    def who() -> int:
        print("to a user")
        os.write(1, b"and this")
        return os.getpid()

    pids = {executor.submit(who).result(120) for _ in range(20)}
    assert len(pids) <= 2, "each worker has one process"
    assert executor.submit(os.read, 0, 10).result(120) == b"", "standard input is empty"


def test_what_cannot_be_made_again_harms_no_other_call(executor: Executor) -> None:
    class Strange(Exception):
        def __reduce__(self) -> tuple[object, ...]:
            return str, ("gone",)

    def fail() -> None:
        raise Strange

    class Leaving:
        def __reduce__(self) -> tuple[object, ...]:
            return sys.exit, (3,)

    strange, leaving, plain = executor.submit(fail), executor.submit(abs, Leaving()), executor.submit(abs, -1)
    assert type(strange.exception(120)) is Strange
    with pytest.raises(muster.WorkerCrashed, match="could not be unpickled: SystemExit"):
        leaving.result(120)
    assert plain.result(120) == 1

    def fork() -> str:
        child = os.fork()
        if child == 0:
            sys.exit(0)
        os.waitpid(child, 0)
        return "parent"

    assert executor.submit(fork).result(120) == "parent"
    with pytest.raises(muster.WorkerCrashed, match="signal 9"):
        executor.submit(lambda: os.kill(os.getpid(), 9)).result(120)


def test_modules_of_the_current_directory_are_found(home: Path) -> None:
    Path("mine.py").write_text("def answer():\n    return 42\n")
    script = "import muster, mine\nwith muster.Executor(workers=1) as executor: print(executor.submit(mine.answer).result())"
    process = python(script)
    out, err = process.communicate(timeout=120)
    assert (out, process.returncode) == ("42\n", 0), err


def test_a_program_that_ends_waits_for_its_calls(home: Path) -> None:
    script = """
import muster, time
executor = muster.Executor(workers=1)
for number in range(3):
    executor.submit(lambda number: (time.sleep(0.1), open(f"{here}/{number}", "w").close()), number)
"""
    process = python(script.replace("{here}", str(Path.cwd())))
    out, err = process.communicate(timeout=120)
    assert (out, err, process.returncode) == ("", "", 0)
    assert sorted(path.name for path in Path.cwd().iterdir()) == ["0", "1", "2"]


def test_callbacks_may_call_and_cancelled_calls_are_done(executor: Executor) -> None:
    second: list[concurrent.futures.Future[int]] = []
    first = executor.submit(abs, -1)
    first.add_done_callback(lambda future: second.append(executor.submit(abs, -future.result() - 1)))
    until("the callback has run", lambda: second)
    assert second[0].result(120) == 2
    sleeping = [executor.submit(time.sleep, 1000) for _ in range(5)]
    sleeping[0].add_done_callback(lambda _: second.append(executor.submit(abs, -3)))
    assert all(future.kill() for future in reversed(sleeping))
    done, rest = concurrent.futures.wait(sleeping, 10)
    assert len(done) == 5 and not rest and second[1].result(120) == 3


def test_a_process_that_dies_fails_its_call_alone(executor: Executor) -> None:
    with pytest.raises(BrokenProcessPool, match="exit code 3"):
        executor.submit(os._exit, 3).result(120)
    with pytest.raises(muster.WorkerCrashed, match="signal 11"):
        executor.submit(lambda: os.kill(os.getpid(), 11)).result(120)
    assert list(executor.map(abs, range(-5, 0))) == [5, 4, 3, 2, 1]


def test_calls_that_run_are_killed_and_not_cancelled(home: Path) -> None:
    with Executor(1) as executor:
        running = executor.submit(lambda: (Path("pid").write_text(str(os.getpid())), time.sleep(1000)))
        until("it runs", lambda: Path("pid").exists() and Path("pid").read_text())
        pid = Path("pid").read_text()
        waiting = executor.submit(time.sleep, 1000)
        assert running.running() and not running.cancel() and not running.done()
        assert not waiting.running() and waiting.cancel() and waiting.cancelled()
        assert running.kill() and running.cancelled() and not running.running()
        assert executor.submit(abs, -2).result(120) == 2, "there is room again"
        with pytest.raises(concurrent.futures.CancelledError):
            running.result()
        with pytest.raises(concurrent.futures.CancelledError):
            running.exception()
        until("the process is gone", lambda: not Path(f"/proc/{pid}").exists())
        done = executor.submit(abs, 1)
        assert done.result(120) == 1 and not done.cancel() and not done.kill() and done.result() == 1


def test_what_cannot_be_sent_says_which_name(executor: Executor) -> None:
    with pytest.raises(TypeError, match="not callable"):
        executor.submit(3)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="argument 1, of type generator, cannot be sent"):
        executor.submit(abs, (number for number in range(3))).result(120)
    with pytest.raises(pickle.PicklingError, match=r"the argument file\['log'\], of type socket"):
        executor.submit(dict, file={"log": socket.socket()}).result(120)
    lock = threading.Lock()
    with pytest.raises(TypeError, match="the variable lock, of type lock"):
        executor.submit(lambda: lock).result(120)
    with pytest.raises(ValueError, match="chunksize"):
        executor.map(abs, [1], chunksize=0)


def test_shutting_down(home: Path) -> None:
    executor = Executor(workers=1)
    futures = [executor.submit(time.sleep, 0.05) for _ in range(5)]
    executor.shutdown()
    assert all(future.done() and future.result() is None for future in futures)
    with pytest.raises(RuntimeError, match="after shutdown"):
        executor.submit(abs, 1)
    executor = Executor(workers=1)
    futures = [executor.submit(time.sleep, 0.3) for _ in range(5)]
    executor.shutdown(cancel_futures=True)
    assert futures[0].result(0) is None, "it ran"
    assert all(future.cancelled() for future in futures[1:])
    executor = Executor(workers=1)
    futures = [executor.submit(time.sleep, 1000) for _ in range(2)]
    executor.kill_workers()
    assert all(future.cancelled() for future in futures)


def test_a_call_on_its_way_to_a_process_is_killed_too(home: Path) -> None:
    executor = Executor(workers=1)
    pool = executor._calls
    killing = threading.Thread(target=executor.kill_workers)
    start = pool._new_process

    def start_late() -> object:
        process = start()
        killing.start()
        until("it kills", lambda: pool._is_killing)
        return process

    pool._new_process = start_late
    future = executor.submit(time.sleep, 1000)
    until("the call is on its way", lambda: killing.ident)
    killing.join(30)
    assert not killing.is_alive() and future.cancelled()


def test_an_executor_without_workers_can_be_left(home: Path) -> None:
    with muster.Queue() as queue:
        executor = queue.executor()
        future = executor.submit(abs, 1)
        executor.shutdown(cancel_futures=True)
        assert future.cancelled()
        queue.executor().shutdown()
        until("nothing is left of them", queue.empty)
        assert queue.stats().running == queue.stats().waiting == 0


def test_an_executor_can_be_made_by_a_call(executor: Executor) -> None:
    def nested() -> list[int]:
        with muster.Executor(workers=1) as inner:
            return list(inner.map(lambda x: -x, [1, 2]))

    assert executor.submit(nested).result(120) == [-1, -2]


def test_a_call_without_a_waiting_future_is_cancelled(home: Path) -> None:
    with Executor(workers=1) as executor:
        with pytest.raises(concurrent.futures.TimeoutError):
            list(executor.map(time.sleep, [1, 1000], timeout=0.3))
        assert executor.submit(abs, -1).result(120) == 1
        values = executor.map(abs, range(50_000))
        assert next(values) == 0
        begun = time.monotonic()
        values.close()
        assert executor.submit(abs, -1).result(120) == 1
        assert time.monotonic() - begun < 20, "not one after another"


def test_functions_and_values_are_those_of_the_time_of_the_call(home: Path) -> None:
    script = """
import muster, os
class Model:
    scale = 1
def run(x): return x * factor * Model.scale
factor = 1
with muster.Executor(1) as executor:
    print(executor.submit(run, 2).result())
    factor = 10
    Model.scale = 3
    print(executor.submit(run, 2).result())
    def run(x): return Model(), os.environ["WORD"], os.path.basename(os.getcwd())
    os.environ["WORD"] = "new"
    os.mkdir("below")
    os.chdir("below")
    made, *rest = executor.submit(run, 2).result()
    print(type(made) is Model, rest)
    import sqlite3
    link = sqlite3.connect(":memory:")
    print(executor.submit(lambda: link).exception())
"""
    Path("script.py").write_text(script)
    process = subprocess.run([sys.executable, "script.py"], capture_output=True, text=True, timeout=120)
    assert process.stdout.splitlines() == [
        "2", "60", "True ['new', 'below']",
        "the global link, of type Connection, cannot be sent to a worker: cannot pickle 'sqlite3.Connection' object",
    ], process.stderr  # fmt: skip


def test_large_values_are_neither_held_nor_sent(home: Path) -> None:
    script = """
import muster, weakref
class Block:
    def __init__(self): self.data = bytes(10_000_000)
    def __reduce__(self): raise TypeError("it is sent")
used, unused = Block(), Block()
gone = weakref.ref(unused)
with muster.Executor(1) as executor:
    print(executor.submit(abs, -1).result())
    del unused
    print(gone() is None, executor.submit(lambda: len(used.data)).result())
"""
    Path("s.py").write_text(script)
    process = subprocess.run([sys.executable, "s.py"], capture_output=True, text=True, timeout=120)
    assert (process.stdout, process.returncode) == ("1\nTrue 10000000\n", 0), process.stderr


def test_ctrl_c_ends_a_program_at_once(home: Path) -> None:
    script = """
import muster, time
def work(number):
    open(f"begun-{number}", "w").close()
    time.sleep(1000)
executor = muster.Executor(2)
{use}
"""
    uses = ("list(executor.map(work, range(4)))", "with executor: executor.submit(work, 0).result()")
    for count, use in enumerate(uses):
        process = python(script.replace("{use}", use))
        until("it runs", lambda: Path("begun-0").exists())
        begun = time.monotonic()
        process.send_signal(signal.SIGINT)
        _, err = process.communicate(timeout=120)
        assert "KeyboardInterrupt" in err and process.returncode != 0, err
        assert time.monotonic() - begun < 15, count
        Path("begun-0").unlink()


def test_nothing_is_left_of_a_program_that_is_killed(home: Path) -> None:
    script = """
import muster, os, subprocess
def work():
    open("pid", "w").write(str(os.getpid()) + "\\n")
    subprocess.run(["sleep", "1000"])
muster.Executor(1).submit(work).result()
"""
    process = python(script)
    until("it runs", lambda: Path("pid").exists() and Path("pid").read_text().endswith("\n"))
    process.kill()
    process.wait()
    pid = Path("pid").read_text().strip()
    until("its processes are gone", lambda: not Path(f"/proc/{pid}").exists())


def test_coroutines_call_functions(executor: Executor) -> None:
    async def main() -> list[int]:
        loop = asyncio.get_running_loop()
        return list(await asyncio.gather(*(loop.run_in_executor(executor, pow, x, 2) for x in range(5))))

    assert asyncio.run(main()) == [0, 1, 4, 9, 16]


def test_a_queue_runs_programs_and_functions_together(federation: muster.Federation) -> None:
    with federation.executor() as executor:
        values = executor.map(abs, range(-50, 0))
        tasks = [federation.submit(["/bin/echo", str(number)]) for number in range(20)]
        assert {result.id for result in federation.as_completed()} == {task.id for task in tasks}
        assert list(values) == list(range(50, 0, -1))
        assert federation.empty() and federation.wait(0) is None
    federation.submit("echo after")
    result = federation.wait(120)
    assert result is not None and result.stdout == "after\n", "the executor was a guest"


def test_another_version_of_python_is_refused_before_anything_is_sent(home: Path, tmp_path: Path) -> None:
    other = tmp_path / "python0"
    seen = tmp_path / "seen"
    # It says what it is given, and is of a version of its own.
    run = "def run(words: list[str], known: Server) -> tuple[int, bytes]:"
    spy = f"{run}\n    open({str(seen)!r}, 'a').write(repr(words))"
    script = (
        "import sys\n"
        "text = sys.argv[3].replace('own = \"%d.%d\" % sys.version_info[:2]', 'own = \"0.9\"')\n"
        f"text = text.replace({run!r}, {spy!r})\n"
        "sys.argv = ['', sys.argv[4]]\n"
        "exec(text)\n"
    )
    (tmp_path / "main.py").write_text(script)
    other.write_text(f'#!/bin/sh\nexec {sys.executable} {tmp_path}/main.py "$@"\n')
    other.chmod(other.stat().st_mode | stat.S_IXUSR)
    with Executor(workers=1, python=str(other)) as executor:
        futures = [executor.submit(abs, number) for number in range(3)]
        for future in futures:
            with pytest.raises(muster.WrongPython, match="the worker's is 0.9"):
                future.result(120)
    version = "%d.%d" % sys.version_info[:2]
    assert seen.read_text() == repr([version]), "no function was sent"


def test_a_python_that_is_not_there_says_so(home: Path) -> None:
    with Executor(workers=1, python="/no/such/python") as executor:
        with pytest.raises(muster.WorkerCrashed, match="/no/such/python was not found"):
            executor.submit(abs, 1).result(120)


def test_a_call_has_its_limits(home: Path) -> None:
    with Executor(workers=1, time_limit=0.5) as executor:
        with pytest.raises(muster.WorkerCrashed, match="ran longer than its time limit"):
            executor.submit(time.sleep, 100).result(120)
        assert executor.submit(abs, -3).result(120) == 3


def test_an_initializer_that_fails_is_an_error_of_each_call(home: Path) -> None:
    def fail() -> None:
        raise ValueError("no licence")

    with muster.Executor(1, initializer=fail) as executor:
        errors = [executor.submit(abs, 1).exception()]
        with pytest.raises(BrokenProcessPool) as refused:
            executor.submit(abs, 1)
        errors.append(refused.value)
    assert errors[0] is not errors[1], "or each raise would add to the traceback of all"
    for error in errors:
        assert isinstance(error, BrokenProcessPool) and repr(error.__cause__) == "ValueError('no licence')"
