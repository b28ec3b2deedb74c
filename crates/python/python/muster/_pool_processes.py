"""The child processes of :class:`muster._pool.ProcessPool`: a fork server, and the processes that
run functions.

The fork server is forked from the script at the first call, and only forks further processes. Each
process therefore has the modules, settings and open files that the script had then, and is
unaffected by threads started later. The fork server kills its children when the script exits for
any reason.
"""

from __future__ import annotations

import array
import contextlib
import io
import logging
import multiprocessing
import multiprocessing.connection
import operator
import os
import pickle
import select
import signal
import socket
import struct
import sys
import threading
from typing import Any, Callable, NamedTuple

from . import _runner
from ._handles import Handle

#: A request to the fork server: an operation and a process number. ``FORK`` also passes the child's
#: end of its connection.
REQUEST = struct.Struct("<cI")
FORK, KILL, END = b"f", b"k", b"e"
#: From the fork server: the number of a process that has ended, and its exit code, negative for a signal.
EXIT = struct.Struct("<Ii")

#: The first byte of what a process sends.
VALUE, RAISED, UNREADABLE, OUTPUT, ERROR_OUTPUT, BROKEN = b"v", b"r", b"u", b"1", b"2", b"b"

#: Held while something is sent: threads of a function may write as well.
_sending = threading.Lock()

#: The names that could not be set, with the reasons.
_failed: dict[tuple[str, str], BaseException] = {}

_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGCHLD)


class ProcessSettings(NamedTuple):
    """The settings of a pool's new processes."""

    initializer: Callable[..., object] | None
    initargs: tuple[Any, ...]
    env: dict[str, str]
    #: Whether to forward ``sys.stdout`` to the script, because the script's ``sys.stdout`` is not a
    #: file.
    sends_output: bool
    sends_errors: bool


# -- the fork server


def serve_forks(control: socket.socket, theirs: socket.socket, settings: ProcessSettings) -> None:
    """Forks and kills processes on request until the script exits."""
    theirs.close()
    handlers = {number: signal.getsignal(number) for number in _SIGNALS}
    # Leave the process group, because the script handles terminal signals.
    os.setpgid(0, 0)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    woken, wake = socket.socketpair()
    wake.setblocking(False)
    signal.set_wakeup_fd(wake.fileno(), warn_on_full_buffer=False)
    context = multiprocessing.get_context("fork")
    processes: dict[int, Any] = {}
    with contextlib.suppress(OSError):
        while True:
            ready = select.select([control, woken], [], [])[0]
            if woken in ready:
                woken.recv(4096)
                for number, process in list(processes.items()):
                    if process.exitcode is not None:
                        del processes[number]
                        if process.exitcode != 0:
                            kill_group(process.pid)
                        control.sendall(EXIT.pack(number, process.exitcode))
            if control not in ready:
                continue
            request, connection = _receive(control)
            if request is None:
                break
            action, number = REQUEST.unpack(request)
            if action == FORK:
                started: Any = context.Process(
                    target=_begin, args=(connection, settings, handlers, (control, woken, wake)), name=f"ForkProcess-{number}"
                )
                processes[number] = started
                started.start()
                os.close(connection)
                with contextlib.suppress(OSError):
                    os.setpgid(started.pid, started.pid)
            elif action == KILL and number in processes:
                kill_group(processes[number].pid)
            elif action == END:
                break
    for process in processes.values():
        kill_group(process.pid)
    os._exit(0)


def kill_group(pid: int) -> None:
    """Kills a process and its process group."""
    with contextlib.suppress(OSError):
        os.killpg(pid, signal.SIGKILL)


def _receive(control: socket.socket) -> tuple[bytes | None, int]:
    data, ancillary, _, _ = control.recvmsg(REQUEST.size, socket.CMSG_SPACE(array.array("i").itemsize))
    fds = array.array("i")
    for _, _, sent in ancillary:
        fds.frombytes(sent)
    return data or None, fds[0] if fds else -1


def _begin(connection: int, settings: ProcessSettings, handlers: dict[int, Any], inherited: tuple[socket.socket, ...]) -> None:
    """Starts a new fork, restoring the script's signal handlers and closing the fork server's
    sockets.
    """
    signal.set_wakeup_fd(-1)
    for number, handler in handlers.items():
        signal.signal(number, handler if handler is not None else signal.SIG_DFL)
    for unused in inherited:
        unused.close()
    with contextlib.suppress(OSError):
        os.setpgid(0, 0)
    serve_calls(multiprocessing.connection.Connection(connection), settings)


