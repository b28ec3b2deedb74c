"""Tests ``srun`` steps and MPI programs on a real Slurm."""

import os
import re
import signal
from pathlib import Path

import pytest
from federation import ROOT, until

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
