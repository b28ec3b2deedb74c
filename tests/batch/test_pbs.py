"""Tests PBS pools against mock PBS commands."""

import json
import subprocess

import grants
import pytest
from federation import HERE, Site, until
from pbs_commands import install
from several_nodes import check_mixed_tasks, check_no_rank_survives, outcomes_of, start_stubborn_ranks

SAMPLES = HERE / "pbs-samples"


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
    site.muster(
        f"pool add pbs --address {site.foreman_address} --nodes 3 --cores 1 --idle-timeout 5s --prolog true -- -l select=3:mpiprocs=2"
    )
    starts = site.place / "starts"
    site.submit(3, f"echo x >> {starts}; for n in $(seq 900); do [ $(wc -l < {starts}) -lt 3 ] || break; sleep 0.1; done")
    assert len({outcome["worker"] for outcome in site.wait(3)}) == 3 == site.workers()
    assert requests(tmp_path) == [{"select": "3:mpiprocs=2", "place": "scatter"}]
    until("the job has ended", lambda: site.run("qselect") == "")


@pytest.mark.parametrize("options, reason", [("-- -q absent", "Unknown queue"), ("--time-limit 1h -- -q short", "violates queue")])
def test_wrong_options_are_refused_when_the_pool_is_added(site, options, reason):
    with pytest.raises(AssertionError, match=f"(?s)would refuse.*{reason}"):
        site.muster(f"pool add pbs {options}")
    site.muster("pool add pbs")
    assert site.run("qselect") == ""


def test_a_job_that_ends_during_a_listing_is_no_error(site, tmp_path):
    (tmp_path / "ends-during-listing").write_text("1.server")
    (tmp_path / "1.server.ended").touch()
    site.muster(f"pool add pbs --address {site.foreman_address} --min-workers 1")
    until("a worker connects", site.workers)
    # A pool only cancels jobs that it has found in a listing.
    site.muster("pool remove pbs")
    assert site.run("qselect").split() == ["1.server"]


@pytest.mark.parametrize("case", grants.CASES["pbs"], ids=" ".join)
def test_tasks_fill_the_job_and_belong_to_it(case, tmp_path, monkeypatch):
    install(tmp_path, monkeypatch)
    grants.check("pbs", *case)


def test_the_job_and_its_options_take_precedence_over_the_environment(tmp_path, monkeypatch):
    install(tmp_path, monkeypatch)
    for name in ("PLAIN", "OPTION", "PROLOG", "PBS_ENVIRONMENT"):
        monkeypatch.setenv(name, "user")
    with Site() as site:
        site.muster(f"pool add pbs --address {site.foreman_address} --job-dir {site.job_dir} --prolog PROLOG=prolog -- -v OPTION=option")
        assert site.muster("run --on p", "echo $PLAIN $OPTION $PROLOG $PBS_ENVIRONMENT") == "user option prolog PBS_BATCH\n"
        assert {file.stat().st_mode & 0o777 for file in site.job_dir.rglob("environment")} == {0o600}


def test_tasks_on_several_nodes_save_checkpoints_when_the_job_is_deleted(site):
    site.muster(f"pool add pbs --address {site.foreman_address} -- -l select=2:ncpus=1")
    task = f"[ -e saved ] && exit; trap 'trap \"\" TERM; sleep 2; touch saved; exit 85' TERM; echo {{}} >> {site.place}/starts; sleep 60 & wait"
    site.muster("submit --project p --array 1-2 --checkpoint saved", task)
    until("both tasks run", lambda: len(site.starts()) == 2)
    site.run("qdel", site.run("qselect").strip())
    site.wait(2)
    assert len(site.starts()) == 2


def test_an_in_place_task_knows_its_job_and_is_not_charged_for_a_suspension(site):
    site.muster(f"pool add pbs --address {site.foreman_address} --max-workers 1")
    site.muster("submit --project p --in-place --time-limit 8s", "echo $PBS_JOBID >> starts; until [ -e go ]; do sleep 0.1; done; sleep 1")
    until("the task runs", site.starts)
    site.run("sh", "-ec", "qsig -s suspend $0; sleep 8; touch go; qsig -s resume $0", site.starts()[0])
    site.wait(1)


@pytest.mark.parametrize("ending", ["pool remove", "qdel"])
def test_a_pipeline_keeps_its_output_or_warns_when_the_job_ends(site, ending):
    site.muster(f"pool add pbs --address {site.foreman_address} --max-workers 1")
    save = 'trap "" TERM PIPE; sleep 1; echo saved; touch state; exit 85'
    (site.place / "program").write_text(f"[ -e state ] && exit; trap '{save}' TERM; sleep 3; echo began; sleep 300 & wait")
    site.muster("submit --project p --in-place --checkpoint state", "sh program | tee -a starts")
    until("the task runs", site.starts)
    if ending == "qdel":
        site.run("qdel", site.run("qselect").strip())
        assert "output may be missing" in site.run("sh", "-c", "muster wait --project p last 2>&1")
    else:
        site.muster("pool remove pbs")
        assert site.starts() == ["began", "saved"]


