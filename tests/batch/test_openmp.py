"""Tests OpenMP binding on this host."""

import os

import pytest

OPENMP = """#include <stdlib.h>
int main(void) {
#pragma omp parallel
#pragma omp master
    exit(system("grep Cpus_allowed_list /proc/self/status | cut -f2 >> starts; until [ $(wc -l < starts) = 2 ]; do sleep 0.1; done"));
}
"""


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
