"""Runs the scripts of ``.ci`` with stand-ins for cargo and the installers."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[2] / ".ci"
DENY = "deny --log-level error check licenses bans"
STAGES = ["build-slow", DENY, "xtask lint", "xtask test", "xtask test --slow"]


def test_all_stages_run_and_a_missing_nextest_is_installed(checkout):
    write_script(checkout / "bin/cargo", 'echo "$*" >> calls; [ "$2" != test ] || cargo-nextest')

    result = run(checkout, ".ci/run")

    assert result.returncode == 0
    assert sorted((checkout / "calls").read_text().splitlines()) == STAGES
    timed = re.findall(r"^ +\d+ +\d+\.\d +\d+\.\d  (.*)", result.stdout, re.M)
    assert {"optimised build", "quick tests", "linters", "slow tests"} < set(timed)


def test_the_build_and_the_linters_run_beside_the_tests(checkout):
    # Opening either end of a pipe blocks until another command opens the other end.
    os.mkfifo(checkout / "first")
    os.mkfifo(checkout / "second")
    write_script(
        checkout / "bin/cargo",
        """case "$*" in
        build-slow) echo "$*" > first ;;
        "xtask test") cat first >> beside ;;
        "xtask lint") echo "$*" > second ;;
        "xtask test --slow") cat second >> beside ;;
        esac""",
    )

    assert run(checkout, ".ci/run").returncode == 0
    assert (checkout / "beside").read_text().splitlines() == ["build-slow", "xtask lint"]


def test_every_failure_is_listed_with_a_command_that_repeats_it(checkout):
    write_script(
        checkout / "bin/cargo",
        r"""echo "$*" >> calls
        case "$*" in
        deny* | "xtask lint" | "xtask pytest "*) exit 7 ;;
        "xtask test") printf 'a\tcargo xtask pytest a\nb\tcargo xtask pytest b\n' >> "$XTASK_FAILURE_LOG"; exit 1 ;;
        esac""",
    )

    result = run(checkout, ".ci/run")

    assert result.returncode == 1
    commands = [line for line in result.stdout.splitlines() if ".ci/run " in line]
    assert [run(checkout, command).returncode for command in commands] == [7, 7, 7, 7]
    repeated = (checkout / "calls").read_text().splitlines()[len(STAGES) :]
    assert sorted(repeated) == [DENY, "xtask lint", "xtask pytest a", "xtask pytest b"]


@pytest.fixture
def checkout(tmp_path):
    shutil.copytree(SCRIPTS, tmp_path / ".ci")
    write_script(tmp_path / ".ci/install-packages", "")
    (tmp_path / "bin").mkdir()
    for name in ["awk", "bash", "cat", "chrt", "dirname", "ln", "mkdir", "mktemp", "rm", "touch"]:
        (tmp_path / "bin" / name).symlink_to(shutil.which(name))
    write_script(tmp_path / "bin/stat", "echo ext2/ext3")
    write_script(tmp_path / "bin/mountpoint", "exit 1")
    write_script(tmp_path / "bin/micromamba", 'mkdir -p "$5/bin" && ln -s /bin/true "$5/bin/${5##*/}"')
    return tmp_path


def write_script(path, text):
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


def run(checkout, command):
    return subprocess.run(
        command, shell=True, cwd=checkout, env={"PATH": str(checkout / "bin")}, capture_output=True, text=True, timeout=120
    )
