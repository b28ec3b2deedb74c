"""Places in a site's storage as outputs and inputs."""

import os
import pickle
import subprocess

import muster
import pytest
from conftest import until


@pytest.fixture
def results(tmp_path):
    """Runs the project `fold` with the site `nd`, and returns the directory that is `nd:results`."""
    program, daemons = os.environ["MUSTER_BIN"], []
    directory = tmp_path / "results"
    directory.mkdir()

    def listen(role, *words):
        port = tmp_path / role
        daemons.append(subprocess.Popen([program, role, *words, "--listen", "127.0.0.1:0", "--port-file", port]))
        until(f"the {role} listens", port.exists)
        return f"127.0.0.1:{port.read_text().strip()}"

    try:
        master = listen("master", "--project", "fold")
        foreman = listen("foreman", "--site", "nd", "--parent", master, "--writable-data", f"results={directory}")
        daemons.append(subprocess.Popen([program, "worker", foreman]))
        subprocess.run([program, "submit", "--wait", "--", "true"], check=True, timeout=120)
        yield directory
    finally:
        for daemon in reversed(daemons):
            daemon.terminate()
            daemon.wait()


def test_a_later_task_reads_what_an_earlier_one_has_stored(results):
    with muster.connect("fold") as queue:
        writer = queue.submit(muster.Task("echo stored > o", output_to={"o": "nd:results/a/b.txt"}))
        result = queue.wait_for(writer, 60)
        stored = pickle.loads(pickle.dumps(result)).stored["o"]
        assert (result.ok, stored["place"], stored["bytes"]) == (True, "nd:results/a/b.txt", 7)
        assert (results / "a/b.txt").read_text() == "stored\n"
        assert not os.path.exists("o")

        reader = queue.submit(muster.Task("cat b.txt", input=["nd:results/a/b.txt"]))
        assert queue.wait_for(reader, 60).stdout == "stored\n"
        reader = queue.submit(muster.Task("cat a/b.txt", input=["nd:results/a"]))
        assert queue.wait_for(reader, 60).stdout == "stored\n"
