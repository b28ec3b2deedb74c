"""Muster runs ensembles of external programs and Python functions on workers at many sites.

>>> import muster
>>> with muster.Federation.local(workers=2) as federation:
...     task = federation.submit(["/bin/echo", "hello"])
...     result = federation.wait()
...     result.stdout
'hello\\n'
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

from ._core import MusterError
from ._federation import Federation
from ._files import AT_SITE
from ._joblib_hook import register_with_joblib
from ._map import Ensemble, map, to_pandas
from ._progress import track
from ._queue import Queue, connect
from ._stats import Stats
from ._task import Result, Task, TaskFailed

if TYPE_CHECKING:
    from . import sim
    from ._calls import Future, RemoteError, WorkerCrashed, WrongPython
    from ._executor import Executor
    from ._handles import Handle
    from ._workflows import Graph

__all__ = [
    "AT_SITE",
    "Ensemble",
    "Executor",
    "Federation",
    "Future",
    "Graph",
    "Handle",
    "MusterError",
    "Queue",
    "RemoteError",
    "Result",
    "Stats",
    "Task",
    "TaskFailed",
    "WorkerCrashed",
    "WrongPython",
    "connect",
    "map",
    "sim",
    "to_pandas",
    "track",
]
__version__ = "0.7.0"

#: Names that are imported lazily, because importing them would double the package's import time.
_LATER = {
    "Executor": "_executor", "Future": "_calls", "Graph": "_workflows", "RemoteError": "_calls", "WorkerCrashed": "_calls",
    "WrongPython": "_calls", "Handle": "_handles",
}  # fmt: skip

register_with_joblib()


def __getattr__(name: str) -> Any:
    if name == "sim":
        return importlib.import_module("muster.sim")
    if name not in _LATER:
        raise AttributeError(f"module 'muster' has no attribute {name!r}")
    value = globals()[name] = getattr(importlib.import_module(f"muster.{_LATER[name]}"), name)
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
