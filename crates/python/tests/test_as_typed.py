"""Commands in Python follow the rules of the command line (U1)."""

from __future__ import annotations

import os
import subprocess
import warnings
from pathlib import Path

import muster
import pytest
from muster import Federation, _binary


@pytest.fixture
def quiet():
    with warnings.catch_warnings():
        warnings.simplefilter("error", UserWarning)
        yield


def printed(ensemble):
    return [result.stdout for result in ensemble.check()]


def test_a_line_runs_in_bash_unless_another_shell_is_chosen(federation: Federation, quiet) -> None:
    assert printed(federation.map("[[ {x} ]] && echo {x}{1..2}", x=["a b"])) == ["a b1 a b2\n"]
    assert printed(federation.map("echo $0 {x}", x=[1], shell="sh")) == ["sh 1\n"]
    assert printed(federation.map("echo {shell}", shell="zsh")) == ["zsh\n"]
    assert federation.wait_for(federation.submit("echo $0")).stdout == "bash\n"
    assert federation.wait_for(federation.submit(["sh", "-c", "echo $0"])).stdout == "sh\n"
    assert not federation.wait_for(federation.submit("false | true", shell="bash -o pipefail")).ok


def test_a_worker_without_bash_is_named(federation: Federation) -> None:
    with pytest.warns(UserWarning, match="ran in sh: worker .* has no bash"):
        result = federation.wait_for(federation.submit("echo $0", env={"PATH": "/nonexistent"}))
    assert result.stdout == "/bin/sh\n"


def test_files_that_the_command_names_go_along(federation: Federation, quiet) -> None:
    for name in ("work.sh", "s1_L1.fq", "s1_L2.fq", "x[1].txt", "../above.txt", "../m_R1.fq", "../m_R2.fq"):
        Path(name).write_text("echo $1\n")
    assert printed(federation.map(["sh", "work.sh", "{x}"], x=[1, 2])) == ["1\n", "2\n"]
    assert printed(federation.map("cat {s}_L*.fq 'x[1].txt' ../above.txt | wc -l", s=["s1"])) == ["4\n"]
    assert printed(federation.map("cat {f} {=f s/R1/R2/=} | wc -l", f=[os.path.abspath("../m_R1.fq")])) == ["2\n"]
    assert printed(federation.map("sh work.sh {x}", x=[1], inputs={"work.sh": b"echo given"})) == ["given\n"]
    assert printed(federation.map("cat {f}", f=["../above.txt"], in_place=True)) == ["echo $1\n"]
    for _ in range(2):
        federation.map("n=$(cat {s}* | wc -l); echo $n > {s}.n", s=["s1"], outputs=["{s}.n"]).check()
        assert Path("s1.n").read_text() == "2\n"


def test_a_map_sees_unnamed_files_and_returns_its_results(federation: Federation, quiet) -> None:
    for name, text in [
        ("ref.fa", ""),
        ("ref.fa.bwt", "1"),
        ("hidden.ini", "2"),
        ("step.sh", "cat $1.bwt hidden.ini 2>&1 > res/$2.txt | tail -1 >&2"),
    ]:
        Path(name).write_text(text)
    command = "mkdir -p res; sh step.sh ref.fa {s}"
    federation.map(command, s=[1]).check()
    results = federation.map(command, s=[2], in_place=False).check()
    assert results[0].outputs["res/2.txt"].read_text() == Path("res/1.txt").read_text() == "12"

    federation.map(command, s=[3], sandbox=True).check()
    federation.map(command, s=[4], inputs=["hidden.ini"]).check()
    assert [Path(f"res/{s}.txt").read_text() for s in (3, 4)] == ["", "2"]


def test_a_missing_program_is_reported_once(federation: Federation) -> None:
    with pytest.warns(UserWarning, match=r"cksmu: command not found .* Did you mean cksum\? \(3 tasks\)") as caught:
        federation.map("cksmu {x}", x=[1, 2, 3]).results()
    assert len(caught) == 1


def test_values_are_formatted(federation: Federation, quiet) -> None:
    ensemble = federation.map("echo {t:.2f} {n:03d} {s!r} {} '{n: 1}' ${n:-7} > {t:g}.txt", t=[0.5], n=7, s="a b", outputs=["{t:g}.txt"])
    assert ensemble.check()[0].outputs["0.5.txt"].read_text() == "0.50 007 'a b' 0.5 7 a b {n: 1} 7\n"
    with pytest.raises(ValueError, match=r"\{t:.2f\} cannot be filled with 'warm'"):
        federation.map("echo {t:.2f}", t=["warm"])
    with pytest.raises(ValueError, match=r"cannot be indexed, as in \{p\[0\]\}"):
        federation.map("echo {p[0]}", p=[("a", "b")])
    with pytest.raises(ValueError, match="the only Perl"):
        federation.map("echo {t} {= $_=uc =}", t=["warm"])


@pytest.mark.parametrize("keyword", ["on", "project"])
def test_map_runs_at_a_project_unless_the_command_uses_the_name(keyword: str, quiet) -> None:
    with muster.Queue("lab") as lab:
        worker = subprocess.Popen([_binary.find(), "worker", lab.address, "--cores", "1"], stderr=subprocess.DEVNULL)
        try:
            results = muster.map("echo $MUSTER_MASTER {}", x=[1], **{keyword: "lab"})
            own = lab.wait_for(lab.submit("echo $MUSTER_MASTER 1"))
        finally:
            worker.terminate()
            worker.wait()
    assert [result.stdout for result in results] == [own.stdout]
    assert muster.map(f"echo {{{keyword}}}", **{keyword: "lab"})[0].stdout == "lab\n"
    with pytest.raises(ValueError, match="one project"):
        muster.map("echo {x}", x=[1], workers=2, **{keyword: "lab"})
