"""Tests the book's LSF pool against mock commands whose output follows IBM's command reference."""

import os
import re
import subprocess

import pytest
from federation import ROOT, Site

COMMANDS = {
    "bsub": """echo "$*" > "$0.asked"; name=$2
while [ "$1" != sh ]; do shift; done
LSB_JOBID=$$ setsid "$@" > /dev/null 2>&1 < /dev/null &
echo "$! $name" >> "${0%/*}/jobs"; echo "Job <$!> is submitted to queue <normal>."
""",
    "bjobs": """while read -r id name; do [ -e "/proc/$id/exe" ] && echo "$id me RUN normal head node $name"; done < "${0%/*}/jobs"; true""",
    "bkill": 'kill "$1"',
}


@pytest.fixture
def site(tmp_path, monkeypatch):
    (tmp_path / "jobs").touch()
    for name, script in COMMANDS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    with Site() as site:
        yield site


def test_up_refuses_the_login_node_and_the_pool_of_the_book_runs_tasks(site, tmp_path):
    refused = subprocess.run([site.program, "up", "lab"], env=site.env, capture_output=True, text=True, check=False)
    assert refused.returncode == 2 and "LSF" in refused.stderr and "--pool none" in refused.stderr
    line = re.search(r"muster pool add command --name lsf[^`]*", (ROOT / "docs/operation/pools.md").read_text())[0]

    site.run("sh", "-c", line.replace("--name", f"--address {site.foreman_address} --name"))
    site.submit(1, "true")

    site.wait(1)
    assert "-n 1 -R span[hosts=1] -W 240 -q normal sh " in (tmp_path / "bsub.asked").read_text()
