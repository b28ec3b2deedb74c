"""Queues and tasks."""

from __future__ import annotations

import asyncio
import copy
import os
import pickle
import shutil
import threading
import time
from pathlib import Path

import muster
import pytest
from conftest import Interruption, interrupting, until
from muster import Federation, Queue, Task


def test_a_task_comes_back_once_with_all_that_is_known(federation: Federation) -> None:
    task = federation.submit("echo out; echo err >&2; exit 3", tag="mine")
    result = federation.wait(120)
    assert result is not None and result.task is task and task.result is result
    assert (result.ok, result.status, result.exit_code, result.signal) == (False, "exit", 3, None)
    assert (result.stdout, result.stderr, result.tag) == ("out\n", "err\n", "mine")
    assert result.attempts == 1 and result.site == "site-a" and result.worker
    assert result.seconds > 0 and result.error == "ended with exit code 3"
    assert federation.wait(0) is None and federation.empty() and len(federation) == 0
    with pytest.raises(muster.TaskFailed, match="ended with exit code 3: err"):
        result.check()


def test_words_are_run_as_they_are_and_a_text_by_the_shell(federation: Federation) -> None:
    words = federation.submit(["/bin/echo", "$HOME", "a  b", "'"])
    text = federation.submit("X=1; echo $X a  b | tr a c")
    results = {result.id: result.stdout for result in federation.as_completed()}
    assert results == {words.id: "$HOME a  b '\n", text.id: "1 c b\n"}


def test_an_output_stays_at_its_site_for_tasks_to_come(federation: Federation) -> None:
    made = federation.submit("seq 100000 > large", outputs={"large": muster.AT_SITE}) and federation.wait(120)
    assert made is not None and made.ok and not made.outputs and not Path("large").exists()
    task = muster.Task("tail -n 1 in", inputs={"in": made.staying["large"]})
    used = federation.submit(task) and federation.wait(120)
    assert used is not None and used.stdout == "100000\n", used


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_what_a_url_names_goes_along(federation: Federation) -> None:
    Path("data").write_text("1")
    url = Path("data").absolute().as_uri()
    federation.submit("cat data other", inputs=[url, (url, "other")])
    Path("data").write_text("2")
    federation.submit("cat again", inputs={"again": url})
    # What a URL names is asked once.
    assert sorted(result.stdout for result in federation.as_completed()) == ["1", "11"]
    with pytest.raises(OSError, match="nowhere.*curl"):
        federation.submit("true", inputs=[f"{url}/nowhere"])


def test_files_go_along_and_come_back(federation: Federation) -> None:
    Path("data").mkdir()
    Path("data/one").write_text("1")
    Path("data/two").write_text("22")
    task = federation.submit(
        "cat data/one data/two mem > sub.txt; mkdir -p d; echo x > d/y; echo z > p.log; ls data",
        inputs=["data", "data/one"],
        outputs=["sub.txt", "d", "*.log"],
    )
    assert task.result is None
    result = federation.wait(120)
    assert result is not None and result.ok and result.stdout == "one\ntwo\n"
    result = federation.submit(
        "cat data/one data/two mem > out; mkdir -p d; echo x > d/y; echo z > p.log",
        inputs={"data": "data", "mem": b"333"},
        outputs={"out": "here/result", "d": "here/dir", "*.log": "here"},
    ) and federation.wait(120)
    assert result is not None and result.ok, result and result.stderr
    assert Path("here/result").read_text() == "122333"
    assert Path("here/dir/y").read_text() == "x\n" and Path("here/p.log").read_text() == "z\n"
    assert result.outputs["out"] == Path.cwd() / "here/result"


def test_a_large_directory_arrives_whole(federation: Federation) -> None:
    for number in range(600):
        place = Path(f"many/{number % 7}")
        place.mkdir(parents=True, exist_ok=True)
        (place / f"f{number}").write_text(f"{number}\n")
    Path("many/large").write_bytes(b"x" * 100_000)
    Path("many/0/f0").chmod(0o755)
    Path("many/hollow/deep").mkdir(parents=True)
    Path("none").mkdir()
    federation.submit("ls -d none many/hollow/deep && ls -A none", inputs=["none", "many/hollow"])
    result = federation.wait(120)
    assert result is not None and result.stdout == "many/hollow/deep\nnone\n", result and result.stderr
    federation.submit("find many -type f | wc -l; cat many/*/f* | sort -n | tail -1; test -x many/0/f0", inputs=["many"])
    result = federation.wait(120)
    assert result is not None and result.ok and result.stdout == "601\n599\n", result and result.stderr


