"""The Python examples of the README and the guide run as printed."""

from __future__ import annotations

import importlib.metadata
import re
import shutil
import subprocess
import sys
from pathlib import Path

import muster
from muster._binary import find

ROOT = Path(__file__).resolve().parents[3]


def test_the_example_of_the_readme_runs() -> None:
    found = re.search(r"bin/python -c '(.*?)'", (ROOT / "README.md").read_text(), re.DOTALL)
    assert found
    examples = ROOT / "examples/first-steps"
    ran = subprocess.run([sys.executable, "-c", found[1]], cwd=examples, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    temperatures = [line.split()[0] for line in ran.stdout.splitlines()]
    assert sorted(temperatures) == ["1.5", "2.0", "2.5"]


def test_the_examples_of_the_guide_run(tmp_path):
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/python.md").read_text(), re.DOTALL)
    work = shutil.copytree(ROOT / "examples/first-steps", tmp_path / "first-steps")
    ran = subprocess.run([sys.executable, "-c", "\n".join(blocks)], cwd=work, capture_output=True, text=True, check=False)
    assert ran.stdout.splitlines()[6:] == ["[0, 1, 4, 9, 16]"], ran.stderr
    assert (work / "hot.energy").read_text() == "-0.5625\n"


def test_the_package_and_the_program_have_the_version_of_the_changelog():
    version = re.search(r"^## (\d\S+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[1]
    assert muster.__version__ == importlib.metadata.version("muster-federation") == version
    assert subprocess.check_output([find(), "version"], text=True) == f"muster {version}\n"
