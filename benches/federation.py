"""Starts and stops the processes of a benchmark."""

from __future__ import annotations

import os
import subprocess
import time
from pathlib import Path


class Federation:
    """The processes of one measurement."""

    def __init__(self, program: str, home: Path) -> None:
        self.program, self.home = program, home
        self.env = {"PATH": os.environ["PATH"], "HOME": str(home)}
        self.processes: list[subprocess.Popen[str]] = []

    def start(self, *words: str, stdout: int = subprocess.DEVNULL) -> subprocess.Popen[str]:
        return self.spawn(self.program, *words, stdout=stdout)

    def spawn(self, *line: str, stdout: int = subprocess.DEVNULL) -> subprocess.Popen[str]:
        """Starts any program, which `stop` kills with the other processes."""
        self.processes.append(subprocess.Popen(line, env=self.env, cwd=self.home, stdout=stdout, stderr=subprocess.DEVNULL, text=True))
        return self.processes[-1]

    def listen(self, *words: str) -> tuple[int, str]:
        """Starts a daemon, and returns its process id and its address."""
        file = self.home / f"{len(self.processes)}.port"
        process = self.start(*words, "--listen", "127.0.0.1:0", "--port-file", str(file))
        for _ in range(300):
            if file.exists() and (port := file.read_text().strip()):
                return process.pid, f"127.0.0.1:{port}"
            time.sleep(0.1)
        raise SystemExit(f"the {words[0]} does not listen")

    def call(self, *words: str) -> str:
        return subprocess.run([self.program, *words], env=self.env, cwd=self.home, check=True, capture_output=True, text=True).stdout

    def stop(self) -> None:
        for process in reversed(self.processes):
            process.kill()
        for process in self.processes:
            process.wait()
