"""Tests tasks in an image with the real Apptainer, which ``MUSTER_TEST_APPTAINER`` names."""

import os
import shutil
from pathlib import Path

import pytest


@pytest.fixture
def run_in_image(host):
    program = Path(os.environ.get("MUSTER_TEST_APPTAINER", "/missing"))
    if not program.exists() or not shutil.which("busybox"):
        pytest.skip("needs MUSTER_TEST_APPTAINER and a static busybox")
    image = host.place / "image"
    for name in ("bin", "etc", "tmp", "proc", "sys", "dev", ".singularity.d/env"):
        (image / name).mkdir(parents=True)
    shutil.copy(shutil.which("busybox"), image / "bin")
    for name in ("sh", "mktemp"):
        (image / "bin" / name).symlink_to("busybox")
    (image / ".singularity.d/env/90-environment.sh").write_text("export PATH=/image:/bin SETTING=image\n")
    # Unpacking the image needs no FUSE.
    host.env.update(PATH=f"{host.env['PATH']}:{program.parent}", APPTAINER_UNSQUASH="1")
    host.run("apptainer", "build", "tools.sif", "image")
    return lambda *words: host.muster("run -q --software tools.sif", *words).strip()


def test_temporary_files_work_on_a_scratch_disk(host, run_in_image):
    # The long path makes TMPDIR a symbolic link, whose target Apptainer does not bind by itself.
    scratch = host.place / ("scratch" * 12)
    scratch.mkdir()
    host.env.update(MUSTER_SCRATCH=str(scratch), APPTAINER_NO_MOUNT="home,tmp")
    assert "/tmp." in run_in_image("mktemp")


def test_the_variables_of_env_reach_the_task_unchanged(run_in_image):
    values = {"PATH": "/mine:/bin", "LD_LIBRARY_PATH": "/libs", "HOME": "/nowhere", "SETTING": "$(exit) `a` 'b' \"c\", d"}
    options = [f"--env={name}={value}" for name, value in values.items()]
    printed = run_in_image(*options, "--", "/bin/sh", "-c", 'echo "$PATH|${LD_LIBRARY_PATH%%:*}|$HOME|$SETTING"')
    assert printed.split("|") == list(values.values())


def test_the_image_otherwise_keeps_its_path(host, run_in_image):
    worker, _ = host.start(f"worker {host.address} --listen 127.0.0.1:0")
    try:
        for options in ([], ["--on=p"], ["--on=p", "--env-all"]):
            assert run_in_image(*options, "--", "/bin/sh", "-c", "echo $PATH").startswith("/image:/bin"), options
    finally:
        worker.terminate()
        worker.wait()
