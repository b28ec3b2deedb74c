"""S2: a site that lacks a Python module is treated like a site that lacks the program."""

import os
import subprocess
import sys
from pathlib import Path

import muster
import pytest
from conftest import shell, until


@pytest.fixture
def second_site(lab, home):
    """Adds the site ``north``, whose one worker has the module ``only_north``."""
    (home / "only_north.py").write_text("VALUE = 7\n")
    binary, port = os.environ.get("MUSTER_BIN", "muster"), home / "north.port"
    parent = f"127.0.0.1:{(home / 'master.port').read_text().strip()}"
    daemons = [subprocess.Popen([binary, "foreman", "--site=north", "--parent", parent, "--listen=127.0.0.1:0", "--port-file", port])]
    try:
        until("the foreman listens", lambda: port.exists() and port.read_text())
        worker = [binary, "worker", f"127.0.0.1:{port.read_text().strip()}", "--site=north", "--cores=1"]
        daemons.append(subprocess.Popen(worker, env={**os.environ, "PYTHONPATH": str(home)}))
        shell("muster submit --wait --exclude campus true && muster submit --wait --exclude north true")
        yield
    finally:
        for daemon in daemons:
            daemon.kill()
            daemon.wait()


def test_s2_a_single_script_moves_to_the_site_that_has_its_module(second_site):
    Path("script.py").write_text("import only_north\nprint(only_north.VALUE)\n")
    assert shell(f"muster run --on lab --prefer campus {sys.executable} script.py").stdout == "7\n"
    assert "at campus" in shell(f"muster run --on lab --exclude north {sys.executable} script.py", status=1).stderr


def test_s2_function_calls_move_to_the_site_that_has_their_module(second_site):
    with muster.connect("lab") as queue, queue.executor() as executor:
        assert list(executor.map(eval, ["__import__('only_north').VALUE"] * 12)) == [7] * 12
        with pytest.raises(ModuleNotFoundError, match=r"at site (north|campus)"):
            executor.submit(eval, "__import__('nowhere')").result()
