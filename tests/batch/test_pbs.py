"""Tests PBS pools against mock PBS commands."""

import json

import pytest
from federation import Site, until
from pbs_commands import install


@pytest.fixture
def site(tmp_path, monkeypatch):
    install(tmp_path, monkeypatch)
    with Site() as site:
        yield site


def requests(state):
    return [json.loads(file.read_text())["resources"] for file in state.glob("*.json")]


def test_a_job_asks_for_what_its_tasks_need_and_is_deleted_with_its_pool(site, tmp_path):
    site.muster(f"pool add pbs --address {site.foreman_address} --max-workers 1 --time-limit 90m -- -N mine -q workq")
    site.muster("submit --project p --array 1-3 --cores 2 --memory 1G -- true {}")
    site.wait(3)
    assert requests(tmp_path) == [{"select": "1:ncpus=2:mem=1024mb", "walltime": "01:30:00"}]
    site.muster("pool remove pbs")
    assert site.run("qselect") == ""


def test_a_job_has_one_worker_on_each_node_and_ends_when_all_are_idle(site, tmp_path):
    site.muster(f"pool add pbs --address {site.foreman_address} --nodes 3 --cores 1 --idle-timeout 5s --prolog true -- -l select=3:mpiprocs=2")
    starts = site.place / "starts"
    site.submit(3, f"echo x >> {starts}; for n in $(seq 900); do [ $(wc -l < {starts}) -lt 3 ] || break; sleep 0.1; done")
    assert len({outcome["worker"] for outcome in site.wait(3)}) == 3 == site.workers()
    assert requests(tmp_path) == [{"select": "3:mpiprocs=2", "place": "scatter"}]
    until("the job has ended", lambda: site.run("qselect") == "")


def test_the_refusal_of_a_job_is_shown_with_the_waiting_tasks(site):
    site.muster(f"pool add pbs --address {site.foreman_address} -- -q absent")
    site.submit(1, "true")
    until("status says why", lambda: "Unknown queue" in site.muster("status --project p"))


def test_status_compares_granted_with_used_gpus(site):
    site.muster(f"pool add pbs --address {site.foreman_address} --max-workers 1 --cores 1 --gpus 2")
    site.muster("submit --project p --array 100-102 --gpus 1 -- sleep {}")

    lines = "in use, and 1 of 2 GPUs", "1 of 2 GPUs idle while tasks are queued"
    until("status warns", lambda: all(line in site.muster("status --project p") for line in lines))
