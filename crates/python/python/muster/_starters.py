"""Starts and kills pool processes, using a fork server or a ``multiprocessing`` context."""

from __future__ import annotations

import contextlib
import io
import multiprocessing
import multiprocessing.connection
import os
import selectors
import socket
import sys
import warnings
from typing import Any, Callable, Protocol

from . import _pool_processes as processes
from ._pool_processes import ProcessSettings

#: A callback for ended processes: the process number, and the exit code, negative for a signal.
Ended = Callable[[int, int], None]


class Starter(Protocol):
    """Starts the processes of a pool."""

    def start(self, number: int) -> Any:
        """Starts a process; returns this end of its connection."""

    def kill(self, number: int) -> None:
        """Kills a process and its children."""

    def close(self) -> None:
        """Stops all remaining processes."""


class ForkServer:
    """Starts processes as forks of this one as it is now."""

    def __init__(self, settings: ProcessSettings, selector: selectors.BaseSelector, ended: Ended) -> None:
        self._control, theirs = socket.socketpair()
        self._process = multiprocessing.get_context("fork").Process(
            target=processes.serve_forks, args=(theirs, self._control, settings), name="muster-fork-server"
        )
        with warnings.catch_warnings():
            # Python warns about forking with threads, but this child uses no lock that they might
            # hold.
            warnings.simplefilter("ignore", DeprecationWarning)
            self._process.start()
        theirs.close()
        self._ended = ended
        selector.register(self._control, selectors.EVENT_READ, self._read)

    def start(self, number: int) -> Any:
        ours, theirs = multiprocessing.Pipe(duplex=True)
        with theirs:
            socket.send_fds(self._control, [processes.REQUEST.pack(processes.FORK, number)], [theirs.fileno()])
        return ours

    def kill(self, number: int) -> None:
        with contextlib.suppress(OSError):
            self._control.sendall(processes.REQUEST.pack(processes.KILL, number))

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._control.sendall(processes.REQUEST.pack(processes.END, 0))
        self._process.join()
        self._control.close()

    def _read(self) -> None:
        self._ended(*processes.EXIT.unpack(self._control.recv(processes.EXIT.size, socket.MSG_WAITALL)))


class ContextStarter:
    """Starts processes by a context of ``multiprocessing``."""

    def __init__(self, context: Any, settings: ProcessSettings, selector: selectors.BaseSelector, ended: Ended) -> None:
        self._context = context
        self._settings = settings
        self._selector = selector
        self._ended = ended
        self._processes: dict[int, Any] = {}

    def start(self, number: int) -> Any:
        ours, theirs = self._context.Pipe(duplex=True)
        with theirs:
            process = self._context.Process(target=processes.serve_calls, args=(theirs, self._settings))
            process.start()
        self._processes[number] = process
        self._selector.register(process.sentinel, selectors.EVENT_READ, lambda: self._end(number))
        return ours

    def kill(self, number: int) -> None:
        if number in self._processes:
            self._processes[number].kill()

    def close(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.join()

    def _end(self, number: int) -> None:
        process = self._processes.pop(number)
        self._selector.unregister(process.sentinel)
        process.join()
        self._ended(number, process.exitcode)


def is_plain(stream: Any) -> bool:
    """Whether a stream writes to the standard output or error of this process, which its children share."""
    try:
        return type(stream) is io.TextIOWrapper and stream.fileno() in (1, 2)
    except (OSError, ValueError):
        return False


def settings(initializer: Any, initargs: tuple[Any, ...], env: dict[str, str]) -> ProcessSettings:
    """The settings of processes that are started now."""
    sends = [stream is not None and not is_plain(stream) for stream in (sys.stdout, sys.stderr)]
    return ProcessSettings(initializer, initargs, env, *sends)


def call_context() -> tuple[str | None, list[str], dict[bytes, bytes]]:
    """Returns the directory, the search path of modules, and the environment."""
    try:
        directory = os.getcwd()
    except OSError:
        directory = None
    # Copying the raw environment is much faster than copying `os.environ`.
    return directory, list(sys.path), dict(os.environ._data)  # type: ignore[attr-defined]


def changes(before: tuple[Any, ...], after: tuple[Any, ...]) -> tuple[Any, ...]:
    """Returns the changes of directory and environment for :func:`muster._runner.surround`."""
    variables = {
        os.fsdecode(name): None if name not in after[2] else os.fsdecode(after[2][name])
        for name in before[2].keys() | after[2].keys()
        if before[2].get(name) != after[2].get(name)
    }
    directory = after[0] if after[0] != before[0] else None
    return directory, after[1] if after[1] != before[1] else None, variables
