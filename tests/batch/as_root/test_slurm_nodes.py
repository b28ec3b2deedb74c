"""Tests tasks that span nodes on a real Slurm with Open MPI."""

import os
import signal
from pathlib import Path

import pytest
from federation import HERE, Site, until
from several_nodes import check_mixed_tasks, check_no_rank_survives, outcomes_of, start_stubborn_ranks

MPI = """#include <mpi.h>
#include <stdio.h>
#include <unistd.h>
int main(int count, char **words) {
    char value[32], node[32];
    int size;
    MPI_Init(&count, &words);
    MPI_Comm_size(MPI_COMM_WORLD, &size);
    gethostname(node, sizeof node);
    if (size != 4 || fscanf(fopen(words[1], "r"), "%31s", value) != 1) return 1;
    printf("%s %s\\n", value, node);
    return MPI_Finalize();
}
"""
# All nodes are this host, so Open MPI must use loopback and no shared memory.
OPEN_MPI = {
    "OMPI_MCA_pml": "ob1",
    "OMPI_MCA_btl": "tcp,self",
    "OMPI_MCA_btl_tcp_if_include": "lo",
    "OMPI_MCA_oob_tcp_if_include": "lo",
    "OMPI_MCA_mpi_yield_when_idle": "1",
    "OMPI_MCA_hwloc_base_binding_policy": "none",
    "OMPI_ALLOW_RUN_AS_ROOT": "1",
    "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
    "PMIX_MCA_gds": "hash",
}


@pytest.fixture
def cluster(slurm):
    return Path(os.environ["SLURM_CONF"]).parent


@pytest.fixture
def site(cluster, monkeypatch):
    for name, value in {**OPEN_MPI, "OMPI_MCA_orte_tmpdir_base": f"{cluster}/local"}.items():
        monkeypatch.setenv(name, value)
    with Site() as site:
        yield site


def jobs(site):
    return site.run("squeue", "--noheader", "--format=%i").split()


@pytest.mark.parametrize("launcher, in_place", [("srun --mpi=pmix", True), ("mpirun", False)])
def test_mpi_programs_run_beside_ordinary_tasks(site, launcher, in_place):
    (site.place / "solver.c").write_text(MPI)
    site.run("mpicc", "solver.c", "-o", "solver")
    site.muster(f"pool add slurm --max-workers 8 --idle-timeout 3s --scratch {site.job_dir}")
    check_mixed_tasks(site, f"{launcher} {site.place}/solver", in_place)


def test_a_scratch_directory_on_one_node_is_named_and_the_job_ends(site, cluster):
    site.muster(f"pool add slurm --scratch {cluster}/local")
    site.muster("submit --project p --nodes 2 true")
    until("the reason is known", lambda: "a --scratch directory on a shared file system" in site.muster("explain --project p 1"))
    until("the job has ended", lambda: not jobs(site))
    site.muster("submit --project p --nodes 2 --in-place srun hostname")
    assert len(set(site.wait(1)[0]["stdout"].split())) == 2


@pytest.mark.parametrize("end", ["cancel", "time limit", "job"])
def test_no_rank_survives_its_task(site, end):
    site.muster("pool add slurm")
    start_stubborn_ranks(site, "srun", "--grace 1s" + " --time-limit 4s" * (end == "time limit"))
    [job] = jobs(site)
    if end == "cancel":
        site.muster("cancel --project p 1")
    elif end == "job":
        site.run("scancel", job)
    [outcome] = outcomes_of(site, "1")
    assert outcome["ok"] == (end == "job"), outcome
    until("the job has ended", lambda: job not in jobs(site))
    check_no_rank_survives(site)


def test_a_lost_node_costs_one_attempt_and_no_retry(site, cluster):
    site.muster("pool add slurm")
    start_stubborn_ranks(site, "srun --kill-on-bad-exit")
    node = site.run("scontrol", "show", "hostnames", site.run("squeue", "--noheader", "--format=%N").strip()).split()[1]
    os.kill(int((cluster / f"run/slurmd.{node}.pid").read_text()), signal.SIGKILL)
    for rank in site.starts():
        if f"SLURMD_NODENAME={node}" in Path(f"/proc/{rank}/environ").read_text():
            os.kill(int(rank), signal.SIGKILL)
    try:
        assert site.wait(1)[0]["attempts"] == 2
        check_no_rank_survives(site)
    finally:
        site.run(str(HERE / "slurm-up"), str(cluster))


def test_a_script_of_musters_sbatch_uses_the_real_job(site):
    links = site.place / "links"
    links.mkdir()
    for name in ("sbatch", "srun", "sacct"):
        (links / name).symlink_to(site.program)
    site.muster("pool add slurm")
    site.env.update(PATH=f"{links}:{site.env['PATH']}", MUSTER_PROJECT="p")
    script = "(srun hostname; echo $PATH) > $SLURM_JOB_NAME.$SLURM_JOB_ID"
    site.run(str(links / "sbatch"), "--wait", "-N2", "-c2", "-Jresult", "--array=1-3", "--wrap", script)
    results = [file.read_text().split() for file in site.place.glob("result.*")]
    assert len(results) == 3 and all(first != second and str(links) not in path for first, second, path in results)
    assert site.run(str(links / "sacct"), "-nPX", "-o", "nnodes,alloccpus") == "2|4\n" * 3
