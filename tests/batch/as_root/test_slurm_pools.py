"""Tests on a real Slurm that jobs which are cancelled, suspended, extended or limited lose no work and waste no allocation.

``BATCH_PROCTRACK=cgroup`` selects Slurm's other process tracking, and ``CANCELLATIONS`` the number of cancelled jobs.
"""

import os
import time

import pytest
from federation import Site, until

COUNT = """n=$(cat state 2> /dev/null || echo 0)
trap 'echo $n > state; exit 0' TERM
while [ ! -e last ]; do sleep 0.2 & wait; n=$((n + 1)); [ $((steps = steps + 1)) != 5 ] || touch running; done
echo finished > result
"""


@pytest.fixture
def site(slurm):
    with Site() as site:
        yield site


def jobs(host, *options):
    return host.run("squeue", "--noheader", "--format=%i", *options).split()


def test_a_cancelled_run_never_counts_as_done(slurm, host):
    (host.place / "count").write_text(COUNT)
    script = "exec muster run --resume --in-place --checkpoint state sh count"
    saved = 0
    for _ in range(int(os.environ.get("CANCELLATIONS", "3"))):
        job = host.run("sbatch", "--parsable", "--output=output", "--wrap", script).strip()
        until("the task runs", (host.place / "running").exists)
        host.run("scancel", job)
        until("the job has ended", lambda: not jobs(host))
        (host.place / "running").unlink()
        saved, before = int((host.place / "state").read_text()), saved
        assert saved > before and " 1 ok" not in (host.place / "output").read_text()
    (host.place / "last").touch()
    host.run("sbatch", "--wait", "--wrap", script)
    assert (host.place / "result").read_text() == "finished\n"


def test_a_task_uses_the_time_of_an_extended_job(site):
    site.muster("pool add slurm --time-limit 20s --max-workers 1")
    site.submit(1, f"echo start >> {site.place}/starts; sleep 25")
    until("the task runs", site.starts)
    site.run("scontrol", "update", f"JobId={jobs(site)[0]}", "TimeLimit=3")
    site.wait(1)
    assert site.starts() == ["start"]


def test_a_suspended_job_is_replaced(site):
    site.muster("pool add slurm --max-workers 2")
    site.submit(1, f"echo $SLURM_JOB_ID >> {site.place}/starts; [ $(wc -l < {site.place}/starts) = 2 ] || sleep 600")
    until("the task runs", site.starts)
    site.run("scontrol", "suspend", site.starts()[0])
    try:
        site.wait(1)
    finally:
        site.run("scontrol", "resume", site.starts()[0])


def test_jobs_above_a_limit_of_the_qos_block_no_other_task(site):
    site.run("sacctmgr", "-i", "add", "qos", "narrow", "MaxTRESPerJob=cpu=1")
    site.run("sacctmgr", "-i", "modify", "user", "root", "set", "qos+=narrow")
    site.muster("pool add slurm --max-workers 2 -- --qos=narrow")
    site.muster("submit --project p --cores 2 --array 1-3 true")
    until("the pool is full", lambda: len(jobs(site, "--states=pending")) == 2)
    site.submit(1, "true")
    site.wait(1)


def test_a_lower_site_limit_ends_jobs_but_no_task(site):
    site.muster("pool add slurm --max-workers 3")
    site.submit(1000, f"echo $MUSTER_TASK_ID >> {site.place}/starts; sleep 2")
    until("three workers run", lambda: site.workers() == 3)
    (site.place / ".local/state/muster/foremen/campus/site.toml").write_text("jobs = 1\n")
    until("one job is left", lambda: len(jobs(site)) == 1)
    count = len(site.starts())
    until("tasks still run", lambda: len(site.starts()) > count)
    assert len(set(site.starts())) == len(site.starts())


def test_a_pool_is_accepted_while_the_user_is_at_the_limit_on_jobs(site):
    held = [site.run("sbatch", "--parsable", "--hold", "-p", "limited", "--wrap", "true").strip() for _ in range(3)]
    try:
        site.muster("pool add slurm -- -p limited")
    finally:
        site.run("scancel", *held)


def test_a_paid_budget_limits_what_sacct_charges(site):
    budget_s, task_s = 60, 3
    rules = f"[[budget]]\npaid_core_hours = {budget_s / 3600}\nsince = 2020-01-01\n"
    (site.place / ".local/state/muster/foremen/campus/site.toml").write_text(rules)
    since = time.strftime("%FT%T")
    site.muster("pool add slurm --name paid --max-workers 2 -- -p whole --mem=4000M")
    # The memory admits one task on each node of two cores.
    site.muster(f"submit --project p --memory 3G --array 1-100 sleep {task_s}")
    until("the budget is spent", lambda: "is spent" in site.muster("status --project p"))
    until("no job is left", lambda: not jobs(site))
    rows = [row.split("|") for row in site.run("sacct", "-nPX", f"-S{since}", "-o", "jobname,cputimeraw").split()]
    paid = [int(seconds) for name, seconds in rows if "-paid-" in name]
    print(f"a budget of {budget_s} core-seconds cost {paid}")
    assert budget_s - 2 * len(paid) <= sum(paid) <= budget_s + len(paid) * 2 * (task_s + 10)
