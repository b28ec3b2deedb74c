"""Measures how fairly two projects and two users share a real Slurm. Needs root on Debian.

Usage: ``python3 tests/batch/shares.py [POOL_OPTION...]``

In each project, one user submits single-core tasks and the other submits four-core tasks. Each of
the four workloads is entitled to a quarter of the core time, and must get at least 85% of that
share.
"""

from __future__ import annotations

import json
import sys
import time

from federation import Site, batch_system, until

#: The project, the person and the cores of each submit.
SUBMITS = [("p", "owner", 1), ("p", "colleague", 4), ("q", "owner", 4), ("q", "colleague", 1)]
WARM_UP_S, MEASURED_S = 60, 120


def core_hours(site: Site, masters: dict[str, str]) -> list[float]:
    """Returns what each submit has used so far."""
    people = {name: json.loads(site.muster(f"status --master {address} --json"))["people"] for name, address in masters.items()}
    return [next(row["core_hours"] for row in people[project] if row["name"] == person) for project, person, _ in SUBMITS]


def measure(site: Site, masters: dict[str, str]) -> None:
    site.kill_foreman()
    site.foreman, _ = site.start(f"foreman --site campus --listen {site.foreman_address} --parent {masters['p']} --parent {masters['q']}")
    (site.place / "token").write_text(site.muster(f"key invite --address {site.address} --role submitter --name colleague"))
    site.muster("join --keys colleague --token-file token")
    site.muster("pool add slurm --max-workers 4", *sys.argv[1:])
    for project, person, cores in SUBMITS:
        keys = "--keys colleague" if person == "colleague" else ""
        site.muster(f"submit --master {masters[project]} {keys} --cores {cores} --array 1-999 sleep 3.{{}}")
        until("the pool is full", lambda: site.workers() == 4)
    time.sleep(WARM_UP_S)
    before = core_hours(site, masters)
    time.sleep(MEASURED_S)
    used = [after - earlier for after, earlier in zip(core_hours(site, masters), before)]
    print(f"{sum(used) * 3600 / MEASURED_S:.1f} cores were in use")
    parts = [hours / sum(used) * len(SUBMITS) for hours in used]
    for (project, person, cores), part in zip(SUBMITS, parts):
        print(f"{person} in {project}, tasks of {cores} cores: {part:.2f} of the share")
    assert min(parts) >= 0.85


def main() -> None:
    with batch_system("slurm"), Site() as site:
        second, address = site.start("master --project q --listen 127.0.0.1:0")
        try:
            measure(site, {"p": site.address, "q": address})
        finally:
            second.terminate()
            second.wait()


if __name__ == "__main__":
    main()
