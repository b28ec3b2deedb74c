"""Bounds what files cost: bytes after an interrupted transfer, and inodes and space for small files.

Usage: unshare --mount file_costs.py MUSTER STORY

A story is a method of `Stories`. `lab` runs the daemons, and `carol` submits from another host. Needs root and nftables.
"""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from book import until
from federation import say
from hosts import World, run
from ssh_hosts import kill_processes

FILE_BYTES = 60_000_000
MASTER = "--master 10.200.1.2:9123"


class Stories:
    """Two hosts, with a router between them."""

    def __init__(self, world: World) -> None:
        self.world = world
        world.add_namespace("net", forwards=True)
        for number, name in enumerate(("lab", "carol"), 1):
            world.add_host(name)
            world.connect(name, number, versions=(4,))
        self.lab, self.carol = world.hosts.values()

    def start_master(self) -> None:
        """Starts the master, or starts it again."""
        self.lab.must("rm -f port")
        self.lab.start("muster master --project lab --state-dir state/master --port-file port")
        until("the master listens", (self.lab.home / "port").exists)

    def start_daemons(self) -> None:
        """Starts a master, a foreman and a worker, and lets `carol` join."""
        self.start_master()
        self.lab.start("muster foreman --site lab --parent 127.0.0.1:9123 --listen 127.0.0.1:9124 --state-dir state/foreman")
        self.lab.start("muster worker 127.0.0.1:9124 --site lab --cores 4 --state-dir state/worker")
        self.carol.must(
            f"echo {self.lab.must('muster key invite --role submitter --name carol --address 10.200.1.2:9123').strip()} | muster join"
        )

    def filter_packets(self, rule: str) -> None:
        """Replaces the router's rule, and counts the bytes that pass from now on."""
        self.world.nft(
            "net", f"flush ruleset; table inet path {{ chain through {{ type filter hook forward priority 0; {rule}; counter; }}; }}"
        )

    def passed_bytes(self) -> int:
        """Returns the router's count."""
        rules = subprocess.check_output(["ip", "netns", "exec", f"{self.world.prefix}-net", "nft", "list", "ruleset"], text=True)
        return int(re.findall(r"counter packets \d+ bytes (\d+)", rules)[0])

    def interrupted(self) -> None:
        """TCP stops or crawls after two thirds of a transfer, or the master is killed. No transfer starts again."""
        self.start_daemons()
        late = f"meta l4proto tcp quota over {FILE_BYTES * 2 // 3} bytes"
        upload = f"head -c {FILE_BYTES} /dev/urandom > data; muster run -q {MASTER} --input data sha256sum data > sum"
        download = f"rm data; muster run -q {MASTER} --output data 'head -c {FILE_BYTES} /dev/urandom > data; sha256sum data' > sum"
        for fault, rule in (
            ("dropped", f"{late} drop"),
            ("throttled", f"{late} limit rate over 50 kbytes/second drop"),
            ("killed", f"{late} drop"),
        ):
            for name, line in (("upload", upload), ("download", download)):
                self.filter_packets(rule)
                began = time.monotonic()
                command = subprocess.Popen(self.carol.command(f"{line} && sha256sum --quiet -c sum"), stdin=subprocess.DEVNULL)
                if fault == "killed":
                    until("the transfer stalls", lambda: self.passed_bytes() > FILE_BYTES * 0.66)
                    time.sleep(2)
                    kill_processes(self.lab, "muster master")
                    until("the master has exited", lambda: not self.lab.run("pgrep -u $(id -u) -f '^muster master'").stdout)
                    self.start_master()
                assert command.wait(timeout=200) == 0
                say(f"{fault} {name}: {self.passed_bytes() / FILE_BYTES:.2f} times the file in {time.monotonic() - began:.1f} s")
                # Packet headers and acknowledgements count too.
                assert FILE_BYTES < self.passed_bytes() < 1.15 * FILE_BYTES

    def repeated_wait(self) -> None:
        """A second `wait` continues the download of an interrupted command, unless that part is damaged."""
        self.start_daemons()
        for sent, is_damaged in ((signal.SIGINT, False), (signal.SIGKILL, False), (signal.SIGKILL, True)):
            self.carol.must(f"rm -f data; muster submit {MASTER} --output data 'head -c {FILE_BYTES} /dev/urandom > data; sha256sum data'")
            self.filter_packets(f"quota over {FILE_BYTES * 2 // 3} bytes drop")
            with subprocess.Popen(self.carol.command(f"exec muster wait {MASTER} last"), stdin=subprocess.DEVNULL) as command:
                try:
                    until(
                        "half has arrived", lambda: self.carol.run(f"find . -name '.muster-*.part' -size +{FILE_BYTES // 2}c").stdout != ""
                    )
                finally:
                    command.send_signal(sent)
            if is_damaged:
                self.carol.must("echo damaged | dd conv=notrunc of=$(echo .muster-*.part)")
            self.filter_packets("continue")
            self.carol.must(f"muster wait {MASTER} last | sha256sum --quiet -c")
            assert (self.passed_bytes() > 0.6 * FILE_BYTES) == is_damaged and not list(self.carol.home.glob(".muster-*"))

    def small_files(self) -> None:
        """Small files need no inodes, survive a crash, and pass through a disk that is smaller than their sum."""
        disk = self.lab.home / "state/foreman"
        self.lab.must(f"mkdir -p {disk}")
        run(f"mount -t tmpfs -o size=12M,nr_inodes=100,uid={self.lab.user},mode=700 none {disk}")
        try:
            self.start_daemons()
            self.carol.must("for n in $(seq 800); do yes $n a | head -c 20000 > $n.in; done")
            self.carol.must(f"muster submit {MASTER} --sandbox --array 1-800 --output {{}}.out 'tr a b < {{}}.in > {{}}.out'")
            self.carol.must(f"muster submit {MASTER} --wait --after-end last true", seconds=250)
            assert len(files := self.lab.must("find state -type f").split()) < 100, len(files)
            self.lab.cut_power()
            self.world.nft("lab", "flush ruleset")
            self.start_master()
            self.carol.must(f"muster wait {MASTER} 1-800")
            self.carol.must("for n in $(seq 800); do tr a b < $n.in | cmp - $n.out || exit; done")
            assert (self.lab.home / "state/master/journal/manifest").read_bytes()[8] == 2, "releases without segments would open this state"
        finally:
            run(f"umount --lazy {disk}")


def main() -> None:
    """Runs a story, and prints the end of the log if it fails."""
    story = sys.argv[2]
    with tempfile.TemporaryDirectory(prefix="costs-", dir="/tmp") as name:
        directory = Path(name)
        directory.chmod(0o755)
        world = World(directory, first_user=63_000 + 10 * sorted(vars(Stories)).index(story))
        try:
            shutil.copy(sys.argv[1], world.programs / "muster")
            getattr(Stories(world), story)()
            say(f"{story} is right")
        except BaseException:
            for log in directory.glob("*/started.log"):
                print(*log.read_text().splitlines()[-20:], sep="\n")
            raise
        finally:
            world.remove()


if __name__ == "__main__":
    main()
