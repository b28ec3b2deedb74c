"""Runs the steps A to E of the Work Queue talk with a twentieth of its workers: ``python3 tests/batch/talk.py``.

As root on Debian, with the packages of ``tests/requirements.txt``. Pools of Grid Engine, HTCondor and EC2 grow and shrink while
tasks run, and the foreman is killed once. In the end each task has succeeded, and no job or instance is left.
"""

from __future__ import annotations

import os

from ec2_stand_in import VARIABLES, Cloud
from federation import Site, batch_system, until


def add(site: Site, name: str, workers: int, system: str) -> None:
    before = site.workers()
    site.muster(f"pool add --name {name} --max-workers {workers} --backlog {workers} {system}")
    until(f"the workers of {name} are connected", lambda: site.workers() == before + workers, 300)


def run(site: Site, cloud: Cloud) -> None:
    def report(step: str, wanted: tuple[int, int, int]) -> None:
        def counts() -> tuple[int, int, int]:
            grid_engine = site.run("qstat", "-u", "*").splitlines()[2:]
            return len(grid_engine), len(site.run("condor_q", "-allusers", "-af", "ClusterId").split()), len(cloud.instances())

        until(f"{step}: {wanted} jobs and their workers", lambda: counts() == wanted and site.workers() == sum(wanted))
        print(f"{step}: {wanted[0]} jobs of Grid Engine, {wanted[1]} of HTCondor, {wanted[2]} instances", flush=True)

    condor = f"htcondor --job-dir {site.job_dir} --memory 256M --disk 1M"
    site.submit(400, f"[ -e {site.place}/hurry ] || sleep 30")
    add(site, "sge", 5, "gridengine -- -q main.q")
    report("A", (5, 0, 0))
    add(site, "condor-b", 7, condor)
    report("B", (5, 7, 0))
    add(site, "condor-c", 5, condor)
    for name in ("ec2-a", "ec2-b"):
        add(site, name, 1, cloud.pool(site.foreman_address, ""))
    report("C", (5, 12, 2))
    site.kill_foreman()
    site.start_foreman()
    report("after kill -9 of the foreman", (5, 12, 2))
    site.muster("pool remove sge")
    report("D", (0, 12, 2))
    for name in ("condor-b", "ec2-a"):
        site.muster(f"pool remove {name}")
    report("E", (0, 5, 1))
    (site.place / "hurry").touch()
    site.wait(400)
    site.kill_foreman()
    site.start_foreman()
    for name in ("condor-c", "ec2-b"):
        site.muster(f"pool remove {name}")
    report("400 tasks have succeeded; after kill -9 and pool remove", (0, 0, 0))


def main() -> None:
    os.environ.update(VARIABLES)
    with batch_system("gridengine"), batch_system("htcondor"), Site() as site, Cloud(site.program) as cloud:
        run(site, cloud)


if __name__ == "__main__":
    main()
