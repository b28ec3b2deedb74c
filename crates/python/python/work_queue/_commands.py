"""Entry points for ``work_queue_worker``, ``work_queue_status`` and ``work_queue_factory``. Each
runs the ``muster`` binary under that name.
"""

from __future__ import annotations

import os
import sys
from typing import NoReturn

from muster import _binary


def worker() -> NoReturn:
    """Replaces this process with a worker."""
    _become("work_queue_worker")


def status() -> NoReturn:
    """Prints the status of managers."""
    _become("work_queue_status")


def factory() -> NoReturn:
    """Keeps workers on this host until it is stopped."""
    _become("work_queue_factory")


def _become(command: str) -> NoReturn:
    os.execv(_binary.find(), [command, *sys.argv[1:]])
