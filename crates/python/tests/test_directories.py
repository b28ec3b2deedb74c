"""Directories as inputs of many tasks."""

import os
import time
from pathlib import Path


def test_a_directory_is_read_again_only_where_it_has_changed(federation):
    Path("data").mkdir()
    for number in range(1000):
        Path(f"data/{number}").write_text(f"{number:<4}" * 5000)
    # A file that was written within the last two seconds is always read.
    time.sleep(2.1)

    def submit():
        before = read_bytes()
        task = federation.submit("head -c 4 data/7", input=["data"])
        return task, read_bytes() - before

    first, all_bytes = submit()
    assert federation.wait_for(first).stdout == "7   "
    times = os.stat("data/7")
    Path("data/7").write_text("new!" * 5000)
    os.utime("data/7", ns=(times.st_atime_ns, times.st_mtime_ns))
    second, changed_bytes = submit()

    assert federation.wait_for(second).stdout == "new!"
    assert all_bytes > 20_000_000
    assert changed_bytes < all_bytes / 2


def read_bytes():
    """Returns the bytes that this thread has read."""
    return int(Path("/proc/thread-self/io").read_text().split()[1])
