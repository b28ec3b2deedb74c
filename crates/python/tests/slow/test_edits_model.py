"""After any edits to cells and modules, a call computes what the script computes."""

import contextlib
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import running_site

SESSIONS = 5
#: In this session, only the edited file has a function that a call uses.
FIRST_SEED = 52


@pytest.mark.parametrize("backend", ["forks", "federation", "project"])
def test_a_call_computes_what_the_script_computes(backend, sequence):
    words = [sys.executable, Path(__file__).with_name("edit_sessions.py"), backend, str(FIRST_SEED + sequence * SESSIONS), str(SESSIONS)]
    with running_site(hidden=Path.cwd()) if backend == "project" else contextlib.nullcontext():
        ended = subprocess.run(words, capture_output=True, text=True, timeout=600)
    assert ended.returncode == 0, ended.stderr
