"""Executors on a queue behave like the standard one, and Python's functions hold no silent surprises."""

import concurrent.futures
import os
import subprocess
import sys
import time
from pathlib import Path

import muster
import pytest
from conftest import until


def test_cancelled_futures_reach_wait_and_as_completed():
    with muster.Queue() as queue, queue.executor() as executor:
        futures = [executor.submit(abs, number) for number in range(3)]
        assert all(future.cancel() for future in futures)
        assert concurrent.futures.wait(futures, 60).done == set(concurrent.futures.as_completed(futures, 60)) == set(futures)


def test_calls_share_no_state_through_defaults(federation):
    with federation.executor() as executor:
        assert list(executor.map(lambda x, seen=[]: seen.append(x) or len(seen), range(8))) == [1] * 8  # noqa: B006


def test_a_failed_initializer_breaks_the_executor(federation):
    with federation.executor(initializer=divmod, initargs=(1, 0)) as executor:
        error = executor.submit(time.sleep, 0).exception(120)
        assert isinstance(error, concurrent.futures.BrokenExecutor) and isinstance(error.__cause__, ZeroDivisionError)
        with pytest.raises(concurrent.futures.BrokenExecutor):
            executor.submit(abs, 1)


def test_closing_the_queue_is_not_an_outage():
    with muster.Queue() as queue:
        future = queue.executor().submit(abs, 1)
    assert isinstance(future.exception(120), muster.WorkerCrashed)


def test_an_outage_is_not_a_crashed_worker():
    words = [os.environ["MUSTER_BIN"], "master", "--project=lab", "--listen=127.0.0.1:0", "--port-file=port"]
    with subprocess.Popen(words) as master:
        try:
            until("the master listens", lambda: Path("port").exists() and Path("port").read_text().strip())
            queue = muster.connect(f"127.0.0.1:{Path('port').read_text().strip()}", patience=3)
            future = queue.executor().submit(abs, 1)
            queue.flush()
        finally:
            master.kill()
    error = future.exception(120)
    assert isinstance(error, muster.MusterError) and not isinstance(error, muster.WorkerCrashed)


def test_another_version_of_a_package_is_warned_of_once(lab):
    for place, version in ("here", "1.0"), ("there", "2.0"):
        Path(place, "site-packages").mkdir(parents=True)
        Path(place, "site-packages/solver.py").write_text(f"__version__ = '{version}'\ndef solve(x): return x")
    script = """import os, muster, solver
with muster.Executor("lab", env={"PYTHONPATH": os.path.abspath("there/site-packages")}) as executor:
    print(sum(executor.map(solver.solve, range(20))))"""
    ended = subprocess.run([sys.executable, "-c", "import sys; sys.path.append('here/site-packages')\n" + script], capture_output=True, text=True)
    assert (ended.stdout, ended.stderr.count("has solver 2.0, and this script has 1.0")) == ("190\n", 1), ended.stderr


def test_max_fails_cancels_the_rest_of_a_map(federation):
    results = federation.map("[ {n} -le 2 ] || sleep 600; exit 1", n=range(1, 13), max_fails=1).results(120)
    assert [result.status for result in results] == ["exit"] * 2 + ["cancelled"] * 10


def test_mistakes_name_their_remedy():
    with muster.Queue() as queue:
        for call in (lambda: muster.map(abs, [1]), lambda: queue.map(abs, x=[1]), lambda: queue.submit(abs)):
            with pytest.raises(TypeError, match=r"muster\.Executor"):
                call()
    with pytest.raises(ValueError, match="needs a project"):
        muster.Executor(resume=True)
