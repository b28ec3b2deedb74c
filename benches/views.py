"""Measures the cost of the ``muster web`` overview, with real workers behind one foreman.

    python3 benches/views.py target/release/muster [WORKERS [TASK_SECONDS]]

Sleeping tasks keep all workers busy. The script prints the overview's response time, and the CPU
time of the master and foreman with the page closed and with it open.
"""

from __future__ import annotations

import json
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

from federation import Federation

TOKEN = "0123456789abcdef"
ROUNDS = 5
ROUND_S = 30.0


def processor_s(pid: int) -> float:
    """Returns the CPU time of all threads of a process, from its CPU clock."""
    return time.clock_gettime((~pid << 3) | 2)


def request_s(address: str) -> float:
    """Requests the overview, and returns how long that took."""
    begin = time.perf_counter()
    request = urllib.request.Request(f"http://{address}/", headers={"Authorization": f"Bearer {TOKEN}"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as reply:
        assert b"running, by site" in reply.read()
    return time.perf_counter() - begin


def open_page(address: str) -> socket.socket:
    """Follows the overview as a browser does, until the socket is shut down."""
    host, port = address.split(":")
    page = socket.create_connection((host, int(port)))
    page.sendall(f"GET /live?page= HTTP/1.1\r\nHost: {address}\r\nAuthorization: Bearer {TOKEN}\r\n\r\n".encode())

    def read() -> None:
        while page.recv(1 << 16):
            pass

    threading.Thread(target=read, daemon=True).start()
    return page


def measure(federation: Federation, workers: int, task_s: float) -> None:
    master, master_address = federation.listen("master", "--project", "views")
    foreman, address = federation.listen("foreman", "--site", "campus", "--parent", master_address)
    for number in range(workers):
        federation.start("worker", address, "--site", "campus", "--name", f"w{number}", "--cores", "1", "--state-dir", f"w{number}")
        time.sleep(0.05)
    tasks = int(workers * (2 * ROUNDS * ROUND_S + 120) / task_s) + 2 * workers
    # Vary the run times so that tasks do not all finish together.
    (federation.home / "times").write_text("".join(f"{task_s * (0.5 + number * 0.618 % 1):.2f}\n" for number in range(tasks)))
    federation.call("submit", "--", "sleep", "{}", "::::", "times")
    time.sleep(20)
    print("running:", json.loads(federation.call("status", "--json"))["phases"]["running"])
    federation.env["MUSTER_WEB_TOKEN"] = TOKEN
    web = federation.start("web", stdout=subprocess.PIPE)
    assert web.stdout is not None
    pages = web.stdout.readline().split("/")[2]
    requests: list[float] = []
    used: dict[bool, list[tuple[float, float]]] = {False: [], True: []}
    for is_open in [False, True] * ROUNDS:
        before = (processor_s(master), processor_s(foreman))
        requests += [request_s(pages)] if is_open else []
        page = open_page(pages) if is_open else None
        time.sleep(ROUND_S)
        if page is not None:
            page.shutdown(socket.SHUT_RDWR)
        used[is_open].append((processor_s(master) - before[0], processor_s(foreman) - before[1]))
    print(f"overview: {1e3 * statistics.median(requests):.0f} ms, at most {1e3 * max(requests):.0f} ms")
    for name, parts in (("master", [0]), ("foreman", [1]), ("both", [0, 1])):
        closed, opened = (statistics.median(sum(one[part] for part in parts) for one in used[is_open]) for is_open in (False, True))
        print(f"{name}: {100 * closed / ROUND_S:.2f} % of a core closed, {100 * opened / ROUND_S:.2f} % open: {opened / closed:.3f}")


def main() -> None:
    workers = int(sys.argv[2]) if len(sys.argv) > 2 else 500
    task_s = float(sys.argv[3]) if len(sys.argv) > 3 else 10.0
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        federation = Federation(str(Path(sys.argv[1]).resolve()), Path(home))
        try:
            measure(federation, workers, task_s)
        finally:
            federation.stop()


if __name__ == "__main__":
    main()
