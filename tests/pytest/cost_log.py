"""A pytest plug-in that appends each test's wall time and CPU time to the log of ``cargo xtask test``."""

from __future__ import annotations

import os
from collections.abc import Generator

import pytest
from skip_log import LOG


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Counts this process, and the children that it waits for."""
    before = os.times()
    result = yield
    *cpu, wall = (end - start for start, end in zip(before, os.times()))
    with open(LOG, "a", encoding="utf-8") as log:
        log.write(f"took\t{item.nodeid}\t{wall:.2f}\t{sum(cpu):.2f}\n")
    return result
