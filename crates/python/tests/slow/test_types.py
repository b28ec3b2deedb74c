"""The packages' annotations fit the programs that the manual shows."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


def test_type_checkers_accept_what_the_manual_shows() -> None:
    pytest.importorskip("mypy")
    program = Path(__file__).with_name("typed_program.py")
    words = [sys.executable, "-m", "mypy", "--strict", "--config-file", os.devnull, str(program)]
    checked = subprocess.run(words, capture_output=True, text=True)
    assert checked.returncode == 0, checked.stdout
