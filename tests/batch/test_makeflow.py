"""Tests running Makeflow rules as batch jobs, against a mock PBS."""

import json
import os
import subprocess

import pytest
from pbs_commands import install


@pytest.fixture
def work(tmp_path, monkeypatch):
    install(tmp_path, monkeypatch)
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "bin" / "makeflow").symlink_to(os.environ["MUSTER_BIN"])
    return tmp_path / "work"


def makeflow(program, text, code=0):
    with open("Makeflow", "w") as file:
        file.write(text)
    ended = subprocess.run([*program, "-T", "pbs", "-Z", "port"], capture_output=True, text=True, timeout=240)
    assert ended.returncode == code, ended.stderr
    return ended.stderr


def test_under_its_name_rules_see_the_directory_and_their_jobs_have_what_they_state(work):
    (work / "unlisted").write_text("seen")
    first = "CATEGORY=large\nCORES=2\nMEMORY=500\nWALL_TIME=1500\na:\n\tcat unlisted > a; touch extra\n"
    second = "CATEGORY=small\nBATCH_OPTIONS=-l place=pack\nb->c: a\n\tls > c\n"
    makeflow(["makeflow"], first + second)
    assert (work / "a").read_text() == "seen" and (work / "extra").exists() and (work / "b").read_text() == "a\nc\n"
    requests = sorted((json.loads(file.read_text())["resources"] for file in work.parent.glob("*.json")), key=str)
    assert requests == [{"select": "1:ncpus=1", "place": "pack"}, {"select": "1:ncpus=2:mem=500mb", "walltime": "00:30:00"}]


def test_in_sandboxes_an_absolute_output_is_checked_and_a_failed_rule_keeps_its_log(work):
    rules = f"{work}/absent:\n\ttrue\nresult run.log:\n\techo why > run.log; false\nown/a:\n\tmkdir own && touch own/a\n"
    said = makeflow([os.environ["MUSTER_BIN"], "makeflow"], rules, 1)
    assert "--in-place" in said and "did not make" in said and "2 failed" in said
    assert (work / "makeflow.failed.1" / "run.log").read_text() == "why\n" and (work / "own" / "a").exists()
