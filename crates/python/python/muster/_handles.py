"""Handles to objects that are stored once and used by many calls."""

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
    from ._digests import Digest
    from ._pickler import Dumper

#: Maximum number of recently deleted handles that are reported to processes.
_RELEASES_TOLD_MAX = 64
#: How far files are backdated. Exceeds the age at which the queue trusts a modification time.
_SETTLED_SECONDS = 60

_numbers = itertools.count()
#: The numbers of the handles that exist.
_live: dict[int, None] = {}
_released: deque[int] = deque(maxlen=_RELEASES_TOLD_MAX)


class Handle:
    """A reference to an object stored by :meth:`Executor.put`. When you pass the handle as an
    argument, the function receives the object.

    The stored copy is removed when the handle is deleted and its calls are done.
    """

    def __init__(self, value: Any, dumper: Dumper) -> None:
        buffers: list[pickle.PickleBuffer] = []
        data, self._references = dumper.dump(value, buffers.append)
        number = next(_numbers)
        self._name = f"{_runner.HIDDEN}{uuid.uuid4().hex}-{number}"
        self._kind = type(value).__name__
        #: Set by an executor that resumes.
        self._digest: Digest | None = None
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
    """Backdates an immutable file, because the queue rehashes recently modified files for each
    task.
    """
    settled = time.time() - _SETTLED_SECONDS
    os.utime(path, (settled, settled))


def releases() -> tuple[int, list[int]] | None:
    """Returns the lowest live handle number and the numbers of recently deleted handles, or
    ``None`` if no handle has been deleted.
    """
    return (min(_live.copy(), default=0), list(_released.copy())) if _released else None


def _release(number: int, path: str, pid: int) -> None:
    del _live[number]
    _released.append(number)
    if os.getpid() == pid:
        with contextlib.suppress(OSError):
            os.unlink(path)
