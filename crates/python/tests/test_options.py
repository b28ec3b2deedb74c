"""The options of ``muster submit`` have their effect in Python."""

from __future__ import annotations

import inspect
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import Any

import muster
import pytest
from muster import Federation, Task, _binary, _options

#: Prints the times at which it starts and ends.
TIMED = "date +%s.%N; sleep 0.1; date +%s.%N"


def run(queue: muster.Queue, command: str, **options: Any) -> muster.Result:
    result = queue.wait_for(queue.submit(command, **options), 60)
    assert result is not None
    return result


def intervals(ensemble: muster.Ensemble) -> list[list[float]]:
    return sorted([float(time) for time in result.stdout.split()] for result in ensemble.check())


def test_every_keyword_of_a_task_reaches_the_core() -> None:
    others = set("self command shell tag key env input inputs output outputs after after_end after_failure input_from".split())
    assert set(inspect.signature(Task.__init__).parameters) - others == set(_options.NAMES)
    for name in {*_options.NAMES, "shell"} - {"category", "prefer", "in_place", "sandbox", "allow_unchanged", "env_all", "side_effects"}:
        wrong: dict[str, Any] = {name: [object()]}
        with pytest.raises(TypeError, match=name):
            Task("true", **wrong)


@pytest.mark.parametrize(
    ("given", "mebibytes"),
    [("500", 500), ("1G", 1024), ("1Gi", 1024), (" 1 GiB ", 1024), ("1 GB", 953), (1 << 29, 512), (1e9, 953)],
)
def test_a_size_is_bytes_or_a_text_of_the_command_line(federation: Federation, given: Any, mebibytes: int) -> None:
    assert int(run(federation, "echo $MEMORY", memory=given).stdout) in (mebibytes, mebibytes + 1)


@pytest.mark.parametrize(("given", "seconds"), [("1h30m", 5400), ("1:30", 90), ("90 MIN", 5400), ("90", 90), (0.5, 0.5)])
def test_a_time_is_seconds_or_a_text_of_the_command_line(given: Any, seconds: float) -> None:
    assert muster._core.parse_time_limit(given) == seconds


def test_texts_beyond_the_limits_are_accepted() -> None:
    assert muster._core.parse_time_limit("100000 d") == 100 * 365 * 86400
    assert muster._core.parse_memory("2000000 t") == 1 << 60


@pytest.mark.parametrize(
    "options",
    [
        {"in_place": True, "speculate": True},
        {"in_place": True, "unpack": "a.tar"},
        {"in_place": True, "allocation": "max"},
        {"in_place": True, "keep_failed": "1h"},
        {"fast_abort": 2, "speculate": 2},
    ],
)
def test_options_that_exclude_each_other_are_refused(options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="cannot be used with"):
        Task("true", **options)


@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_archives_urls_and_pieces_are_inputs(federation: Federation) -> None:
    Path("data").write_text("0123456789")
    with tarfile.open("pack.tar.gz", "w:gz") as archive:
        archive.add("data")
    result = run(
        federation,
        "cat pack/data other/data fetched part",
        unpack=["pack.tar.gz", (Path("pack.tar.gz"), "other")],
        url={"fetched": Path("data").resolve().as_uri()},
        piece="data:2-4=part",
    )
    assert result.check().stdout == "0123456789" * 3 + "234"


def test_outputs_come_back_by_the_end_of_their_task(federation: Federation) -> None:
    options = {"output": "always", "output_on_success": "good", "output_on_failure": "bad", "output_at_site": "far"}
    good = run(federation, "touch always good bad; echo far > far", output_dir="a", **options)
    bad = run(federation, "touch always good bad far; false", output_dir=Path("b"), **options)
    assert sorted(map(str, Path().glob("*/*"))) == ["a/always", "a/good", "b/always", "b/bad"]
    assert good.ok and not bad.ok
    assert run(federation, "cat near", input={"near": good.staying["far"]}).stdout == "far\n"


