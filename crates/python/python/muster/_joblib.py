"""The ``muster`` backend for joblib. See ``docs/python/libraries.md``."""

from __future__ import annotations

import copy
import functools
import mmap
import os
import warnings
import weakref
from typing import Any, Callable

from joblib.parallel import AutoBatchingMixin, ParallelBackendBase

from . import _runner
from ._calls import Future
from ._executor import Executor, newest_executor
from ._handles import Handle
from ._pickler import reduce_memmap
from ._queue import Queue, connect, newest_queue

#: Larger arrays are sent once, and are read-only. joblib's own processes have the same limit.
_ARRAY_BYTES_MAX = 1 << 20


class MusterBackend(AutoBatchingMixin, ParallelBackendBase):  # type: ignore[misc]
    """Runs the batches of ``joblib.Parallel`` as executor calls.

    :param executor: An existing executor to use.
    :param queue: A queue or project name for a new executor, as an alternative to ``executor``.
    :param options: Options for the new executor.
    """

    supports_retrieve_callback = True
    default_n_jobs = -1

    def __init__(
        self,
        executor: Executor | None = None,
        queue: Queue | str | None = None,
        nesting_level: int | None = None,
        inner_max_num_threads: int | None = None,
        **options: Any,
    ) -> None:
        super().__init__(nesting_level=nesting_level, inner_max_num_threads=inner_max_num_threads)
        if executor is not None and (queue is not None or options):
            raise ValueError("pass either executor, or queue and options, not both")
        if executor is None and queue is None and not options:
            executor = newest_executor()
        if executor is None:
            if queue is None:
                queue = newest_queue()
            if queue is None:
                queue = os.environ.get("MUSTER_PROJECT") or None
            executor = Executor(connect(queue) if isinstance(queue, str) else queue, **options)
        self._executor = executor
        self._array_bytes_max: int | None = _ARRAY_BYTES_MAX
        self._open: weakref.WeakSet[Future[Any]] = weakref.WeakSet()
        #: The large arrays of the running ``Parallel`` by their identity, with their handles.
        self._stored: dict[int, tuple[weakref.ref[Any], Handle]] = {}

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is not None and n_jobs > 0:
            return n_jobs
        # With 1, joblib would run everything in this process.
        return max(self._executor._max_workers + 1 + (n_jobs or -1), 2)

    def configure(
        self, n_jobs: int = 1, parallel: Any = None, max_nbytes: int | None = _ARRAY_BYTES_MAX, mmap_mode: str | None = "r", **_: Any
    ) -> int:
        self.parallel = parallel
        self._array_bytes_max = max_nbytes if mmap_mode == "r" else None
        return self.effective_n_jobs(n_jobs)

    def submit(self, func: Any, callback: Callable[[Any], object] | None = None) -> Future[Any]:
        batch = copy.copy(func)
        batch.items = [
            (function, tuple(map(self._shared, args)), {name: self._shared(value) for name, value in kwargs.items()})
            for function, args, kwargs in func.items
        ]
        call = functools.partial(batch)
        # This name appears in task listings.
        call.__qualname__ = getattr(func.items[0][0], "__qualname__", "joblib")  # type: ignore[attr-defined]
        before = reduce_memmap.set(self._reduce_memmap)
        try:
            future: Future[Any] = self._executor.submit(call)
        finally:
            reduce_memmap.reset(before)
        self._open.add(future)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    #: Its name before joblib 1.5.
    apply_async = submit

    def retrieve_result_callback(self, future: Future[Any]) -> Any:
        return future.result()

    def stop_call(self) -> None:
        self._stored.clear()

    def terminate(self) -> None:
        self.reset_batch_stats()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        for future in list(self._open):
            future.kill()

    def _reduce_memmap(self, array: Any) -> Any:
        """Local calls map the same file, so that their writes are visible. Remote calls get a copy."""
        whole = array
        while hasattr(whole, "base") and not isinstance(whole.base, mmap.mmap):
            whole = whole.base
        if getattr(whole, "filename", None) is None or whole.mode == "c":
            return NotImplemented
        if not self._executor._calls.is_here():
            if array.flags.writeable:
                warnings.warn(f"calls at workers get a copy of {whole.filename}: their changes to the array are lost", stacklevel=1)
            return NotImplemented
        offset = whole.offset + array.ctypes.data - whole.ctypes.data
        mode = "r+" if array.flags.writeable else "r"
        return _runner.mapped_array, (os.fspath(whole.filename), mode, array.shape, array.dtype, offset, array.strides)

    def _shared(self, value: Any) -> Any:
        """Returns the handle of a large array, and any other value as it is."""
        kind, bytes_max = type(value), self._array_bytes_max
        is_array = (kind.__module__, kind.__name__) == ("numpy", "ndarray")
        if not is_array or bytes_max is None or value.nbytes <= bytes_max or value.dtype.hasobject:
            return value
        number = id(value)
        known = self._stored.get(number)
        if known is None or known[0]() is not value:
            known = self._stored[number] = weakref.ref(value, lambda _: self._stored.pop(number, None)), self._executor.put(value)
        return known[1]
