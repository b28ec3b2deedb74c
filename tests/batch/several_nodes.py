"""What a batch system must do for tasks that span nodes. The tests of Slurm and of PBS share these checks."""

from __future__ import annotations

import json
import subprocess
from typing import Any

from federation import Site, until


def outcomes_of(site: Site, selector: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in site.muster(f"wait --project p {selector} --json", check=False).splitlines()]


def check_mixed_tasks(site: Site, launch: str, in_place: bool) -> None:
    """Runs 40 tasks of two nodes beside 200 ordinary tasks. With `launch`, each of four ranks prints its input and its node."""
    for number in range(1, 41):
        (site.place / f"{number}.in").write_text(f"value{number}")
    files = "--in-place" if in_place else "--input {}.in"
    script = f'{launch} {{}}.in > {{}}.out; cat "$MUSTER_NODE_FILE"; echo $SLURM_JOB_ID $PBS_JOBID'
    site.muster(f"submit --project p --nodes 2 --cores 2 --array 1-40 {files} --output {{}}.out -- sh -ec", script)
    site.submit(200, 'test -z "$MUSTER_NODE_FILE"')
    site.wait(200)
    jobs = set()
    outcomes = sorted(outcomes_of(site, "1-40"), key=lambda outcome: int(outcome["task"]))
    assert len(outcomes) == 40
    for number, outcome in enumerate(outcomes, 1):
        assert outcome["ok"] and outcome["attempts"] == 1, outcome
        first, second, job = outcome["stdout"].split()
        ranks = sorted((site.place / f"{number}.out").read_text().splitlines())
        assert first != second and ranks == sorted(f"value{number} {node}" for node in (first, second) * 2), ranks
        jobs.add(job)
    assert len(jobs) <= 4


def start_stubborn_ranks(site: Site, launch: str, options: str = "") -> None:
    """Starts a task whose two ranks ignore SIGTERM. A second attempt succeeds at once."""
    (site.place / "rank").write_text(f"trap '' TERM\necho $$ >> {site.place}/starts\nexec sleep 600\n")
    site.muster(f"submit --project p --nodes 2 --in-place {options} -- sh -c", f"[ -e starts ] || {launch} /bin/sh {site.place}/rank")
    until("both ranks run", lambda: len(site.starts()) == 2)


def check_no_rank_survives(site: Site) -> None:
    def states() -> str:
        return subprocess.run(["ps", "-o", "state=", "-p", ",".join(site.starts())], capture_output=True, text=True, check=False).stdout

    until("the ranks are dead", lambda: set(states().split()) <= {"Z"})
