"""Tests that every way of skipping a pytest test is recorded in the skip log."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

TESTS = """
import pytest
def test_passes(): pass
def test_calls(): pytest.skip("two\\nlines")
@pytest.mark.skipif(True, reason="marked")
def test_marked(): pass
@pytest.mark.xfail
def test_fails(): assert False
"""


@pytest.mark.parametrize("processes", ["0", "1"])
def test_all_skips_are_recorded(tmp_path, processes):
    (tmp_path / "test_a.py").write_text(TESTS)
    (tmp_path / "test_b.py").write_text("import pytest\npytest.importorskip('absent', reason='no module')\n")
    environment = {**os.environ, "MUSTER_SKIP_LOG": str(tmp_path / "log"), "PYTHONPATH": str(Path(__file__).parent)}

    subprocess.run([sys.executable, "-m", "pytest", "-p", "skip_log", "-n", processes], cwd=tmp_path, env=environment, check=True)

    assert set((tmp_path / "log").read_text().splitlines()) == {
        "skipped\ttest_a.py::test_calls\t\ttwo lines",
        "skipped\ttest_a.py::test_marked\t\tmarked",
        "skipped\ttest_a.py::test_fails\t\tit is expected to fail",
        "skipped\ttest_b.py\t\tno module",
    }
