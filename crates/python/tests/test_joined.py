"""A program on a computer that has joined a federation as a submitter."""

import os
import subprocess

import muster
import pytest
from conftest import until


@pytest.fixture
def joined(tmp_path):
    """Runs a master and a worker in another home, and joins their federation from this one."""
    program = os.environ["MUSTER_BIN"]
    (tmp_path / "owner").mkdir()
    owner = {**os.environ, "HOME": str(tmp_path / "owner")}
    port = tmp_path / "port"
    listen = ["--listen", "127.0.0.1:0", "--port-file", str(port)]
    daemons = [subprocess.Popen([program, "master", "--project", "fold", *listen], env=owner)]
    try:
        until("the master listens", port.exists)
        daemons.append(subprocess.Popen([program, "worker", f"127.0.0.1:{port.read_text().strip()}"], env=owner))
        token = subprocess.check_output([program, "key", "invite", "--role", "submitter"], env=owner)
        subprocess.run([program, "join"], input=token, check=True)
        yield
    finally:
        for daemon in daemons:
            daemon.terminate()
            daemon.wait()


def test_a_project_is_found_by_the_token(joined):
    with muster.connect("fold") as queue:
        assert queue.wait_for(queue.submit("echo far"), 30).stdout == "far\n"


def test_a_local_queue_works_with_a_local_worker(joined):
    with muster.Queue() as queue:
        worker = subprocess.Popen([os.environ["MUSTER_BIN"], "worker", f"127.0.0.1:{queue.port}"])
        try:
            assert queue.wait_for(queue.submit("echo near"), 30).stdout == "near\n"
        finally:
            worker.terminate()
            worker.wait()
