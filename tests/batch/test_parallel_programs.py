"""Tests OpenMP binding on this host, and ``srun`` steps on a real Slurm."""

import os
import re
import signal
from pathlib import Path
from unittest.mock import patch

import pytest
from federation import ROOT, Host, batch_system, until

OPENMP = """#include <stdlib.h>
int main(void) {
#pragma omp parallel
#pragma omp master
    exit(system("grep Cpus_allowed_list /proc/self/status | cut -f2 >> starts; until [ $(wc -l < starts) = 2 ]; do sleep 0.1; done"));
}
"""

MPI = """#include <mpi.h>
#include <stdio.h>
#include <stdlib.h>
int main(int count, char **words) {
    int rank, nodes, own = 1 << atoi(getenv("SLURMD_NODENAME") + 1);
    MPI_Init(&count, &words);
    MPI_Comm_rank(MPI_COMM_WORLD, &rank);
    MPI_Reduce(&own, &nodes, 1, MPI_INT, MPI_BOR, 0, MPI_COMM_WORLD);
    if (rank == 0) printf("%s on %d nodes\\n", words[1], __builtin_popcount(nodes));
    return MPI_Finalize();
}
"""


@pytest.fixture
def host():
    host = Host()
    yield host
    host.close()


@pytest.fixture(scope="module")
def slurm():
    if os.geteuid() != 0:
        pytest.skip("starting Slurm needs root")
    with patch.dict(os.environ, BATCH_CPUS="2"), batch_system("slurm"):
        yield


@pytest.mark.parametrize("workers", ["-j 2", "-j 3", "--workers 2", "--workers 2 --pin"])
def test_bound_tasks_are_not_confined_to_the_same_cpu(host, workers):
    if len(os.sched_getaffinity(0)) < 2:
        pytest.skip("needs two CPUs")
    (host.place / "solver.c").write_text(OPENMP)
    host.run("gcc", "-fopenmp", "solver.c", "-o", "solver")
    # Workers claim CPUs host-wide, so two runs with --pin must not run in parallel tests.
    for binding in ["OMP_PROC_BIND=spread", "GOMP_CPU_AFFINITY=0-1"]:
        host.run(*f"env {binding} muster run --in-place {workers} ./solver ::: 1 2".split())
        first, second = host.starts()
        assert first != second or not first.isdigit()
        assert "--pin" not in workers or (first.isdigit() and second.isdigit())
        (host.place / "starts").unlink()


@pytest.mark.parametrize("fault", ["memory", "worker"])
def test_a_step_ends_before_the_next_attempt_starts(slurm, host, fault):
    # The lock is free only if the step of the first attempt is dead.
    (host.place / "task").write_text("""if [ -e started ]; then exec flock --nonblock lock true; fi
srun flock lock sh -c 'trap "" TERM; touch started; sleep 300' &
until [ -e memory ]; do sleep 0.1; done
python3 -c 'import time; table = b"x" * (150 << 20); time.sleep(300)'
""")
    worker = f"muster worker {host.address} --parent-timeout 20s --state-dir state"
    job = host.run("sbatch", "--parsable", "-c2", "--mem=2G", "--wrap", f"{worker} & echo $! > pid; wait; exec {worker}")
    try:
        host.muster("submit --project p --in-place --memory 100M sh task")
        until("the step runs", (host.place / "started").exists)
        if fault == "memory":
            (host.place / "memory").touch()
        else:
            os.kill(int((host.place / "pid").read_text()), signal.SIGKILL)
        host.wait(1)
    finally:
        host.run("scancel", job.strip())


def test_the_manual_runs_mpi_programs_that_span_nodes(slurm, host):
    manual = Path(ROOT, "docs/operation/batch-jobs.md").read_text()
    (host.place / "mpi.slurm").write_text(re.search("cat > mpi.slurm <<'END'\n(.*?)END", manual, re.S)[1])
    (host.place / "solver.c").write_text(MPI)
    host.run("mpicc", "solver.c", "-o", "solver")
    # All nodes are this host, so Open MPI must use loopback and no shared memory.
    host.env.update(OMPI_MCA_pml="ob1", OMPI_MCA_btl="tcp,self", OMPI_MCA_btl_tcp_if_include="lo", PMIX_MCA_gds="hash")
    host.run("sbatch", "--wait", "--time=2", "--output=output", "mpi.slurm", check=False)
    output = (host.place / "output").read_text()
    assert sorted(re.findall("^(.) on 2 nodes", output, re.M)) == list("abcd"), output
