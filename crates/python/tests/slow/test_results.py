"""Results stay readable, and none is lost without a warning."""

from __future__ import annotations

import gc
import os
from pathlib import Path

import muster
import pytest
from muster import Federation
from muster._files import CallFiles
from muster._sandboxed import run_with_files


def numbers(last: int) -> str:
    return "".join(f"{n}\n" for n in range(1, last + 1))


def test_long_streams_outlive_their_queue_and_share_one_descriptor() -> None:
    lasts = [*range(2_000, 2_060), 500_000]
    before = len(os.listdir("/proc/self/fd"))
    results = muster.map("seq {n}; seq {n} >&2; echo end >&2", n=lasts)
    assert len(os.listdir("/proc/self/fd")) < before + 20
    del results[1::2]
    gc.collect()
    assert [(result.stdout, result.stderr) for result in results] == [(numbers(n), numbers(n) + "end\n") for n in lasts[::2]]


def test_a_forked_child_that_drops_a_result_leaves_it_to_its_parent() -> None:
    results = muster.map("seq {n}", n=[5_000])
    child = os.fork()
    if child == 0:
        results.clear()
        gc.collect()
        os._exit(0)
    os.waitpid(child, 0)
    assert results[0].stdout == numbers(5_000)


@pytest.mark.parametrize("in_place", [False, True])
def test_only_a_pattern_without_any_match_gives_a_warning(federation: Federation, in_place: bool) -> None:
    command = "[ {n} = 1 ] || (mkdir -p out/a; echo {n} > out/a/stats{n})"
    with pytest.warns(UserWarning) as warned:
        federation.map(command, n=[1, 2], outputs=["./out/*/stats{n}", "**/{n}.none"], in_place=in_place).check()
    assert [str(warning.message) for warning in warned] == ["the output pattern '**/{n}.none' matched nothing in any task"]
    assert Path("out/a/stats2").read_text() == "2\n"


def test_each_pattern_has_its_own_destination(federation: Federation) -> None:
    Path("lr=1").write_text("x")
    command = "mkdir -p d/e; cp lr* d/e/x.a; cp lr* d/y.b"
    federation.map(command, n=[1], inputs=["lr={n}"], outputs={"d/**/*.a": "first", "d/*.b": "second"}).check()
    assert Path("first/e/x.a").read_text() == Path("second/y.b").read_text() == "x"


def test_a_call_on_this_host_returns_matches_at_any_depth() -> None:
    files = CallFiles(inputs=[], outputs={"out/**/stats": os.path.abspath("got")}, env={})
    run_with_files(files, False, os.system, "mkdir -p out/a/b; echo 1 > out/stats; echo 2 > out/a/b/stats; ln -s a out/link")
    assert {str(path): path.read_text() for path in Path("got").rglob("stats")} == {"got/stats": "1\n", "got/a/b/stats": "2\n"}
