import os
import subprocess
from pathlib import Path

import pytest
from helpers import sh, wait_until


def pytest_addoption(parser):
    parser.addoption("--real-slurm", action="store_true", help="use the Slurm in PATH, to check what the tests expect")


@pytest.fixture(autouse=True)
def cluster(request, tmp_path, monkeypatch):
    """Starts a master for project `lab` with a four-core worker, and puts Slurm commands in PATH."""
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    if request.config.getoption("--real-slurm"):
        if "muster" in request.node.name:
            pytest.skip("for Muster alone")
        yield
        return
    muster = Path(os.environ["MUSTER_BIN"])
    for name in [name for name in os.environ if name.startswith(("MUSTER_", "XDG_", "SLURM_", "SBATCH_")) and name != "MUSTER_BIN"]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", f"{tmp_path}/links:{muster.parent}:{os.environ['PATH']}")
    sh("muster links --slurm ~/links")
    port = tmp_path / "port"
    started = [subprocess.Popen([muster, "master", "--project", "lab", "--listen", "127.0.0.1:0", "--port-file", port], cwd=tmp_path)]
    try:
        wait_until(port.exists)
        words = [muster, "worker", f"127.0.0.1:{port.read_text().strip()}", "--cores", "4", "--memory", "16G"]
        started.append(subprocess.Popen(words, cwd=tmp_path, env={**os.environ, "SLURM_ARRAY_TASK_ID": "77"}))
        wait_until(lambda: sh("sinfo -h -o %C").endswith("/4"))
        yield
    finally:
        for process in reversed(started):
            process.terminate()
            try:
                process.wait(20)
            finally:
                process.kill()
