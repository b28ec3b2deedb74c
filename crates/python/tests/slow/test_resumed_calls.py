"""With ``resume=True``, a restarted script receives the results of its earlier calls."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import shell, until

STUDY = """
import dataclasses, os, sys, muster, helpers
STARTS, NAMES, UNSET = os.path.abspath("starts"), {"a", "b", "c", "d"}, object()
@dataclasses.dataclass
class Case:
    number: int
    labels: frozenset = frozenset("abcdef")
def start(name, number):
    with open(STARTS, "a") as file:
        print(name, number, file=file)
def simulate(case, table, unset=UNSET):
    start("simulate", case.number)
    if case.number == 3 and os.path.exists(STARTS + ".fail"):
        raise OSError("the disk is full")
    return Case(helpers.scale(case.number) + len(NAMES) + len(table), case.labels)
def draw():
    start("draw", 0)
    return os.urandom(4000)
with muster.Executor("lab", resume=True, env={"SEED": os.environ.get("SEED", "1")}) as executor:
    table = executor.put({str(number) for number in range(5000)})
    calls = [executor.submit(simulate, Case(number, frozenset(map(str, range(5000)))), table) for number in range(5)]
    draws = [executor.submit(draw) for _ in range(3)]
    print([call.exception() or call.result().number for call in calls], len({call.result() for call in draws}), flush=True)
    if sys.argv[1] == "killed":
        os.kill(os.getpid(), 9)
assert sys.argv[1] != "failed"
"""
HELPERS = "def scale(x): return inner(x)\ndef inner(x): return 2 * x\ndef plot(): return 1\n"
RIGHT = "[5004, 5006, 5008, 5010, 5012] 3\n"


def study(end, **variables):
    """Returns what the script has printed, and the names of the calls that were started."""
    Path("starts").write_text("")
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1", "PYTHONHASHSEED": "random", **variables}
    ended = subprocess.run([sys.executable, "study.py", end], env=environment, capture_output=True, text=True, timeout=120)
    assert ended.returncode == {"killed": -9, "failed": 1, "clean": 0}[end], ended.stderr
    return ended.stdout, sorted(line.split()[0] for line in Path("starts").read_text().splitlines())


@pytest.fixture(autouse=True)
def files(lab):
    Path("study.py").write_text(STUDY)
    Path("helpers.py").write_text(HELPERS)


def test_only_calls_that_have_changed_run_again():
    everything = ["draw"] * 3 + ["simulate"] * 5
    assert study("killed") == (RIGHT, everything)
    Path("study.py").write_text("\n# Moves all lines.\n" + STUDY)
    Path("helpers.py").write_text(HELPERS.replace("return 1", "return 2"))
    assert study("failed") == (RIGHT, [])
    Path("helpers.py").write_text(HELPERS.replace("2 * x", "3 * x"))
    assert study("killed") == ("[5004, 5007, 5010, 5013, 5016] 3\n", ["simulate"] * 5)
    assert study("killed", SEED="2")[1] == everything
    # A clean end releases the keys.
    assert study("clean")[1] == []
    assert study("clean")[1] == everything


def test_an_earlier_exception_is_not_returned():
    Path("starts.fail").touch()
    assert "the disk is full" in study("killed")[0]
    Path("starts.fail").unlink()
    assert study("killed") == (RIGHT, ["simulate"])
    assert study("killed") == (RIGHT, [])


def test_wait_leaves_calls_to_their_script_and_discard_removes_them():
    waits = "until [ -e '$PWD/go' ]; do sleep 0.1; done".replace("$PWD", os.getcwd())
    Path("slow.py").write_text(
        f"""import os, sys, muster
def work(number):
    os.system("echo >> {os.getcwd()}/starts; {waits}")
    return number
with muster.Executor("lab", resume=True) as executor:
    print(*executor.map(work, range(2)), flush=True)
    os.kill(os.getpid(), 9)
"""
    )

    def starts():
        return Path("starts").exists() and len(Path("starts").read_text())

    with subprocess.Popen([sys.executable, "slow.py"]) as script:
        until("both calls run", lambda: starts() == 2)
        script.kill()
    Path("go").touch()
    waited = shell("muster submit --on lab echo command >/dev/null && muster wait --on lab all")
    assert waited.stdout == "command\n" and "function calls" in waited.stderr
    assert shell("muster wait --on lab 1-2").stdout == ""
    assert (shell(f"{sys.executable} slow.py; true").stdout, starts()) == ("0 1\n", 2)
    shell("muster wait --on lab --discard all")
    assert (shell(f"{sys.executable} slow.py; true").stdout, starts()) == ("0 1\n", 4)
