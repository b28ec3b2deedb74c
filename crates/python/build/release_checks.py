"""Tests an archive and a wheel as a user gets them: outside the checkout, with an empty home, and without Rust in the path."""

from __future__ import annotations

import re
import subprocess
import sys
import tempfile
from pathlib import Path

README = (Path(__file__).resolve().parents[3] / "README.md").read_text()
PROGRAM_BYTES_MAX = 45_000_000
WHEEL_BYTES_MAX = 25_000_000
C_PROGRAM = """#include <muster.h>
#include <stdio.h>
int main(void) {
    muster_queue *queue = muster_queue_local(0);
    muster_submit(queue, muster_task_create("true"));
    puts(muster_wait(queue, -1)->kind);
    muster_queue_free(queue);
}
"""


def check(archive: Path, wheel: Path) -> None:
    """Runs the README's examples with the archive and the wheel, and a C example with the archive.
    Exits at the first failure.
    """
    command = between("cd examples/first-steps\n", "```")
    printed = between(f"{command}```\n\n```text\n", "```")
    with tempfile.TemporaryDirectory() as temporary:
        home = Path(temporary)
        (home / "prefix").mkdir()
        subprocess.run(["tar", "-xzf", archive, "-C", home / "prefix", "--strip-components=1"], check=True)
        subprocess.run([sys.executable, "-m", "venv", home / "venv"], check=True)
        subprocess.run([home / "venv/bin/pip", "install", "--quiet", "--disable-pip-version-check", wheel], check=True)
        for path, most in ((home / "prefix/bin/muster", PROGRAM_BYTES_MAX), (wheel, WHEEL_BYTES_MAX)):
            if path.stat().st_size > most:
                raise SystemExit(f"{path.name} has {path.stat().st_size} bytes; the limit is {most}")
        for prefix in ("prefix", "venv"):
            expect(home, prefix, command, re.escape(printed))
        expect(home, "venv", "python -c '" + between("bin/python -c '", "```"), r"(\d\.\d -\d\.\d+ \d\.\d+\n){3}")
        (home / "program.c").write_text(C_PROGRAM)
        flags = "-I ~/prefix/include -L ~/prefix/lib -Wl,-rpath,$HOME/prefix/lib -lmuster"
        expect(home, "prefix", f"cc ~/program.c {flags} && ./a.out", "done\n")
    print(f"{archive.name} and {wheel.name} have passed")


def between(start: str, end: str) -> str:
    """Returns a part of the README."""
    return README.split(start, 1)[1].split(end, 1)[0]


def expect(home: Path, prefix: str, script: str, pattern: str) -> None:
    """Runs a script in a new copy of the archive's example, with the programs below ``prefix``."""
    environment = {"HOME": str(home), "PATH": f"{home / prefix / 'bin'}:/usr/bin:/bin:{home / 'venv/bin'}"}
    words = ["bash", "-ec", f"cp ~/prefix/share/doc/muster/first-steps/* .\n{script}"]
    done = subprocess.run(words, cwd=tempfile.mkdtemp(dir=home), env=environment, capture_output=True, text=True, timeout=120, check=False)
    if done.returncode != 0 or not re.fullmatch(pattern, done.stdout):
        raise SystemExit(f"with {prefix}, this has ended with {done.returncode}:\n{script}\n{done.stdout}{done.stderr}")
