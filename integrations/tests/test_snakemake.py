import signal
import subprocess
from pathlib import Path

import pytest
from helpers import EXAMPLES, read, sh, wait_until

EXECUTORS = {
    "muster": "muster --muster-project lab",
    "muster-sandboxes": "muster --muster-project lab --shared-fs-usage none",
    "slurm": "slurm --slurm-init-seconds-before-status-checks 1 --seconds-between-status-checks 1",
}

RULES = """
rule all:
    input: "out/second", "out/retried", "out/python"
rule first:
    input: "source"
    output: temp("out/first")
    group: "pair"
    shell: "cp {input} {output}"
rule second:
    input: "out/first"
    output: "out/second"
    group: "pair"
    shell: "cat {input} {input} > {output}"
rule retried:
    output: "out/retried"
    log: "logs/unused"
    retries: 1
    threads: 2
    resources: mem_mb=500, runtime=5, tried=lambda wildcards, attempt: attempt
    shell: "test {resources.tried} = 2; echo {threads} $OMP_NUM_THREADS > {output}"
rule python:
    output: "out/python"
    run: open(output[0], "w").write("ran")
rule broken:
    output: "out/broken"
    log: "logs/broken"
    shell: "touch {output}; echo why > {log}; exit 9"
rule endless:
    output: "endless{number}"
    params: config.get("lock")
    shell: "exec 9>> {params}; flock -s 9; echo started >&9; sleep 300"
"""


@pytest.fixture(params=EXECUTORS)
def snakemake(request):
    Path("Snakefile").write_text(RULES)
    return f"snakemake --executor {EXECUTORS[request.param]} -j 4"


def test_groups_retries_threads_and_memory(snakemake):
    sh(f"printf x > source; {snakemake}")
    assert {path.name: read(path) for path in Path("out").iterdir()} == {"second": "xx", "retried": "2 2", "python": "ran"}
    assert "Nothing to be done" in sh(f"{snakemake} 2>&1")


def test_a_failing_rule_leaves_its_log_and_no_output(snakemake):
    said = sh(f"{snakemake} broken 2>&1", 1)
    assert ("FAILED" if "slurm" in snakemake else "ended with exit code 9") in said
    assert read("logs/broken") == "why" and not Path("out/broken").exists()


def test_ctrl_c_cancels_all_jobs(snakemake):
    words = [*snakemake.split(), "endless1", "endless2", "--config", f"lock={Path.cwd()}/lock"]
    with subprocess.Popen(words, preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)) as process:
        try:
            wait_until(lambda: len(read("lock").split()) == 2)
            process.send_signal(signal.SIGINT)
            assert process.wait(120) != 0
        finally:
            process.kill()
    sh("flock --wait 30 lock true")


def test_the_example_needs_no_master_of_muster():
    sh(f"snakemake -s {EXAMPLES}/Snakefile --executor muster -j 4")
    assert read("summary.txt").splitlines() == [f"SAMPLE-{name}\t9" for name in "ABCD"]
