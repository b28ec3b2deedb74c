"""Tests the book's pools for LSF and Flux against stand-ins, which follow the systems' manuals."""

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
    "bpeek": 'echo "output of $1"',
    # The job gets only the files of --add-file, without their modes, and the originals are deleted.
    "flux": """jobs=${0%/*}/jobs
case $1 in
submit) dir=$(mktemp -d "$0.XXX")
    for word do case $word in
        --job-name=*) name=${word#*=} ;;
        --add-file=*) file=${word#*=}; cat "${file#*=}" > "$dir/${file%=*}" && rm "${file#*=}" ;;
    esac; done
    cd /; setsid sh "$dir/${word#*/}" > "$0.output" 2>&1 < /dev/null &
    echo "$! $name" >> "$jobs"; echo "ƒ$!" ;;
jobs) while read -r id name; do [ -e "/proc/$id/exe" ] && echo "ƒ$id $name RUN"; done < "$jobs"; true ;;
job) cat "$0.output" ;;
cancel) kill "${2#ƒ}" ;;
esac""",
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

    add_pool_of_the_book(site, "lsf")
    site.submit(1, "true")

    site.wait(1)
    assert "-n 1 -R span[hosts=1] -W 240 -q normal sh " in (tmp_path / "bsub.asked").read_text()
    job = (tmp_path / "jobs").read_text().split()[0]
    assert f"output of {job}" in site.muster(f"pool log lsf {job}")


def test_a_relocatable_job_runs_from_a_copy_of_its_directory(site):
    add_pool_of_the_book(site, "flux")
    site.submit(1, "true")

    site.wait(1)


def add_pool_of_the_book(site, name, options=""):
    line = re.search(f"muster pool add command --name {name}[^`]*", (ROOT / "docs/reference/pools.md").read_text())[0]
    site.run("sh", "-c", line.replace("--name", f"--address {site.foreman_address} {options} --name", 1))
