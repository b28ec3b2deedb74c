"""U3: a program with keys is killed at random, edited and started again, and compared with a run without Muster.

``--sequences`` sets their number.
"""

from __future__ import annotations

import random
import subprocess
import sys
from collections import Counter
from pathlib import Path

from conftest import start_daemons

#: Three chains of three steps and their join. It ends, by the way in ``sys.argv``, at one of its points.
PROGRAM = """
import muster, os, signal, sys
place, way, point, takes_each = sys.argv[1], sys.argv[2], int(sys.argv[3]), sys.argv[4] == "True"
def reach():
    global point
    point -= 1
    if point == 0 and way == "kill":
        queue.flush()
        os.kill(os.getpid(), signal.SIGKILL)
    if point == 0:
        raise KeyboardInterrupt
queue = muster.connect("p") if place == "other" else muster.Federation.local(project="p", workers=1, cores=3)
ends = {}
for chain in "abc":
    before = f"{chain}.in"
    for step in "123":
        command = f"(cat in; echo {step}) > out; echo $(cat out) >> {os.getcwd()}/ledger"
        task = queue.submit(command, input={"in": before}, output={"out": chain + step}, key=chain + step)
        reach()
        if takes_each:
            queue.wait_for(task).check()
        before = task.output("out")
    ends[chain] = before
join = queue.submit("cat a b c", input=ends, key="join")
queue.wait_for(join).check()
reach()
print(join.result.stdout, end="")
"""


def test_u3_a_crash_repeats_nothing_and_a_new_run_computes_anew(sequence: int) -> None:
    rng, place = random.Random(sequence), ["other", "own"][sequence % 2]
    daemons = start_daemons() if place == "other" else []
    Path("program.py").write_text(PROGRAM)

    def edit(chain: str) -> None:
        Path(f"{chain}.in").write_text(f"{chain}{rng.random()}\n")

    def run(way: str, point: int) -> subprocess.CompletedProcess[str]:
        words = [sys.executable, "program.py", place, way, str(point), str(rng.random() < 0.5)]
        return subprocess.run(words, capture_output=True, text=True, timeout=120)

    try:
        for chain in "abc":
            edit(chain)
        for _ in range(4):
            # Workers of the program end with it, and their running tasks begin anew.
            point = rng.randint(1, 10) if place == "other" else 10
            assert run(rng.choice(["kill", "raise"]), point).returncode != 0
            if rng.random() < 0.4:
                edit(rng.choice("abc"))
        wanted = "".join(Path(f"{chain}.in").read_text() + "1\n2\n3\n" for chain in "abc")

        assert run("kill", 0).stdout == wanted
        ran = Path("ledger").read_text().splitlines()
        assert set(Counter(ran).values()) == {1}

        assert run("kill", 0).stdout == wanted
        assert len(Path("ledger").read_text().splitlines()) == len(ran) + 9
    finally:
        for daemon in daemons:
            daemon.terminate()
            daemon.wait(120)
