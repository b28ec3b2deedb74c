"""Tests that scientific libraries give the same results on Slurm workers as they do serially.

The tests use a real Slurm, and the workers' Python does not have Muster installed.
"""

import os
import site
import subprocess
import sys
from pathlib import Path

import pytest
from helpers import sh, wait_until

# Read before the fixture `cluster` changes them.
SLURM_CONF, PATH = os.environ.get("SLURM_CONF"), os.environ["PATH"]

PROGRAM = """
import importlib.util, os, sys
import dask.array, emcee, joblib, muster, numpy
from scipy.optimize import differential_evolution
from sklearn.datasets import load_digits
from sklearn.metrics import make_scorer
from sklearn.model_selection import GridSearchCV
from sklearn.svm import SVC

CENTRE = numpy.array([1.0, -2.0])

def check_place():
    is_worker = "SLURM_JOB_ID" in os.environ and importlib.util.find_spec("muster") is None
    assert is_worker == IS_REMOTE

def cost(x):
    check_place()
    return float(((x - CENTRE) ** 2).sum())

def log_probability(x):
    return -cost(x)

def accuracy(expected, found):
    check_place()
    return (expected == found).mean()

def square(block):
    check_place()
    return block ** 2

def compute(executor):
    workers = executor.map if executor else map
    best = differential_evolution(cost, [(-5, 5)] * 2, workers=workers, updating="deferred", rng=1, maxiter=10, polish=False)
    numpy.random.seed(1)
    sampler = emcee.EnsembleSampler(8, 2, log_probability, pool=executor)
    sampler.run_mcmc(numpy.random.rand(8, 2), 20)
    with joblib.parallel_config(backend="muster" if executor else "sequential"):
        search = GridSearchCV(SVC(), {"C": [0.1, 1, 10]}, scoring=make_scorer(accuracy), error_score="raise").fit(*load_digits(return_X_y=True))
    array = dask.array.arange(160_000, chunks=10_000).map_blocks(square, dtype=int, meta=numpy.array([])).reshape(400, 400)
    return best.x, sampler.get_chain(), search.cv_results_["mean_test_score"], (array @ array.T % 97).compute(scheduler=executor or "sync")

IS_REMOTE = False
serial = compute(None)
IS_REMOTE = True
with muster.connect("science").executor(python=sys.argv[1]) as executor:
    for name, expected, found in zip(["scipy", "emcee", "scikit-learn", "dask"], serial, compute(executor)):
        print(name, numpy.array_equal(expected, found))
"""


def test_libraries_give_their_serial_results(monkeypatch):
    if not SLURM_CONF:
        pytest.skip("SLURM_CONF names no Slurm cluster")
    monkeypatch.setenv("SLURM_CONF", SLURM_CONF)
    monkeypatch.setenv("PATH", f"{Path(os.environ['MUSTER_BIN']).parent}:{PATH}")
    Path("program.py").write_text(PROGRAM)
    interpreter = python_without_muster()
    master = subprocess.Popen(["muster", "master", "--project", "science", "--listen", "127.0.0.1:0", "--port-file", "master.port"])
    try:
        wait_until(Path("master.port").exists)
        parent = f"127.0.0.1:{Path('master.port').read_text().strip()}"
        foreman = subprocess.Popen(["muster", "foreman", "--site", "s", "--parent", parent, "--port-file", "foreman.port"])
        try:
            wait_until(Path("foreman.port").exists)
            sh("muster pool add slurm --max-workers 2 --cores 1")
            assert sh(f"{sys.executable} program.py {interpreter}") == "scipy True\nemcee True\nscikit-learn True\ndask True"
        finally:
            subprocess.run(["muster", "pool", "remove", "slurm"], timeout=120, check=False)
            foreman.terminate()
            foreman.wait()
    finally:
        master.terminate()
        master.wait()


def python_without_muster():
    """Returns an interpreter that has all installed packages but Muster's."""
    packages = Path("packages").resolve()
    packages.mkdir()
    for package in Path(site.getsitepackages()[0]).iterdir():
        if not package.name.startswith(("muster", "work_queue")):
            (packages / package.name).symlink_to(package)
    interpreter = Path("python").resolve()
    interpreter.write_text(f'#!/bin/sh\nPYTHONPATH={packages} exec {sys.executable} -S "$@"\n')
    interpreter.chmod(0o755)
    return interpreter
