"""The talk's scripts, each with workers of its own, in a network of its own: their port is fixed."""

from __future__ import annotations

import os
import shutil
import struct
import subprocess
import sys
import zlib
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[3]
TALK = ROOT / "examples" / "talk"
UBIQUITIN = ROOT / "crates/apps/demo/gomodel/data/ubiquitin-ca.pdb"

#: Starts two workers as a site's user would and then becomes the script, given as a file and its arguments.
BESIDE = """
import subprocess, sys
words = [sys.executable, "-c", "from work_queue._commands import worker; worker()", "127.0.0.1", "9123"]
workers = [subprocess.Popen([*words, "--cores", "1"]) for _ in range(2)]
try:
    sys.argv = sys.argv[1:]
    exec(compile(open(sys.argv[0]).read(), sys.argv[0], "exec"), {"__name__": "__main__"})
finally:
    for worker in workers:
        worker.terminate()
    for worker in workers:
        worker.wait(120)
"""


def run(script: Path, *words: str, after: str = "") -> str:
    """What a script prints, whose last words may be another line of Python."""
    text = (
        BESIDE.replace('"__main__"})', '"__main__"})')
        if not after
        else BESIDE.replace("open(sys.argv[0]).read()", f"open(sys.argv[0]).read() + {after!r}")
    )
    command = [sys.executable, str(HERE / "alone.py"), sys.executable, "-c", text, str(script), *words]
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, env=environment)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_slides_about_the_module(home: Path) -> None:
    told = run(TALK / "first_queue.py", after="\nback = wq.wait()\nprint(back is task, back.result)\n")
    assert told == "True 0\n"
    assert Path("output.txt").read_text().strip()


@pytest.mark.skipif(shutil.which("convert") is None, reason="ImageMagick is not installed")
def test_distributed_convert(home: Path) -> None:
    Path("images").mkdir()
    for number in range(6):
        picture(Path(f"images/{number}.png"), 40 + number, 30)
    images = sorted(str(path) for path in Path("images").iterdir())
    told = run(TALK / "distributed_convert.py", "ppm", *images).splitlines()
    assert sorted(told) == [f"convert {name} {name[:-4]}.ppm 0" for name in images]
    for number in range(6):
        contents = Path(f"images/{number}.ppm").read_bytes()
        assert contents.startswith(b"P6") and f"{40 + number} 30".encode() in contents[:20]


def test_replica_exchange(home: Path, gomodel: Path) -> None:
    words = ["--replicas", "4", "--rounds", "4", "--steps", "300"]
    told = run(TALK / "replica_exchange.py", str(gomodel), str(UBIQUITIN), *words).splitlines()
    assert told[0] == "listening on port 9123" and len(told) == 6
    assert all(line.startswith(f"round {number:2}: ") for number, line in enumerate(told[1:5], 1))
    assert told[5].startswith("exchanges: ") and told[5].endswith("of 6 accepted")


def test_run_here_builds_the_model_and_stops_its_worker(home: Path) -> None:
    script = [TALK / "run-here", sys.executable, "replica_exchange.py", "--rounds", "2", "--steps", "300"]
    # The worker holds the pipe of standard output, so the call returns only when it has ended too.
    done = subprocess.run([sys.executable, HERE / "alone.py", *script], capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines()[-1].endswith("of 7 accepted")


def test_a_campaign_like_folding_at_work(home: Path, gomodel: Path) -> None:
    words = ["--clones", "5", "--generations", "3", "--steps", "300"]
    told = run(TALK / "folding_at_work.py", str(gomodel), str(UBIQUITIN), *words)
    rows = dict(line.rsplit(None, 1) for line in told.splitlines())
    assert int(rows["Results received"]) == 15 and int(rows["Tasks Assigned"]) >= 15
    assert int(rows["Number of workers"]) in (1, 2) and 0 < float(rows["Contacts at the end, average"]) <= 300


@pytest.fixture(scope="session")
def gomodel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    program = tmp_path_factory.mktemp("gomodel") / "gomodel"
    source = ROOT / "crates/apps/demo/gomodel/src/main.rs"
    subprocess.run(["rustc", "-O", "--edition", "2024", "-o", str(program), str(source)], check=True)
    return program


@pytest.fixture(scope="module", autouse=True)
def network_namespaces() -> None:
    tried = subprocess.run([sys.executable, HERE / "alone.py", "true"], capture_output=True, check=False)
    if tried.returncode != 0:
        pytest.skip("network namespaces are refused")


def picture(path: Path, width: int, height: int) -> None:
    """Writes a PNG with a gradient."""

    def chunk(kind: bytes, body: bytes) -> bytes:
        return struct.pack(">I", len(body)) + kind + body + struct.pack(">I", zlib.crc32(kind + body))

    rows = b"".join(b"\0" + b"".join(bytes((x * 255 // width, y * 255 // height, 128)) for x in range(width)) for y in range(height))
    header = struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0)
    path.write_bytes(b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", header) + chunk(b"IDAT", zlib.compress(rows)) + chunk(b"IEND", b""))