def test_inputs_have_their_permissions_times_and_links(federation: Federation) -> None:
    Path("d").mkdir()
    Path("d/run").write_text("x")
    Path("d/run").chmod(0o750)
    os.utime("d/run", ns=(0, 1_500_000_000_123_456_789))
    Path("d/link").symlink_to("run")
    federation.submit("stat -c '%a %.Y' d/run; readlink d/link; echo more >> d/run", inputs=["d"])
    result = federation.wait(120)
    assert result is not None and result.stdout == "750 1500000000.123456789\nrun\n", result and result.stderr


def test_tasks_run_in_place(federation: Federation, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OWN", "mine")
    Path("in").write_text("1")
    task = {"inputs": ["in"], "outputs": ["out"], "in_place": True}
    made = federation.submit("pwd; cat in > out; echo $OWN >> out", **task) and federation.wait(120)
    assert made is not None and made.ok and made.stdout == f"{Path.cwd()}\n", made and made.stderr
    assert made.outputs == {"out": Path("out")} and Path("out").read_text() == "1mine\n"
    left = federation.submit("true", **task) and federation.wait(120)
    assert left is not None and left.status == "output_missing"
    assert (federation.submit("true", allow_unchanged=True, **task) and federation.wait(120)).ok


def test_running_leaves_out_a_task_that_waits(federation: Federation) -> None:
    first = federation.submit("sleep 1000")
    federation.submit("true", after=first)
    until("it runs", lambda: federation.running() == [first])
    assert federation.cancel(first) == 1 and len(list(federation.as_completed())) == 2
    assert federation.running() == []


def test_a_name_that_the_master_would_not_take_leaves_the_queue_open(federation: Federation) -> None:
    for fields in [{"category": "x" * 65}, {"category": "a\nb"}, {"prefer": "a\nb"}, {"env": {"a\nb": ""}}]:
        with pytest.raises(ValueError):
            federation.submit("true", **fields)
    assert federation.wait_for(federation.submit(["x" * 100]), 20).status == "not_found"


def test_a_cancelled_task_brings_what_it_saves(federation: Federation) -> None:
    script = "trap 'echo saved > out; exit' TERM; touch $HERE/began; while :; do sleep 0.01; done"
    federation.submit(script, outputs=["out"], env={"HERE": str(Path.cwd())})
    until("it runs", Path("began").exists)
    assert federation.cancel() == 1 and federation.cancel() == 0
    result = federation.wait(120)
    assert result is not None and result.status == "cancelled" and Path("out").read_text() == "saved\n"


def test_an_interrupted_program_goes_on_with_what_it_has_saved(federation: Federation) -> None:
    steps = "n=$(cat state || echo 0); echo $((n + 1)) | tee state >> log; [ $n -ge 2 ] || exit 85"
    federation.submit(steps, checkpoint="state", outputs="log")
    assert federation.wait().ok and Path("log").read_text() == "1\n2\n3\n"


def test_a_program_has_its_grace_time(federation: Federation) -> None:
    script = "trap 'echo saved > out; exit' TERM; while :; do sleep 0.01; done"
    federation.submit(script, outputs=["out"], time_limit=0.3, grace=5)
    result = federation.wait(120)
    assert result is not None and result.status == "time_limit" and Path("out").read_text() == "saved\n"
    federation.submit("trap '' TERM; while :; do sleep 0.01; done", time_limit=0.2, grace=0.1)
    result = federation.wait(120)
    assert result is not None and result.status == "time_limit" and result.seconds < 5


def test_a_missing_output_is_a_failure_that_says_which(federation: Federation) -> None:
    federation.submit("true", outputs=["nothing"])
    result = federation.wait(120)
    assert result is not None and result.status == "output_missing" and result.error == "did not leave its output nothing"
    assert result.exit_code == 0


def test_fields_reach_the_task(federation: Federation) -> None:
    federation.submit("echo $A $CORES $MEMORY $DISK", env={"A": "b"}, cores=1, memory="512 MiB", disk="1 GB")
    result = federation.wait(120)
    assert result is not None and result.stdout == "b 1 512 953\n"
    federation.submit("sleep 600", time_limit=0.3)
    result = federation.wait(120)
    assert result is not None and result.status == "time_limit"
    federation.submit("exit 1", retries=2)
    result = federation.wait(120)
    assert result is not None and result.attempts == 3


def test_waiting_takes_the_time_that_it_is_given(federation: Federation) -> None:
    federation.submit("sleep 600")
    federation.flush()
    begun = time.monotonic()
    for _ in range(100):
        assert federation.wait(0) is None
    assert time.monotonic() - begun < 2
    begun = time.monotonic()
    assert federation.wait(0.1) is None
    assert 0.1 <= time.monotonic() - begun < 2
    assert federation.cancel() == 1
    result = federation.wait(120)
    assert result is not None and result.status == "cancelled" and result.error == "was cancelled"


def test_some_are_waited_for_and_the_others_stay(federation: Federation) -> None:
    tasks = [federation.submit(["/bin/echo", str(number)], tag=number) for number in range(6)]
    third = federation.wait_for(tasks[3], 20)
    assert third is not None and third.stdout == "3\n"
    assert {result.tag for result in federation.as_completed(tasks[:2])} == {0, 1}
    assert {result.tag for result in federation.as_completed()} == {2, 4, 5}
    slow = federation.submit("sleep 600")
    with pytest.raises(TimeoutError):
        list(federation.as_completed([slow], timeout=0.2))
    assert federation.cancel(slow) == 1


def test_nothing_is_lost_by_who_is_interrupted_while_it_waits(federation: Federation) -> None:
    count, seen, interruptions = 2000, 0, 0
    # In one large batch, most tasks may end before the first wait, which leaves little to interrupt.
    for first in range(0, count, 40):
        for number in range(first, first + 40):
            federation.submit(["/bin/true"], tag=number)
        with interrupting():
            while not federation.empty():
                try:
                    seen += federation.wait(1) is not None
                except Interruption:
                    interruptions += 1
    assert interruptions > 20 and seen == count


def test_a_result_is_given_once(federation: Federation) -> None:
    one, other = federation.submit("echo one"), federation.submit("echo other")
    assert federation.wait_for(other, 120) is other.result
    assert federation.wait_for(one, 120) is one.result and federation.wait_for(one, 120) is one.result
    assert federation.wait(0) is None and federation.empty()
    slow = federation.submit("sleep 600")
    begun = time.monotonic()
    assert [result.stdout for result in federation.as_completed([one, other])] == ["one\n", "other\n"]
    with pytest.raises(ValueError, match="has not been submitted"):
        federation.wait_for(Task("true"))
    assert time.monotonic() - begun < 5, "what others wait for does not matter"
    federation.cancel(slow)


def test_a_task_can_be_submitted_after_it_could_not_be(federation: Federation) -> None:
    Path("in").write_text("1")
    task = federation.submit("cat in", inputs=["in"])
    first = federation.wait(120)
    Path("in").unlink()
    with pytest.raises(FileNotFoundError):
        federation.submit(task)
    assert task.result is first and federation.empty()
    Path("in").write_text("2")
    federation.submit(task)
    second = federation.wait(120)
    assert second is not None and second.stdout == "2"


def test_many_threads_use_one_queue(federation: Federation) -> None:
    seen: list[int] = []

    def use(number: int) -> None:
        task = federation.submit(["/bin/echo", str(number)])
        result = federation.wait_for(task, 30)
        assert result is not None
        seen.append(int(result.stdout))

    threads = [threading.Thread(target=use, args=(number,)) for number in range(20)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert sorted(seen) == list(range(20))


def test_other_python_goes_on_while_one_thread_waits(federation: Federation) -> None:
    federation.submit("sleep 1")
    counted = 0
    waiter = threading.Thread(target=federation.wait)
    waiter.start()
    while waiter.is_alive():
        counted += 1
    assert counted > 1000, "the lock of Python is let go"


def test_coroutines_wait_together(federation: Federation) -> None:
    async def main() -> tuple[list[str], int]:
        ticks = 0

        async def tick() -> None:
            nonlocal ticks
            while True:
                ticks += 1
                await asyncio.sleep(0.005)

        ticking = asyncio.create_task(tick())
        for number in range(3):
            federation.submit(f"sleep 0.2; echo {number}")
        outs = [result.stdout async for result in federation]
        ticking.cancel()
        return outs, ticks

    async def hasty() -> int:
        seen = 0
        for _ in range(20):
            federation.submit("sleep 0.03")
        while not federation.empty():
            try:
                seen += await asyncio.wait_for(federation.wait_async(), 0.02) is not None
            except asyncio.TimeoutError:
                pass
        return seen

    assert asyncio.run(hasty()) == 20, "who gives up has taken nothing"
    outs, ticks = asyncio.run(main())
    assert sorted(outs) == ["0\n", "1\n", "2\n"] and ticks > 5


def test_how_things_stand(federation: Federation) -> None:
    tasks = [federation.submit("sleep 600") for _ in range(5)]
    federation.flush()
    stats = federation.stats()
    assert stats.submitted == 5 and stats.ended == 0
    until("both workers are there", lambda: federation.stats().workers == 2)
    until("it is with a foreman", lambda: federation.stats().running >= 2)
    assert any("submitted" in line for line in federation.explain(tasks[0]))
    assert len(federation) == 5 and not federation.empty() and bool(federation)
    assert [site["site"] for site in federation.stats().sites] == ["site-a"]
    assert federation.cancel(tasks[0], tasks[1]) == 2
    assert federation.cancel() == 3
    assert {result.status for result in federation.as_completed()} == {"cancelled"}


def test_a_task_may_be_submitted_again_when_it_has_come_back(federation: Federation) -> None:
    task = Task("echo again")
    federation.submit(task)
    with pytest.raises(ValueError, match="has not been returned yet"):
        federation.submit(task)
    first = federation.wait(120)
    federation.submit(task)
    second = federation.wait(120)
    assert first is not None and second is not None and first.id != second.id


@pytest.mark.parametrize(
    "error, sentence, fields",
    [
        (ValueError, "needs a command", {"command": ""}),
        (ValueError, "needs a command", {"command": []}),
        (TypeError, "not int", {"command": ["echo", 1]}),
        (TypeError, "not bytes", {"command": b"true"}),
        (ValueError, "NUL", {"command": ["a\0b"]}),
        (ValueError, "cores cannot be -1", {"cores": -1}),
        (TypeError, "cores is a number", {"cores": True}),
        (ValueError, "memory cannot be .much.: expected a size", {"memory": "much"}),
        (ValueError, "time_limit cannot be .long.: expected a duration", {"time_limit": "long"}),
        (ValueError, "greater than zero", {"time_limit": 0}),
        (ValueError, "retries .* from 0", {"retries": -1}),
        (TypeError, "priority is a whole number", {"priority": 0.5}),
        (ValueError, "algorithm .* one of", {"algorithm": "best"}),
        (ValueError, "fast_abort .* from 1", {"fast_abort": 0.5}),
        (TypeError, "need a name", {"inputs": b"bytes"}),
        (FileNotFoundError, "nowhere", {"inputs": ["nowhere"]}),
        (ValueError, "name in a sandbox", {"inputs": {"../out": b""}}),
        (ValueError, "two inputs are called x", {"inputs": [("/bin/true", "x"), ("/bin/false", "x")]}),
        (ValueError, "name in a sandbox", {"outputs": ["/etc/passwd"]}),
        (ValueError, "no name|cannot be set", {"env": {"A=B": "c"}}),
        (TypeError, "unexpected keyword", {"colour": "red"}),
    ],
)
def test_bad_arguments_raise_what_python_raises(
    federation: Federation, error: type[Exception], sentence: str, fields: dict[str, object]
) -> None:
    command = fields.pop("command", "true")
    with pytest.raises(error, match=sentence) as raised:
        federation.submit(command, **fields)  # type: ignore[arg-type]
    assert "\n" not in str(raised.value)
    assert federation.empty()


def test_a_queue_is_made_of_sensible_things(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for project in ["", "a/b", ".hidden", "x" * 65, "größe"]:
        with pytest.raises(ValueError, match="is not a valid project name"):
            Queue(project)
    with pytest.raises(TypeError):
        Queue(3)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="each site needs a worker"):
        Federation.local(sites=3, workers=2)
    with pytest.raises(TypeError, match="Federation.local"):
        Federation()
    with pytest.raises(ConnectionError, match="no master of project nowhere"):
        muster.connect("nowhere")
    with pytest.raises(ValueError, match="is not a valid project name"):
        Federation.local(project="a/b")
    with monkeypatch.context() as here:
        here.setenv("MUSTER_BIN", "/no/such/program")
        with pytest.raises(FileNotFoundError, match="/no/such/program"):
            Federation.local()
        here.setenv("MUSTER_STATE", "/proc/no/such/place")
        with pytest.raises(OSError, match="/proc/no"):
            Queue()


def test_a_forked_child_is_told_and_the_parent_goes_on(federation: Federation) -> None:
    read, write = os.pipe()
    child = os.fork()
    if child == 0:
        try:
            federation.submit("true")
        except RuntimeError as error:
            os.write(write, str(error).encode())
        os._exit(0)
    os.close(write)
    os.waitpid(child, 0)
    assert "before a fork" in os.read(read, 1000).decode()
    federation.submit("echo parent")
    result = federation.wait(120)
    assert result is not None and result.stdout == "parent\n"


def test_many_queues_live_in_one_process(home: Path) -> None:
    with Federation.local(sites=0, workers=1) as one, Federation.local(sites=0, workers=1) as other:
        one.submit("echo one")
        other.submit("echo other")
        first, second = one.wait(120), other.wait(120)
    assert first is not None and second is not None
    assert (first.stdout, second.stdout) == ("one\n", "other\n")
    with pytest.raises(muster.MusterError, match="closed"):
        one.submit("true")
    one.close()


def test_fifty_thousand_tasks_are_taken_without_workers(home: Path) -> None:
    with Queue() as queue:
        for _ in range(50_000):
            queue.submit(["/bin/true"])
        queue.flush()
        assert queue.stats().submitted == 50_000 and len(queue) == 50_000
        assert queue.cancel() == 50_000
        assert sum(result.status == "cancelled" for result in queue.as_completed()) == 50_000


def test_a_result_that_an_earlier_release_has_pickled_names_its_failure(federation: muster.Federation) -> None:
    earlier = copy.copy(federation.wait_for(federation.submit("exit 3"), 30))
    del earlier._outcome.error
    earlier._outcome.detail = ""
    result = muster.Result.__new__(muster.Result)
    result.__setstate__((earlier.task, earlier.id, earlier._outcome, {}, {}))
    assert (result.exit_code, result.error) == (3, "ended with status exit 3")


def test_results_are_copied_and_pickled_and_everything_says_what_it_is(federation: muster.Federation) -> None:
    task = federation.submit("echo out; echo err >&2; exit 3", tag={"x": 1}, outputs=["none*"])
    result = federation.wait(120)
    assert result is not None
    for same in (copy.copy(result), copy.deepcopy(result), pickle.loads(pickle.dumps(result))):
        assert same.row() == result.row() and (same.stdout, same.stderr, same.exit_code) == ("out\n", "err\n", 3)
    with pytest.raises(muster.TaskFailed) as failed:
        result.check()
    again = pickle.loads(pickle.dumps(failed.value))
    assert str(again) == str(failed.value) and again.result.exit_code == 3
    with federation as same_federation:
        assert type(same_federation) is muster.Federation
        with federation.executor() as executor:
            future = executor.submit(abs, -1)
            told = [repr(thing) for thing in (federation, task, result, federation.stats(), executor, future)]
    assert "Federation at 127.0.0.1:" in told[0] and "exit code 3" in told[2]
    assert all(" object at 0x" not in text for text in told), told
    assert "closed" in repr(federation)