def test_variables_of_this_process_are_passed_on_as_they_are_now(federation: Federation, monkeypatch: pytest.MonkeyPatch) -> None:
    for value in ("1", "2"):
        monkeypatch.setenv("COLOUR_A", value)
        assert run(federation, "echo $COLOUR_A").stdout == f"{value}\n"
        assert run(federation, "echo $COLOUR_A", env="COLOUR_*").stdout == f"{value}\n"
        assert run(federation, "echo $COLOUR_A", env_all=True).stdout == f"{value}\n"


def test_jobs_and_delay_hold_tasks_back() -> None:
    with Federation.local(sites=0, workers=1, cores=4) as federation:
        times = intervals(federation.map(TIMED + " # {n}", n=range(4), jobs=1))
        assert all(before[1] <= after[0] for before, after in zip(times, times[1:]))
        times = intervals(federation.map(TIMED + " # {n}", n=range(3), delay="1s"))
        assert times[-1][0] - times[0][0] > 1
        with pytest.raises(ValueError, match="equal options"):
            federation.map("true", n=[1, 2], env={"N": "{n}"}, jobs=1)


def test_a_task_runs_only_at_a_worker_with_its_feature() -> None:
    with muster.Queue() as queue:
        start = [_binary.find(), "worker", queue.address, "--cores", "1", "--feature", "licence"]
        with subprocess.Popen(start) as worker:
            try:
                waiting = queue.submit("true", feature="gpu", priority=1)
                assert run(queue, "true", feature=["licence"]).ok
                assert waiting.result is None
            finally:
                worker.terminate()


def test_tasks_wait_for_the_end_the_failure_and_the_output_of_others(federation: Federation) -> None:
    failed, made = federation.submit("false"), federation.submit("echo made > a", output="a")
    assert run(federation, "cat a", input_from=(made, "a"), after_end=failed).stdout == "made\n"
    assert run(federation, "true", after_failure=failed).ok
    assert run(federation, "true", after_failure=made).status == "dependency"
    first = federation.map("exit {n}", n=[0, 1])
    assert [result.status for result in federation.map("echo {n}", n=[0, 1], after_each=first).results()] == ["done", "dependency"]


@pytest.mark.parametrize(
    ("command", "fields", "printed"),
    [
        ("echo {delay}", {"delay": "x"}, ["x"]),
        ("echo {}", {"n": 1, "jobs": "x"}, ["1 x"]),
        ("echo {2}", {"feature": "x", "n": 1}, ["1"]),
        ("echo {output.}", {"output": ["a.txt", "b.txt"]}, ["a", "b"]),
        ("echo $U", {"url": "x", "env": {"U": "{url}"}}, ["x"]),
        ("echo same", {"delay": [1, 2]}, ["same", "same"]),
    ],
)
def test_a_keyword_of_map_that_is_used_stays_a_parameter(federation: Federation, command: str, fields: Any, printed: list[str]) -> None:
    results = federation.map(command, **fields).check()
    assert [result.stdout.strip() for result in results] == printed
    assert set(results[0].tag) == set(fields) - {"env"}


def test_a_keyword_of_map_that_is_not_used_is_an_option(federation: Federation) -> None:
    Path("common").write_text("c")
    results = federation.map("cp common {n}; false", n=["a", "b"], input="common", output_on_failure="{n}").results()
    assert [(result.tag, result.outputs[result.tag["n"]].read_text()) for result in results] == [({"n": "a"}, "c"), ({"n": "b"}, "c")]
    with pytest.warns(UserWarning, match="did you mean the option 'feature'"):
        federation.map("echo {n}", n=[1], features="gpu")


def test_map_starts_workers_that_are_large_enough() -> None:
    assert [result.stdout for result in muster.map("echo $CORES # {n}", n=[1, 3], cores="{n}")] == ["1\n", "3\n"]


