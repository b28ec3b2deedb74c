"""Objects that many calls take, stored once."""

from __future__ import annotations

import contextlib
import itertools
import os
import pickle
import tempfile
import time
import uuid
import weakref
from collections import deque
from typing import TYPE_CHECKING, Any

from . import _runner

if TYPE_CHECKING:
    from ._pickler import Dumper

#: Processes are told of so many handles that were deleted last.
_RELEASES_TOLD_MAX = 64
#: More than the age from which the queue trusts the time of a file.
_SETTLED_SECONDS = 60

_numbers = itertools.count()
#: The numbers of the handles that exist.
_live: dict[int, None] = {}
_released: deque[int] = deque(maxlen=_RELEASES_TOLD_MAX)


class Handle:
    """An object that :meth:`Executor.put` has stored. A call that takes the handle gets the object.

    The stored copy is removed when the handle is deleted and its calls are done.
    """

    def __init__(self, value: Any, dumper: Dumper) -> None:
        buffers: list[pickle.PickleBuffer] = []
        data, self._references = dumper.dump(value, buffers.append)
        number = next(_numbers)
        self._name = f"{_runner.HIDDEN}{uuid.uuid4().hex}-{number}"
        self._kind = type(value).__name__
        # The suffix tells the queue that the file never changes, so a master on this host links it instead of copying it.
        descriptor, self._path = tempfile.mkstemp(prefix=f"muster-object-{number}-", suffix=".muster-buffer")
        _live[number] = None
        weakref.finalize(self, _release, number, self._path, os.getpid())
        with open(descriptor, "wb") as file:
            _runner.write_parts(file, [memoryview(data), *(buffer.raw() for buffer in buffers)])
            #: The size of the stored copy in bytes.
            self.size: int = file.tell()

    def __reduce__(self) -> Any:
        raise TypeError("a handle can only be given to the calls of a muster.Executor")

    def __copy__(self) -> Handle:
        return self

    def __deepcopy__(self, memo: Any) -> Handle:
        return self

    def __repr__(self) -> str:
        return f"<Handle of {self._kind}, {self.size} bytes>"


def mark_as_final(path: str) -> None:
    """Dates back a file that never changes. The queue hashes a recent file again for each task."""
    settled = time.time() - _SETTLED_SECONDS
    os.utime(path, (settled, settled))


def releases() -> tuple[int, list[int]] | None:
    """Returns the least number of a handle that exists, and the numbers of those that were deleted last, if any were."""
    return (min(_live.copy(), default=0), list(_released.copy())) if _released else None


def _release(number: int, path: str, pid: int) -> None:
    del _live[number]
    _released.append(number)
    if os.getpid() == pid:
        with contextlib.suppress(OSError):
            os.unlink(path)
