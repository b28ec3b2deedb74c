"""A drop-in replacement for the ``work_queue`` module of the Cooperative Computing Tools (CCTools),
built on Muster.

Classes, methods and constants keep their original names. A feature that Muster lacks raises
:class:`Unsupported` with the reason. A feature that behaves differently issues a warning once.
"""

from __future__ import annotations

import atexit
import copy
import errno
import itertools
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
import textwrap
import time
import uuid
from typing import Any

from . import _constants, _debug, _functions
from ._constants import *  # noqa: F401,F403
from ._debug import *  # noqa: F401,F403
from ._factory import Factory
from ._functions import *  # noqa: F401,F403
from ._python import PythonTask, PythonTaskNoResult
from ._queue import WorkQueue
from ._refusals import Unsupported, tell  # noqa: F401 - programs may have used it
from ._stats import Stats
from ._task import RemoteTask, Resources, Task, compat

__version__ = "7.11.0+muster.0.7.0"

#: A temporary directory for the script's files, which is removed when the script exits.
staging_directory: str = ""


def set_debug_flag(*flags: str) -> None:
    """Enables debug messages. They go to standard error unless you call :func:`specify_debug_log`."""
    for flag in flags:
        _debug.cctools_debug_flags_set(flag)


def specify_debug_log(logfile: str) -> None:
    """Writes debug messages to a file."""
    set_debug_flag("all")
    _debug.cctools_debug_config_file_size(0)
    _debug.cctools_debug_config_file(logfile)


def specify_port_range(low_port: int, high_port: int) -> None:
    """Sets the port range for queues that are created with port 0."""
    if low_port > high_port:
        raise TypeError(f"low_port {low_port} should be smaller than high_port {high_port}")
    os.environ["TCP_LOW_PORT"] = str(low_port)
    os.environ["TCP_HIGH_PORT"] = str(high_port)


def cleanup_staging_directory() -> None:
    """Removes :data:`staging_directory`."""
    if "staging_directory" in globals() and globals()["staging_directory"]:
        shutil.rmtree(globals()["staging_directory"], ignore_errors=True)


def __getattr__(name: str) -> Any:
    raise AttributeError(f"module 'work_queue' has no attribute {name!r}")


def _stage() -> str:
    directory = tempfile.mkdtemp(prefix="wq-py-staging-", dir=os.environ.get("CCTOOLS_TEMP"))
    atexit.register(cleanup_staging_directory)
    return directory


staging_directory = _stage()

__all__ = [
    "Factory",
    "PythonTask",
    "PythonTaskNoResult",
    "RemoteTask",
    "Resources",
    "Stats",
    "Task",
    "Unsupported",
    "WorkQueue",
    "cleanup_staging_directory",
    "compat",
    "set_debug_flag",
    "specify_debug_log",
    "specify_port_range",
    "staging_directory",
    # The original has no `__all__`, so scripts rely on the modules that its star import exposes.
    "atexit",
    "copy",
    "errno",
    "itertools",
    "json",
    "math",
    "os",
    "shutil",
    "subprocess",
    "sys",
    "tempfile",
    "textwrap",
    "time",
    "uuid",
    *_constants.__all__,
    *_debug.__all__,
    *_functions.__all__,
]