def test_an_executor_has_the_options_of_scheduling() -> None:
    with muster.Executor(1, feature="gpu", allocation="max", speculate=True, delay="1ms", prefer="home") as executor:
        assert executor.submit(abs, -1).result(120) == 1
    with pytest.raises(ValueError, match="cannot be used with"):
        muster.Executor(speculate=True, fast_abort=2)


def test_a_late_consumer_gets_no_file_of_a_failed_or_of_another_task(federation: Federation) -> None:
    failed = federation.submit("echo half > part; exit 1", output="part")
    federation.wait_for(failed)
    late = federation.wait_for(federation.submit("cat part", input_from=(failed, "part")))
    assert late is not None and late.status == "dependency"
    first = federation.submit("echo first > made", output="made")
    federation.wait_for(first)
    federation.wait_for(federation.submit("echo second > made", output="made"))
    with pytest.raises(ValueError, match="another task has replaced"):
        federation.submit("cat made", input_from=(first, "made"))


@pytest.mark.parametrize("is_waited_for", [False, True])
def test_an_output_of_another_task_gets_a_new_name(federation: Federation, is_waited_for: bool) -> None:
    makers = [federation.submit(f"echo {n} > r", output="r", output_dir=n) for n in "12"]
    if is_waited_for:
        assert all(federation.wait_for(maker, 60) for maker in makers)
    assert run(federation, "cat r1 r2", input_from=[(makers[0], "r", "r1"), (makers[1], "r", "r2")]).check().stdout == "1\n2\n"
    assert run(federation, "cat b", input={"b": makers[1].output("r")}).check().stdout == "2\n"


def test_a_task_in_place_reads_what_another_has_written_there_or_is_refused(federation: Federation) -> None:
    Path("r").write_text("stale")
    away = federation.submit("sleep 0.2; echo away > r", output="r", output_dir="other")
    with pytest.raises(ValueError, match="in_place copies no files"):
        federation.submit("cat r", in_place=True, input_from=(away, "r"))
    here = federation.submit("sleep 0.2; echo here > r", output="r", in_place=True)
    assert run(federation, "cat r", in_place=True, input_from=(here, "r")).check().stdout == "here\n"


def test_a_task_is_stopped_saved_and_continued_at_intervals(federation: Federation) -> None:
    script = "[ -e state ] && exec cat state; trap 'echo saved > state; exit 0' TERM; while :; do sleep 0.05; done"
    assert run(federation, script, checkpoint="state", checkpoint_every="1s").check().stdout == "saved\n"
    with pytest.raises(ValueError, match="checkpoint"):
        federation.submit("true", checkpoint_every="1s")


def test_jobs_holds_for_tasks_with_other_tasks_between_them() -> None:
    with Federation.local(sites=0, workers=1, cores=4) as federation:
        limited = []
        for n in range(4):
            limited.append(federation.submit(f"{TIMED} # {n}", jobs=1))
            federation.submit("true", priority=n)
        results = [federation.wait_for(task, 60) for task in limited]
        times = sorted([float(time) for time in result.stdout.split()] for result in results if result)
        assert len(times) == 4 and all(before[1] <= after[0] for before, after in zip(times, times[1:]))


def test_map_warns_when_braces_make_an_option_a_parameter(federation: Federation) -> None:
    with pytest.warns(UserWarning, match="jobs= is treated as a parameter"):
        federation.map("echo {}", n=[1], jobs=1).check()


def test_a_task_stays_away_from_an_excluded_site_and_is_refused_without_another() -> None:
    with Federation.local(sites=2, workers=2) as federation:
        results = federation.map("true {n}", n=range(6), exclude="site-a").check()
        assert {result.site for result in results} == {"site-b"}
        with pytest.raises(ValueError, match="exclude site-a, site-b"):
            federation.submit("true", exclude=["site-a", "site-b"])
