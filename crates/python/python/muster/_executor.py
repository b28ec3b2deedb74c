"""A ``concurrent.futures`` executor that runs Python functions on workers."""

from __future__ import annotations

import atexit
import concurrent.futures
import contextlib
import functools
import itertools
import operator
import os
import sys
import threading
import time
import weakref
from collections import deque
from typing import TYPE_CHECKING, Any, Callable, Iterable, Iterator, Mapping, Sequence, SupportsIndex, TypeVar

from . import _amounts, _files
from ._calls import Call, Future
from ._core import parse_time_limit
from ._files import CallFiles
from ._handles import Handle
from ._pool import ProcessPool

if TYPE_CHECKING:
    from typing_extensions import ParamSpec

    from ._amounts import Seconds, Size
    from ._files import Inputs, Outputs
    from ._queue import Queue

    Arguments = ParamSpec("Arguments")

Value = TypeVar("Value")

#: The executors that exist, oldest first.
_executors: weakref.WeakKeyDictionary[Executor, None] = weakref.WeakKeyDictionary()


class Executor(concurrent.futures.Executor):
    """Runs Python functions on workers, as a drop-in replacement for
    ``concurrent.futures.ProcessPoolExecutor``.

    >>> with muster.Executor() as executor:
    ...     squares = list(executor.map(square, range(1000)))

    Without a queue, calls run on this host in forks of the current process. A function sees your
    script's files, environment and modules as they are at the time of the call. With a queue, calls
    run on the queue's workers, and your script's own modules are uploaded.
    ``docs/python/executor.md`` describes what a function sees on a worker, and lists the
    differences from ``ProcessPoolExecutor``.

    Exceptions are re-raised with their original type, with the remote traceback as their cause. If
    a process dies, only its own call fails. If a worker is lost, its calls are retried elsewhere,
    so a function may run more than once, but you get exactly one result.

    You can submit anything that ``ProcessPoolExecutor`` can pickle, as well as lambdas, closures
    and functions defined after the executor was created.

    With ``asyncio`` use ``loop.run_in_executor(executor, function, ...)`` or ``asyncio.wrap_future``.

    :param queue: A :class:`muster.Queue` to run the calls on, the name of a project, or the number
        of processes to start on this host. The queue may also run other tasks.
    :param max_workers: Maximum number of calls running at once. Defaults to one per CPU core, or
        with a queue to as many as fit.
    :param mp_context: A context from ``multiprocessing.get_context``, to start local processes by a
        method other than fork.
    :param initializer: Called with ``initargs`` by each process before its first call.
    :param max_tasks_per_child: Number of calls after which a process is replaced.
    :param workers: The former name of ``max_workers``.
    :param python: The interpreter to use on the workers. It must have the packages that the
        functions import. Defaults to the current interpreter on workers that can access it,
        otherwise ``python3``. Calls run only on workers where its version matches yours.
    :param cores: CPU cores per call. For this option, ``memory``, ``disk`` and ``gpus``, see
        :class:`muster.Task`. Without a queue, these options start a local federation that enforces
        them.
    :param env: Environment variables for the processes. Executors never share a process.
    :param retries: Number of times to retry a call whose process died. Losing a worker does not use
        up a retry.
    :param time_limit: Fail a call that runs longer than this, given in seconds or as a string such
        as ``"5 min"``.
    :param software: The workers' Python environment: a conda-pack or venv-pack archive, or an
        Apptainer image. See :class:`muster.Task`.
    :param in_place: With a queue, run calls in the current directory and with your environment
        variables, like local calls. Only workers that can access the directory run the calls. By
        default, a call on a queue runs in an empty directory, and the files that it writes are downloaded.
    :param resume: On a project, a script that is started again after it was killed or has failed
        receives the results of its earlier calls, and computes only the others.
    :param feature: See :class:`muster.Task`, which also describes ``resource``, ``allocation``,
        ``delay``, ``fast_abort``, ``speculate``, ``algorithm``, ``prefer``, ``exclude`` and
        ``env_all``. Without a queue, these options start a local federation. Use ``max_workers``
        instead of ``jobs``.
    """

    def __init__(
        self,
        queue: Queue | str | int | None = None,
        mp_context: Any = None,
        initializer: Callable[..., object] | None = None,
        initargs: tuple[Any, ...] = (),
        *,
        max_workers: int | None = None,
        max_tasks_per_child: int | None = None,
        workers: int | None = None,
        python: str | None = None,
        cores: float = 1,
        memory: Size | None = None,
        disk: Size | None = None,
        gpus: float = 0,
        env: Mapping[str, str] | None = None,
        priority: int = 0,
        retries: int = 0,
        time_limit: Seconds | None = None,
        category: str = "calls",
        software: _files.PathLike | None = None,
        feature: str | Sequence[str] = (),
        resource: Mapping[str, int] | str | Sequence[str] = (),
        allocation: str | None = None,
        delay: Seconds | None = None,
        fast_abort: float | None = None,
        speculate: float | None = None,
        algorithm: str | None = None,
        prefer: str | Sequence[str] = (),
        exclude: str | Sequence[str] = (),
        env_all: bool = False,
        in_place: bool = False,
        resume: bool = False,
    ) -> None:
        if isinstance(queue, SupportsIndex):
            max_workers, queue = operator.index(queue), None
        if resume and not (isinstance(queue, str) or queue is not None and (queue._is_connected or queue._keeps)):
            raise ValueError('resume=True needs a project, which keeps the results: write Executor("lab", resume=True)')
        max_workers = max_workers if max_workers is not None else workers
        if isinstance(max_workers, SupportsIndex):
            max_workers = operator.index(max_workers)
        if max_workers is not None and max_workers <= 0:
            raise ValueError("max_workers must be greater than 0")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        if max_tasks_per_child is not None and max_tasks_per_child <= 0:
            raise ValueError("max_tasks_per_child must be >= 1")
        if max_tasks_per_child is not None and mp_context is not None and mp_context.get_start_method() == "fork":
            raise ValueError("max_tasks_per_child is incompatible with the context 'fork': leave mp_context out")
        variables = {str(name): str(value) for name, value in (env or {}).items()}
        self._files: CallFiles | None = None
        self._of: Executor | None = None
        self._calls: Any
        scheduling: dict[str, Any] = {
            "feature": feature, "allocation": allocation, "delay": delay, "fast_abort": fast_abort, "speculate": speculate,
            "algorithm": algorithm, "prefer": prefer, "exclude": exclude, "resource": resource,
        }  # fmt: skip
        is_plain = (cores, memory, disk, gpus) == (1, None, None, 0) and not any(scheduling.values())
        if queue is None and python is None and software is None and is_plain:
            limit = None if time_limit is None else parse_time_limit(time_limit)
            retries = _amounts.whole(retries, "retries", 0, 65535)
            self._calls = ProcessPool(
                max_workers or os.cpu_count() or 1, mp_context, initializer, initargs, max_tasks_per_child, variables, limit, retries
            )
        else:
            if mp_context is not None or max_tasks_per_child is not None:
                raise ValueError(
                    "mp_context and max_tasks_per_child cannot be combined with queue, python, software, resources or scheduling options"
                )
            from ._queue_calls import QueueCalls

            self._calls = QueueCalls(
                queue,
                max_workers,
                initializer,
                initargs,
                python=python,
                software=software,
                cores=cores,
                memory=memory,
                disk=disk,
                gpus=gpus,
                env=variables,
                priority=priority,
                retries=retries,
                time_limit=time_limit,
                category=category,
                env_all=env_all,
                in_place=in_place,
                resume=resume,
                **scheduling,
            )
        # Submitted calls still complete if the executor is garbage-collected.
        self._end = weakref.finalize(self, self._calls.close, False)
        self._end.atexit = False
        _executors[self] = None

    # -- the executor interface

    # With `Any`, a dictionary of these futures accepts the standard futures that `as_completed` is declared to yield.
    def submit(self, fn: Callable[Arguments, Value], /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Future[Value] | Any:
        """Schedules ``fn(*args, **kwargs)`` on a worker and returns its future.

        Pickling errors are reported through the future.

        :raises TypeError: if ``fn`` is not callable.
        :raises RuntimeError: after :meth:`shutdown`.
        """
        return self._submit(fn, args, kwargs, False)

    def _submit(self, fn: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], is_many: bool) -> Future[Any]:
        self._check(fn)
        return self._begin(is_many, lambda call: self._calls.submit(call, fn, args, kwargs, self._files))

    def _check(self, fn: Callable[..., Any]) -> None:
        if self._calls.broken is not None:
            raise self._calls.broken._again()
        if self._calls.is_closing:
            raise RuntimeError("cannot schedule new futures after shutdown")
        if _is_over:
            raise RuntimeError("cannot schedule new futures after interpreter shutdown")
        if not callable(fn):
            raise TypeError(f"{fn!r} is not callable")

    def _begin(self, is_many: bool, submit: Callable[[Call], None]) -> Future[Any]:
        future: Future[Any] = Future(self._calls)
        future._call.is_many = is_many
        try:
            submit(future._call)
        except Exception as error:
            # As in the standard library, pickling errors are reported through the future.
            future.set_running_or_notify_cancel()
            future.set_exception(error)
        return future

    def put(self, value: Any) -> Handle:
        """Stores an object for use by many calls, and returns a handle. When you pass the handle as
        an argument, the function receives the object.

        >>> table = executor.put(numpy.load("table.npy"))
        >>> futures = [executor.submit(search, table, key) for key in keys]

        Muster stores a snapshot of the object. The snapshot is transferred once per site and loaded
        once per process, so calls must not modify it. Its arrays are read-only memory maps of the
        stored copy. A handle may be nested anywhere in the arguments.

        :raises TypeError: if the object cannot be pickled.
        :raises RuntimeError: after :meth:`shutdown`.
        """
        self._check(self.put)
        return value if isinstance(value, Handle) else self._calls.put(value)

    def with_files(
        self,
        *,
        input: Inputs | None = None,
        output: Outputs | None = None,
        env: Mapping[str, str] | None = None,
        inputs: Inputs | None = None,
        outputs: Outputs | None = None,
    ) -> Executor:
        """Returns a view of this executor for calls that have input and output files.

        Each call runs in a new directory that contains ``input``. Afterwards, ``output`` is
        downloaded from that directory. This also applies to calls on this host.

        >>> executor.with_files(input=["common.prm"], output=["result.csv"]).submit(simulate, 3)

        :param input: See :class:`muster.Task`, which also describes ``output`` and the aliases
            ``inputs`` and ``outputs``.
        :param env: Environment variables for these calls only.
        """
        same = Executor.__new__(Executor)
        same.__dict__.update(self.__dict__)
        # The view keeps the original executor alive.
        same._of = self
        variables = {str(name): str(value) for name, value in (env or {}).items()}
        same._files = CallFiles(
            _files.present(input) + _files.present(inputs), {**_files.outputs(output), **_files.outputs(outputs)}, variables
        )
        return same

    def map(
        self,
        fn: Callable[..., Value],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[Value]:
        """Like the built-in ``map``, but runs on workers, with ``chunksize`` items per call.

        :param buffersize: Maximum number of calls submitted ahead of the results that you have
            read. By default, all calls are submitted at once.
        :raises TimeoutError: from the iterator, if a result is not available ``timeout`` seconds
        after ``map`` was called.
        """
        if chunksize < 1:
            raise ValueError("chunksize must be >= 1.")
        if buffersize is not None and not isinstance(buffersize, SupportsIndex):
            raise TypeError("buffersize must be an integer or None")
        if buffersize is not None and buffersize < 1:
            raise ValueError("buffersize must be None or > 0")
        until = None if timeout is None else time.monotonic() + timeout
        items: Iterator[tuple[Any, ...]] = zip(*iterables)
        if chunksize > 1:
            chunks = ((chunk,) for chunk in _chunks(items, chunksize))
            return itertools.chain.from_iterable(self._values(self._submit_all(fn, chunks, True), until, buffersize))
        return self._values(self._submit_all(fn, items, False), until, buffersize)

    def _submit_all(self, fn: Callable[..., Any], items: Iterator[tuple[Any, ...]], is_many: bool) -> Iterator[Future[Any]]:
        """Submits calls lazily and yields their futures. Pickles the function once, if possible."""
        prepared: Any = None
        for count, item in enumerate(items):
            self._check(fn)
            if count == 0 and self._files is None:
                # Each call reports the error.
                with contextlib.suppress(Exception):
                    prepared = self._calls.prepare(fn)
            if prepared is None:
                yield self._submit(fn, item, {}, is_many)
            else:
                yield self._begin(is_many, functools.partial(self._calls.submit_prepared, prepared=prepared, args=item))

    def _values(self, futures: Iterator[Future[Any]], until: float | None, most: int | None) -> Iterator[Any]:
        """Yields the results in order. Closing the iterator cancels the remaining calls."""
        ahead = deque(itertools.islice(futures, most))

        def values() -> Iterator[Any]:
            try:
                while ahead:
                    left = None if until is None else until - time.monotonic()
                    value = [_value(ahead, left)]
                    ahead.extend(itertools.islice(futures, 1))
                    yield value.pop()
            finally:
                self._calls.cancel([future._call for future in reversed(ahead) if future._cancel_alone()])

        return values()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Stops accepting calls, and waits for pending calls unless ``wait`` is false.

        :param cancel_futures: Cancel the calls that have not started.
        """
        self._calls.is_closing = True
        self._end.detach()
        if cancel_futures:
            self._calls.cancel_waiting()
        self._calls.close(wait)

    def kill_workers(self) -> None:
        """Shuts down immediately, killing running calls and cancelling waiting calls."""
        self._calls.is_closing = True
        self._end.detach()
        self._calls.cancel_waiting()
        self._calls.close(True, kill=True)

    def terminate_workers(self) -> None:
        """An alias of :meth:`kill_workers`, for compatibility with ``ProcessPoolExecutor``."""
        self.kill_workers()

    def __exit__(self, kind: Any, error: Any, trace: Any) -> None:
        # After Ctrl-C, the other calls are not awaited.
        if kind is not None and issubclass(kind, KeyboardInterrupt):
            return self.kill_workers()
        if kind is not None and not self._calls.can_run():
            return self.kill_workers()
        self.shutdown()

    @property
    def _max_workers(self) -> int:
        """Dask reads this to decide how many calls it keeps open."""
        return self._calls.slots()  # type: ignore[no-any-return]

    @property
    def _broken(self) -> Any:
        return self._calls.broken or False

    def __repr__(self) -> str:
        return f"<Executor {self._calls}{', shut down' if self._calls.is_closing else ''}>"


def _value(futures: deque[Future[Any]], timeout: float | None) -> Any:
    future = futures.popleft()
    try:
        return future.result(timeout)
    finally:
        # The result is no longer needed. Cancelling a finished future has no effect.
        future.cancel()


def _chunks(items: Iterable[tuple[Any, ...]], size: int) -> Iterator[list[tuple[Any, ...]]]:
    iterator = iter(items)
    while chunk := list(itertools.islice(iterator, size)):
        yield chunk


def newest_executor() -> Executor | None:
    """Returns the newest executor that still accepts calls."""
    return next((executor for executor in reversed(list(_executors)) if not executor._calls.is_closing), None)


_is_over = False


def _finish() -> None:
    """Waits for submitted calls when the script exits, like the standard library's executors."""
    global _is_over
    _is_over = True
    # After Ctrl-C, exit without waiting.
    is_interrupted = getattr(sys, "last_type", None) is KeyboardInterrupt
    for executor in list(_executors):
        try:
            if is_interrupted or not executor._calls.can_run():
                executor.kill_workers()
            else:
                executor.shutdown()
        except KeyboardInterrupt:
            is_interrupted = True
            executor.kill_workers()


# As in the standard library, this hook runs first, so that all calls finish before ``atexit``
# handlers run.
getattr(threading, "_register_atexit", atexit.register)(_finish)