def test_two_jobs_on_one_node_use_different_gpus(site):
    site.muster(f"pool add pbs --address {site.foreman_address} --max-workers 2")
    site.muster("submit --project p --array 1-2 --gpus 1", f"echo $CUDA_VISIBLE_DEVICES >> {site.place}/starts; sleep 300 # {{}}")
    until("both tasks run", lambda: len(site.starts()) == 2)
    assert len(set(site.starts())) == 2


def test_status_counts_granted_cores_that_the_worker_may_not_use(site):
    site.muster(f"pool add pbs --address {site.foreman_address} --max-workers 1 --cores 1 -- -q whole")
    site.submit(9, "sleep 300")
    until("status warns", lambda: "3 of 4 cores idle" in site.muster("status --project p"))


def test_the_stand_in_agrees_with_a_real_pbs(tmp_path, monkeypatch):
    def run(line):
        return subprocess.run(line.split(), capture_output=True, text=True)

    install(tmp_path, monkeypatch)
    for row in (SAMPLES / "refusals.tsv").read_text().splitlines():
        name, status, line = row.split("\t")
        refused = run(line)
        assert (refused.returncode, refused.stderr) == (int(status), (SAMPLES / name).read_text())
    job = run("qsub -N running -l select=2:ncpus=2:mem=200mb -l place=scatter -- /bin/sleep 300").stdout.strip()
    (tmp_path / "18.head.ended").touch()
    listed = run(f"qstat -f {job} 18.head")
    run(f"qdel {job}")
    assert (listed.returncode, listed.stderr) == (35, (SAMPLES / "qstat-f-one-finished.txt.stderr").read_text())
    for printed, name in (listed.stdout.replace(job, "12.head"), "qstat-f.txt"), (run("pbsnodes -a").stdout, "pbsnodes-a.txt"):
        assert "ncpus" in printed and set(printed.splitlines()) <= set((SAMPLES / name).read_text().splitlines())


def test_status_compares_granted_with_used_gpus(site):
    site.muster(f"pool add pbs --address {site.foreman_address} --max-workers 1 --cores 1 --gpus 2")
    site.muster("submit --project p --array 100-102 --gpus 1 -- sleep {}")

    lines = "in use, and 1 of 2 GPUs", "1 of 2 GPUs idle while tasks are queued"
    until("status warns", lambda: all(line in site.muster("status --project p") for line in lines))


@pytest.mark.parametrize("in_place", [True, False])
def test_tasks_of_two_nodes_run_beside_ordinary_tasks(site, tmp_path, in_place):
    site.muster(f"pool add pbs --address {site.foreman_address} --max-workers 8 --idle-timeout 3s")
    (site.place / "rank").write_text('echo "$(cat "$1/$2") $PBS_NODE_STAND_IN"')
    check_mixed_tasks(site, f'pbsdsh -- /bin/sh {site.place}/rank "$PWD"', in_place)
    assert {"select": "2:ncpus=2:mpiprocs=2", "place": "scatter"} in requests(tmp_path)


@pytest.mark.parametrize("end", ["cancel", "time limit", "job", "node"])
def test_no_rank_survives_its_task(site, tmp_path, end):
    site.muster(f"pool add pbs --address {site.foreman_address}")
    start_stubborn_ranks(site, "pbsdsh --", "--grace 1s" + " --time-limit 4s" * (end == "time limit"))
    [job] = site.run("qselect").split()
    if end == "cancel":
        site.muster("cancel --project p 1")
    elif end == "job":
        site.run("qdel", job)
    elif end == "node":
        (tmp_path / f"{job}.n2.down").touch()
        site.run("sh", "-c", f"kill -KILL {' '.join(site.starts())}")
    [outcome] = outcomes_of(site, "1")
    assert outcome["ok"] == (end in ("job", "node")), outcome
    assert outcome["attempts"] == 1 + outcome["ok"]
    until("the job has ended", lambda: job not in site.run("qselect"))
    check_no_rank_survives(site)


def test_a_task_of_several_nodes_without_a_pool_is_explained(site):
    recipe = "muster run --in-place 'srun -N2 PROGRAM'"
    with pytest.raises(AssertionError, match=f"(?s)ended with 2.*{recipe}"):
        site.muster("run --nodes 2 true")
    site.muster("submit --project p --nodes 2 true")
    assert recipe in site.muster("explain --project p 1")
    site.muster("pool add local")
    until("the pool has refused", lambda: "it runs no task of 2 nodes" in site.muster("explain --project p 1"))
    assert recipe in site.muster("explain --project p 1")
