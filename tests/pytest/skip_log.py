"""A pytest plug-in that appends every skip to the skip log of ``cargo xtask test``."""

from __future__ import annotations

import os

import pytest

# Read at import, because fixtures remove the variables of Muster from the environment.
LOG = os.environ["MUSTER_SKIP_LOG"]


def pytest_collectreport(report: pytest.CollectReport) -> None:
    record(report)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    record(report)


def record(report: pytest.CollectReport | pytest.TestReport) -> None:
    """Records a skipped module or test. An expected failure counts as a skip."""
    if report.skipped:
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else "it is expected to fail"
        reason = " ".join(reason.removeprefix("Skipped: ").split())
        with open(LOG, "a", encoding="utf-8") as log:
            log.write(f"skipped\t{report.nodeid}\t\t{reason}\n")
