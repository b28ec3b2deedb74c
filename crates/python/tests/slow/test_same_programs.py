"""Small programs that run twice, with ``ProcessPoolExecutor`` and with ``muster.Executor``, and do the same."""

from __future__ import annotations

import importlib.util
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import running_site

#: The import that the programs have, and the one that replaces it.
HERE = "from muster import Executor"
THERE = "from concurrent.futures import ProcessPoolExecutor as Executor"
#: An executor on a queue, in one line, because warnings name line numbers. Its calls run in place, where the programs have their files.
ON_QUEUE = "Executor = lambda max_workers=None, **options: (m := __import__('muster')).Executor({}, max_workers=max_workers, in_place=True, **options)"
QUEUES = {"federation": "m.Federation.local(0, 2)", "project": "'lab'"}
#: Only forks inherit locks and the settings of libraries. See the first table in ``docs/python/executor.md``.
NEED_FORKS = {
    "library_settings", "lock_by_initializer", "logging_messages", "logging_to_file", "numpy_arrays", "patched_library", "shared_counter",
    "warnings_as_errors",
}  # fmt: skip
#: A remote worker keeps the variables that the script lacks, and does not get the secret of the script's ``multiprocessing`` manager.
NEED_THIS_HOST = {"environment", "manager_queue"}

PROGRAMS = sorted(Path(__file__).with_name("programs").glob("*.py"))


def run(program: Path, executor: str) -> dict[str, object]:
    """What a program leaves: its exit code, what it has written in any order, and its files."""
    place = Path(program.stem)
    place.mkdir()
    # The same path for both, since messages name it.
    (place / "program.py").write_text(program.read_text().replace(HERE, executor))
    words = [sys.executable, "program.py"]
    # Or lines of several processes would be mixed there.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    process = subprocess.run(words, cwd=place, env=environment, capture_output=True, text=True, timeout=120)
    (place / "program.py").unlink()
    files = {str(path.relative_to(place)): path.read_bytes() for path in place.rglob("*") if path.is_file()}
    place.rename(f"{place}-{len(list(Path().iterdir()))}")
    return {
        "code": process.returncode,
        "output": sorted(process.stdout.splitlines()),
        "errors": errors(process.stderr),
        "files": {name: contents for name, contents in files.items() if not name.endswith(".pyc")},
    }


def errors(text: str) -> list[str]:
    """The lines on standard error in any order; of a traceback the last one, as the frames are those of the library."""
    if "Traceback" in text:
        return [line for line in text.splitlines() if re.match(r"[A-Z]\w+(Error|Exception|Exit)\b", line)][-1:]
    return sorted(text.splitlines())


@pytest.mark.parametrize("program", PROGRAMS, ids=lambda path: path.stem)
def test_a_program_does_the_same(program: Path, home: Path) -> None:
    needed = re.match(r"# needs (\w+)", program.read_text())
    if needed is not None:
        pytest.importorskip(needed[1])
    since = re.match(r"# since 3\.(\d+)", program.read_text())
    if since is not None and sys.version_info < (3, int(since[1])):
        pytest.skip(f"it needs Python 3.{since[1]}")
    assert HERE in program.read_text().splitlines()
    expected = run(program, THERE)
    assert run(program, HERE) == expected
    if program.stem not in NEED_FORKS:
        assert run(program, ON_QUEUE.format(QUEUES["federation"])) == expected
    if program.stem not in NEED_FORKS | NEED_THIS_HOST:
        with running_site():
            assert run(program, ON_QUEUE.format(QUEUES["project"])) == expected


def test_there_are_forty() -> None:
    assert len(PROGRAMS) >= 40


@pytest.mark.skipif(importlib.util.find_spec("nbclient") is None, reason="nbclient is not installed")
def test_a_notebook_does_the_same(home: Path) -> None:
    import nbclient
    import nbformat

    cells = [
        "EXECUTOR\nimport logging, sys\nfactor = 2",
        "def work(x):\n    print('working', x)\n    return x * factor",
        "with Executor(1) as executor:\n    print(list(executor.map(work, range(3))))",
        "executor = Executor(1)\nexecutor.submit(abs, -1).result()",
    ]
    told = []
    for executor in (HERE, THERE):
        notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(cell) for cell in cells])
        notebook.cells[0].source = notebook.cells[0].source.replace("EXECUTOR", executor)
        nbclient.NotebookClient(notebook, timeout=120).execute()
        text = json.dumps([cell.outputs for cell in notebook.cells])
        told.append(sorted(re.findall(r"working \d|\[0, 2, 4\]|\"text/plain\": \"1\"", text)))
    assert told[0] == ['"text/plain": "1"', "[0, 2, 4]", "working 0", "working 1", "working 2"]
    # What is printed there may be lost.
    assert set(told[1]) <= set(told[0]) and "[0, 2, 4]" in told[1]