# -- processes that run functions


def serve_calls(link: Any, settings: ProcessSettings) -> None:
    """Runs calls one at a time until the script has no more."""
    own = os.getpid()
    os.environ.update(settings.env)
    _direct_output(link, settings)
    if "numpy.random" in sys.modules:
        # Unlike ``random``, NumPy does not reseed after a fork.
        sys.modules["numpy.random"].seed()
    if settings.initializer is not None:
        try:
            settings.initializer(*_with_objects(settings.initargs))
        except BaseException as error:
            logging.getLogger("concurrent.futures").critical("Exception in initializer:", exc_info=True)
            link.send_bytes(BROKEN + _runner.raised(error))
            return
    while True:
        try:
            request = link.recv_bytes()
        except (EOFError, OSError):
            return
        if not request:
            return
        answer = _answer(request)
        del request
        if os.getpid() != own:
            # A forked child of the function has returned here.
            os._exit(0)
        _flush()
        try:
            with _sending:
                link.send_bytes(answer)
        except OSError:
            return
        del answer


def _with_objects(value: Any, above: tuple[int, ...] = ()) -> Any:
    """Replaces the handles in lists, tuples and dictionaries. A fork inherits the arguments of its initializer without a pickle."""
    kind = type(value)
    if kind is Handle:
        return _runner.stored(value._name, value._path, None)
    if kind not in (list, tuple, dict) or id(value) in above:
        return value
    before = list(value.values() if kind is dict else value)
    after = [_with_objects(part, (*above, id(value))) for part in before]
    if all(map(operator.is_, before, after)):
        return value
    return dict(zip(value, after)) if kind is dict else kind(after)


def _answer(request: bytes) -> bytes:
    try:
        definitions, names, is_many, function, args = pickle.loads(request)
        _define(definitions, names)
        called = pickle.loads(function)
        positional, named = pickle.loads(args)
    except BaseException as error:
        return UNREADABLE + _runner.raised(error)
    try:
        return VALUE + _runner.returned(_runner.call(called, is_many, positional, named))
    except BaseException as error:
        return RAISED + _runner.raised(error)


def _define(definitions: list[tuple[bool, str, str, bytes]], needed: list[tuple[str, str]]) -> None:
    """Sets the script's globals. If a name cannot be set, only the calls that need it fail."""
    for is_sent_by_value, module, name, pickled in definitions:
        _failed.pop((module, name), None)
        try:
            _runner.define(is_sent_by_value, module, name, pickled)
        except BaseException as error:
            _failed[module, name] = error
    for key in (("", ""), *needed) if _failed else ():
        if key in _failed:
            raise _failed[key].with_traceback(None)


def _flush() -> None:
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(Exception):
            stream.flush()


def _direct_output(link: Any, settings: ProcessSettings) -> None:
    """Makes the standard streams write whole lines at once."""
    streams = {}
    for name, sends, kind in (("stdout", settings.sends_output, OUTPUT), ("stderr", settings.sends_errors, ERROR_OUTPUT)):
        stream = getattr(sys, name)
        if sends:
            streams[id(stream)] = _SentLines(link, kind)
            setattr(sys, name, streams[id(stream)])
        elif isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(line_buffering=True, write_through=False)
    if streams:
        for reference in list(logging._handlerList):  # type: ignore[attr-defined]
            handler = reference()
            if isinstance(handler, logging.StreamHandler) and id(handler.stream) in streams:
                with contextlib.suppress(AttributeError):
                    # A handler that looks the stream up each time needs no change.
                    handler.stream = streams[id(handler.stream)]


class _SentLines(io.TextIOBase):
    """A text stream that forwards its lines to the script's corresponding stream."""

    encoding = "utf-8"

    def __init__(self, link: Any, kind: bytes) -> None:
        self._link = link
        self._kind = kind
        self._line = ""

    def writable(self) -> bool:
        return True

    def write(self, text: str) -> int:
        self._line += text
        if "\n" in text or "\r" in text:
            self.flush()
        return len(text)

    def flush(self) -> None:
        line, self._line = self._line, ""
        if line:
            with _sending:
                self._link.send_bytes(self._kind + line.encode(errors="surrogatepass"))
