"""Measures the overhead and failover time of a standby on this host. Usage: standby.py MUSTER"""

from __future__ import annotations

import json
import os
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

from federation import Federation

ROUNDS = 3
WORK = ["submit", "--project", "p", "--wait", "--array", "1-1600", "--", "sh", "-c", "sleep 0.1", "{}"]


def seconds(federation: Federation, *words: str) -> float:
    began = time.perf_counter()
    federation.call(*words)
    return time.perf_counter() - began


def measure(federation: Federation) -> tuple[float, float]:
    """Returns the ratio of throughput with and without a standby, and the time from killing the
    primary to the next submission.
    """
    _, federation.env["MUSTER_CATALOG"] = federation.listen("catalog", "start")
    primary, address = federation.listen("master", "--project", "p")
    federation.start("worker", address, "--cores", "32")
    time.sleep(2)
    alone = seconds(federation, *WORK)
    federation.start("master", "--project", "p", "--standby", "--state-dir", "standby", "--listen", "127.0.0.1:0")
    for _ in range(60):
        standby = json.loads(federation.call("status", "--project", "p", "--json")).get("standby")
        if standby and standby["state"] == "in_sync":
            break
        time.sleep(0.5)
    else:
        raise SystemExit("the standby is not in sync after 30 s")
    mirrored = seconds(federation, *WORK)
    os.kill(primary, signal.SIGKILL)
    return alone / mirrored, seconds(federation, "submit", "--project", "p", "true")


def main() -> None:
    results = []
    for _ in range(ROUNDS):
        with tempfile.TemporaryDirectory() as home:
            federation = Federation(os.path.abspath(sys.argv[1]), Path(home))
            try:
                results.append(measure(federation))
            finally:
                federation.stop()
    rate, pause = map(statistics.median, zip(*results))
    print(f"with a standby: {rate:.2f} of the rate without; a submit is accepted {pause:.1f} s after the primary's kill")


if __name__ == "__main__":
    main()
