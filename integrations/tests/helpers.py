import subprocess
import time
from pathlib import Path

EXAMPLES = Path(__file__).parents[2] / "examples" / "workflow-systems"


def sh(line, code=0):
    """Runs a shell command, checks its exit status and returns its standard output."""
    ended = subprocess.run(["sh", "-ec", line], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=400)
    actual = ended.returncode
    assert actual == code, f"{line}\n{ended.stdout[-3000:]}{ended.stderr[-3000:]}"
    return ended.stdout.strip()


def wait_until(condition):
    until = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < until
        time.sleep(0.05)


def read(name):
    return Path(name).read_text().strip() if Path(name).exists() else ""
