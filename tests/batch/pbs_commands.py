"""Adds the mock PBS commands to a test's ``PATH``."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest


def install(state: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (state / "bin").mkdir()
    stand_in = Path(__file__).with_name("pbs_stand_in.py")
    for name in ("qsub", "qselect", "qstat", "qdel", "qsig", "pbsnodes", "pbsdsh"):
        (state / "bin" / name).write_text(f'#!/bin/sh\nexec "{sys.executable}" "{stand_in}" {name} "$@"\n')
        (state / "bin" / name).chmod(0o755)
    monkeypatch.setenv("PBS_STAND_IN", str(state))
    monkeypatch.setenv("PATH", f"{state}/bin:{os.environ['PATH']}")
