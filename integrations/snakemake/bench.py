"""Benchmarks the installed plugin: compares it with Snakemake's own executor on the example, and
measures the utilization of 16 cores with many short jobs.
"""

import statistics
import subprocess
import tempfile
import time
from pathlib import Path

DIAMOND = (Path(__file__).parents[2] / "examples" / "workflow-systems" / "Snakefile").read_text()
SLEEPERS = """
rule all:
    input: expand("out/{n}", n=range(1000))
rule sleep:
    output: "out/{n}"
    shell: "sleep 1; : > {output}"
"""


def seconds(rules: str, options: str) -> float:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "Snakefile").write_text(rules)
        start = time.monotonic()
        subprocess.run(["snakemake", *options.split()], cwd=directory, check=True, capture_output=True)
        return time.monotonic() - start


ratios = [seconds(DIAMOND, "--executor muster -j 4") / seconds(DIAMOND, "-c 4") for _ in range(5)]
print(f"diamond: {statistics.median(ratios):.2f} times as long as snakemake -c 4")
print(f"1000 jobs of one second: 16 cores are {1000 / 16 / seconds(SLEEPERS, '--executor muster -j 16'):.0%} busy")
