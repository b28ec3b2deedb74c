"""Generated input gives the same results with Muster as with the real Makeflow and the real Slurm."""

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random

import generated
import pytest
from helpers import sh

# Read before the fixture `cluster` removes them.
SLURM_CONF, CCTOOLS = os.environ.get("SLURM_CONF"), os.environ.get("CCTOOLS")


@pytest.fixture(scope="session")
def original(tmp_path_factory):
    """Returns the real Makeflow, from $CCTOOLS or else from conda-forge."""
    if CCTOOLS:
        return Path(CCTOOLS, "bin", "makeflow")
    if not shutil.which("micromamba"):
        pytest.skip("CCTOOLS names no installation of Makeflow, and micromamba is missing")
    place = tmp_path_factory.mktemp("cctools")
    sh(f"micromamba create --yes --quiet --root-prefix {place}/root --prefix {place}/env --channel conda-forge ndcctools")
    return place / "env" / "bin" / "makeflow"


def files_made(program, name, text):
    """Runs a workflow on this host, without a catalog. Returns the files that it leaves."""
    place = Path(name)
    place.mkdir()
    (place / "source").write_text("source\n")
    (place / "Makeflow").write_text(text)
    options = ["-T", "local", "-j", "2", *(["--jx"] if text.startswith("{") else []), "Makeflow"]
    env = {name: value for name, value in os.environ.items() if name != "OMP_NUM_THREADS"}
    ended = subprocess.run([*program, *options], cwd=place, env=env, capture_output=True, text=True, timeout=900)
    assert ended.returncode == 0, f"{program}\n{text[:3000]}\n{ended.stderr[-3000:]}"
    files = (path for path in place.rglob("*") if path.is_file() and not path.name.startswith("Makeflow"))
    return {str(path.relative_to(place)): path.read_text() for path in files}


def test_muster_makes_the_files_that_makeflow_makes(original):
    def compare(seed):
        text = generated.workflow(Random(seed))
        theirs = files_made([original], f"theirs{seed}", text)
        assert len(theirs) > 1 and files_made(["muster", "makeflow"], f"ours{seed}", text) == theirs, text

    with ThreadPoolExecutor(4) as threads:
        assert len(list(threads.map(compare, range(300)))) == 300


def test_muster_gives_expressions_the_values_that_makeflow_gives(original):
    draw = Random(1)
    kinds = ["text", "text", "float", "int", "bool"]
    expressions = [generated.expression(draw, draw.choice(kinds), draw.randint(1, 3)) for _ in range(1000)]
    variables = ",\n".join(f'"V{at}": ("=" + {text})' for at, text in enumerate(expressions))
    command = "printenv " + " ".join(f"V{at}" for at in range(len(expressions))) + " > values"
    text = f'{{"rules": [{{"command": "{command}", "outputs": ["values"], "environment": {{{variables}}}}}]}}'
    theirs = files_made([original], "theirs", text)["values"].splitlines()
    ours = files_made(["muster", "makeflow"], "ours", text)["values"].splitlines()
    assert len(theirs) == len(ours) == 1000
    assert [row for row in zip(expressions, theirs, ours) if row[1] != row[2]] == []


def test_muster_runs_job_scripts_as_slurm_does():
    if not SLURM_CONF:
        pytest.skip("SLURM_CONF names no Slurm cluster")

    def compare(seed):
        script = generated.job_script(Random(seed))
        Path(f"job{seed}").write_text(script)
        sh(f"SLURM_CONF={SLURM_CONF} PATH=/usr/bin:/bin sbatch --wait -e /dev/null -o theirs{seed} job{seed}")
        sh(f"sbatch --wait -o ours{seed} job{seed}")
        theirs, ours = (Path(f"{whose}{seed}").read_text() for whose in ("theirs", "ours"))
        return [] if ours == theirs and "JOB_NUM_NODES=1" in theirs else [(script, theirs, ours)]

    with ThreadPoolExecutor(6) as threads:
        assert sum(threads.map(compare, range(40)), []) == []
