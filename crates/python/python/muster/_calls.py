"""Calls of Python functions, and their futures."""

from __future__ import annotations

import concurrent.futures
import linecache
import re
from concurrent.futures.process import BrokenProcessPool
from typing import Any, Protocol, TypeVar

from . import _runner
from ._core import MusterError

Value = TypeVar("Value")


class WorkerCrashed(BrokenProcessPool):
    """The process running a function exited before the function returned, or the call was lost."""

    def _again(self) -> WorkerCrashed:
        """Copies an error for another call, because a shared exception would accumulate tracebacks."""
        error = WorkerCrashed(*self.args)
        error.__cause__ = self.__cause__
        return error


def initializer_failed(cause: BaseException) -> WorkerCrashed:
    """Returns the error that makes an executor unusable, because the initializer would fail in every process."""
    error = WorkerCrashed("an initializer failed, so the executor cannot run calls")
    error.__cause__ = cause
    return error


class QueueFailed(MusterError, concurrent.futures.BrokenExecutor):
    """The connection to the master has ended. A project may still run the call."""


class WrongPython(concurrent.futures.BrokenExecutor):
    """No worker has this version of Python, so pickled functions cannot be run reliably."""


class RemoteError(Exception):
    """The traceback from the worker, attached as ``__cause__`` to the exception raised locally."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text

    def __str__(self) -> str:
        return f'\n"""\n{self.text}"""'


class Backend(Protocol):
    """The interface through which futures control the process pool or queue that runs them."""

    def kill(self, call: Call) -> bool:
        """Kills a running call. Returns whether the call was killed."""

    def cancel(self, calls: list[Call]) -> None:
        """Receives the calls that were cancelled before they ran."""

    def mark_read(self, call: Call) -> None:
        """Notes that the script has the result of a call with a key."""

    def is_running(self, call: Call) -> bool:
        """Whether a call runs although its future is not marked as running."""


class Future(concurrent.futures.Future[Value]):
    """A call submitted to an :class:`Executor`: a ``concurrent.futures`` future that can also be
    killed.
    """

    def __init__(self, backend: Backend) -> None:
        super().__init__()
        self._backend = backend
        self._call = Call(self)
        self._is_killed = False

    def kill(self) -> bool:
        """Cancels the call even if it is running. Returns ``False`` if it had already ended."""
        if self.cancelled() or self.cancel():
            return True
        if self.done() or not self._backend.kill(self._call):
            return False
        self._end_killed()
        return True

    def running(self) -> bool:
        """Whether the call is currently running."""
        return super().running() or not self.done() and self._backend.is_running(self._call)

    def cancel(self) -> bool:
        """Cancels the call unless it has started. Returns whether the call is cancelled."""
        if self.cancelled():
            return True
        if self.done() or self.running() or not self._cancel_alone():
            return False
        self._backend.cancel([self._call])
        return True

    def _cancel_alone(self) -> bool:
        """Cancels the call without notifying the backend, so that notifications can be batched."""
        if not super().cancel():
            return False
        # Without this, `wait` and `as_completed` would never return the future.
        self.set_running_or_notify_cancel()
        return True

    def set_running_or_notify_cancel(self) -> bool:
        """Marks the call as running, unless it was cancelled. Returns whether it may run."""
        with self._condition:
            return self._state != "CANCELLED_AND_NOTIFIED" and super().set_running_or_notify_cancel()

    def cancelled(self) -> bool:
        """Whether the call was cancelled or killed."""
        return self._is_killed or super().cancelled()

    def result(self, timeout: float | None = None) -> Value:
        """Returns the value that the call returned, or raises its exception."""
        value = super().result(timeout)
        if self._call.tasks:
            self._backend.mark_read(self._call)
        return value

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Returns the exception that the call raised, or ``None``.

        :raises CancelledError: if it was cancelled or killed.
        """
        error = super().exception(timeout)
        if self._is_killed and error is not None:
            raise error
        return error

    # The backend calls these methods. The call may already have been killed.

    def _succeed(self, value: Any) -> None:
        if not self.done():
            self._end(lambda: self.set_result(value))

    def _fail(self, error: BaseException) -> None:
        if not self.done():
            self._end(lambda: self.set_exception(error))

    def _end_killed(self) -> None:
        self._is_killed = True
        self._fail(concurrent.futures.CancelledError())

    def _end(self, end: Any) -> None:
        self._call.handles, self._call.task = [], ([], [])
        try:
            end()
        except concurrent.futures.InvalidStateError:
            # It was killed just now.
            pass


class Call:
    """A backend's record of a call."""

    __slots__ = (
        "future", "function", "args", "is_many", "defined", "retries", "is_begun", "is_killed", "until", "problem", "number", "task", "outputs",
        "handles", "names", "key", "tasks",
    )  # fmt: skip

    def __init__(self, future: Future[Any]) -> None:
        self.future = future
        #: Pickles of the function and of its arguments.
        self.function = b""
        self.args = b""
        #: Whether the call is a batch, whose only argument is a list of argument tuples.
        self.is_many = False
        #: The number of definitions that the process needs.
        self.defined = 0
        #: The number of retries that are left.
        self.retries = 0
        #: Whether the future has been marked as running.
        self.is_begun = False
        self.is_killed = False
        #: The deadline of the time limit, on the monotonic clock.
        self.until = float("inf")
        #: Why the call ended, as a phrase that follows "the call".
        self.problem: str | None = None
        #: The number of its task, if it has one, and the task's arguments, files and outputs.
        self.number: int | None = None
        self.task: tuple[list[str], list[Any]] = [], []
        self.outputs: list[Any] = []
        #: The key of its task, if a restarted script can find it.
        self.key: str | None = None
        #: The tasks whose keys expire once the result has been read.
        self.tasks: list[int] = []
        #: The handles in the arguments, which are kept until the call is done, and the defined
        #: names that the call needs.
        self.handles: list[Any] = []
        self.names: list[tuple[str, str]] = []


_FRAME = re.compile(r'^( *)File "(.+)", line (\d+)')


def error_of(made: tuple[bytes | None, Any, Any, Any, str]) -> BaseException:
    """Rebuilds an exception from the result of :func:`muster._runner.raised`, with the worker's traceback as its cause."""
    pickled, kind, args, state, text = made
    error: BaseException
    try:
        if pickled is not None:
            error = _runner.loads(pickled)
        else:
            # The constructor's parameters differ from the exception's `args`.
            error = kind.__new__(kind, *args)
            error.args = args
            error.__dict__.update(state)
        if not isinstance(error, BaseException):
            raise TypeError(f"cannot reconstruct the exception: {error!r}")
    except BaseException:
        error = RuntimeError(text.rstrip().rpartition("\n")[2])
    error.__cause__ = RemoteError(_with_lines(text))
    return error


def _with_lines(text: str) -> str:
    """Adds source lines to a traceback, because the worker may not have the script's files."""
    lines = text.splitlines()
    told = []
    for line, following in zip(lines, [*lines[1:], ""]):
        told.append(line)
        frame = _FRAME.match(line)
        if frame is not None and not following.startswith(frame[1] + "  "):
            source = linecache.getline(frame[2], int(frame[3])).strip()
            told += [f"{frame[1]}  {source}"] if source else []
    return "\n".join(told) + "\n"
