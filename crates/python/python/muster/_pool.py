"""The local process pool that runs an executor's calls when there is no queue."""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import pickle
import selectors
import socket
import sys
import threading
import time
from collections import deque
from typing import Any, Callable

from . import _pool_processes as processes
from . import _runner, _starters
from ._calls import Call, WorkerCrashed, error_of, initializer_failed
from ._files import CallFiles, landings
from ._handles import Handle
from ._pickler import Dumper, Pickled
from ._program import Definition, Definitions, Needs
from ._sandboxed import run_with_files

#: A pickled function, and what it needs.
_Prepared = tuple[Pickled, Needs]


class _Process:
    """The pool's record of one child process."""

    __slots__ = ("number", "link", "call", "calls", "defined", "is_killed", "failure")

    def __init__(self, number: int, link: Any) -> None:
        self.number = number
        self.link = link
        #: The call that it runs.
        self.call: Call | None = None
        #: The number of calls that the process has run.
        self.calls = 0
        #: How many definitions it knows.
        self.defined = 0
        self.is_killed = False
        #: The exception of its initializer.
        self.failure: bytes | None = None


class ProcessPool:
    """Runs calls in forks of this process, as it was at the first call. Each fork runs one call at
    a time.

    A background thread dispatches calls and receives results until the pool is closed.

    :param limit: Maximum number of processes. They are started on demand.
    :param context: A context from ``multiprocessing.get_context``, to use another start method.
    :param calls_max: Number of calls after which a process is replaced.
    """

    def __init__(
        self,
        limit: int,
        context: Any,
        initializer: Callable[..., object] | None,
        initargs: tuple[Any, ...],
        calls_max: int | None,
        env: dict[str, str],
        time_limit: float | None,
        retries: int,
    ) -> None:
        self.limit = limit
        self._context = context
        self._begin = initializer, initargs, env
        self._calls_max = calls_max
        self._time_limit = time_limit
        self._retries = retries
        self._lock = threading.RLock()
        #: Held while calls are pickled.
        self._packing = threading.RLock()
        self._waiting: deque[Call] = deque()
        self._processes: dict[int, _Process] = {}
        self._idle: list[_Process] = []
        #: Calls that run, or for which a process is being started.
        self._begun = 0
        self._numbers = itertools.count(1)
        self._selector = selectors.DefaultSelector()
        self._woken, self._wake = socket.socketpair()
        self._wake.setblocking(False)
        self._is_asleep = False
        self.is_closing = False
        #: Whether to kill calls that are still being dispatched.
        self._is_killing = False
        #: The error that made the pool unusable, if any.
        self.broken: WorkerCrashed | None = None
        self._dumper = Dumper(is_fork=True)
        self._definitions: Definitions | None = None
        self._call_context: tuple[Any, ...] = ()
        self._starter: Any = None
        self._thread: threading.Thread | None = None

    # -- for any thread

    def submit(self, call: Call, function: Callable[..., Any], args: Any, kwargs: Any, files: CallFiles | None) -> None:
        """Queues a call, capturing the script's current state.

        :raises Unsendable: if something cannot be pickled.
        """
        if files is not None:
            function = functools.partial(run_with_files, _placed(files), call.is_many, function)
            call.is_many = False
        with self._packing:
            self._pack(call, self._prepare(function, self._is_idle()), args, kwargs)

    def put(self, value: Any) -> Handle:
        """Stores an object for many calls."""
        # The processes are forked at the first call, not now.
        return Handle(value, self._dumper)

    def slots(self) -> int:
        """The number of calls that can run at once."""
        return self.limit

    def prepare(self, function: Callable[..., Any]) -> _Prepared:
        """Pickles a function, and defines what it refers to, for any number of calls."""
        return self._prepare(function, True)

    def _is_idle(self) -> bool:
        return not self._waiting and not self._begun

    def _prepare(self, function: Callable[..., Any], is_thorough: bool) -> _Prepared:
        with self._packing:
            definitions = self._start()
            if not self._waiting:
                definitions.drop_superseded()
            pickled = self._dumper.dump(function)
            # First, because definitions may import from a new directory.
            now = _starters.call_context()
            if now != self._call_context:
                changed = pickle.dumps(_starters.changes(self._call_context, now))
                definitions.entries.append(Definition(False, "", "", changed))
                self._call_context = now
            return pickled, definitions.resolve(pickled.references, is_thorough)

    def submit_prepared(self, call: Call, prepared: _Prepared, args: Any) -> None:
        """Runs a call of a function that was prepared."""
        with self._packing:
            self._pack(call, prepared, args, {})

    def _pack(self, call: Call, prepared: _Prepared, args: Any, kwargs: Any) -> None:
        definitions = self._start()
        (call.function, of_function), function_needs = prepared
        call.args, of_args = self._dumper.dump_arguments(args, kwargs)
        needs = definitions.resolve(of_args, self._is_idle())
        call.handles = [*of_function.handles, *of_args.handles]
        call.names = [(known.module, known.name) for known in function_needs.definitions + needs.definitions]
        call.defined = len(definitions.entries)
        call.retries = self._retries
        with self._lock:
            call.is_begun = self._begun < self.limit
            self._begun += call.is_begun
        if call.is_begun:
            # There is a process for it, or will be in a moment.
            call.future.set_running_or_notify_cancel()
        self._waiting.append(call)
        self._ring()

    def kill(self, call: Call) -> bool:
        """Kills a running call and its process."""
        with self._lock:
            call.is_killed = True
            process = next((process for process in self._processes.values() if process.call is call), None)
            if process is not None:
                self._kill(process)
            return True

    def cancel(self, calls: list[Call]) -> None:
        """Does nothing: calls that were cancelled are not handed out."""

    def mark_read(self, call: Call) -> None:
        """Does nothing: these calls have no keys."""

    def is_running(self, call: Call) -> bool:
        """False: futures are told when their calls begin."""
        return False

    def cancel_waiting(self) -> None:
        """Cancels the calls that have not started."""
        for call in list(self._waiting):
            call.future.cancel()

    def is_here(self) -> bool:
        """Whether calls run on this host."""
        return True

    def can_run(self) -> bool:
        """Whether calls will end by themselves."""
        return True

    def __repr__(self) -> str:
        return f"with {self.limit} processes"

    def close(self, wait: bool, kill: bool = False) -> None:
        """Closes the pool after its calls finish, or kills the running calls."""
        self.is_closing = True
        if self._thread is None:
            return self._free()
        if kill:
            for call in list(self._waiting):
                if not call.future.cancel():
                    call.future._end_killed()
            with self._lock:
                self._is_killing = True
                for process in self._processes.values():
                    if process.call is not None:
                        process.call.future._end_killed()
                        self._kill(process)
        self._ring()
        if wait and self._thread is not threading.current_thread():
            self._thread.join()

    def _ring(self) -> None:
        if self._is_asleep:
            self._is_asleep = False
            with contextlib.suppress(OSError):
                self._wake.send(b"!")

    def _kill(self, process: _Process) -> None:
        process.is_killed = True
        self._starter.kill(process.number)

    def _start(self) -> Definitions:
        """Starts the fork server and the thread at the first call. Returns the processes'
        definitions.
        """
        with self._packing:
            if self._definitions is not None:
                return self._definitions
            definitions = Definitions(self._dumper)
            self._call_context = _starters.call_context()
            settings = _starters.settings(*self._begin)
            if self._context is None or self._context.get_start_method() == "fork":
                self._starter = _starters.ForkServer(settings, self._selector, self._ended)
            else:
                self._starter = _starters.ContextStarter(self._context, settings, self._selector, self._ended)
            self._selector.register(self._woken, selectors.EVENT_READ, lambda: self._woken.recv(4096))
            self._thread = threading.Thread(target=self._run, name="muster-executor", daemon=True)
            self._thread.start()
            self._definitions = definitions
            return definitions

    # -- the thread

    def _run(self) -> None:
        try:
            self._serve()
        except BaseException as error:
            # No call can complete without this thread.
            self.broken = WorkerCrashed(f"the executor has failed: {type(error).__name__}: {error}")
            self._fail_all(self.broken)
            raise
        finally:
            self._starter.close()
            self._free()

    def _serve(self) -> None:
        while True:
            # First, so that work that arrives after the check wakes this thread.
            self._is_asleep = True
            self._hand_out()
            if self._is_over():
                break
            for key, _ in self._selector.select(self._seconds_left()):
                key.data()
            self._is_asleep = False

    def _is_over(self) -> bool:
        """Whether all work is done. If so, tells the processes to exit."""
        if not self.is_closing or self._waiting or any(process.call for process in self._processes.values()):
            return False
        while self._idle:
            self._end(self._idle.pop())
        return not self._processes

    def _free(self) -> None:
        for thing in (self._selector, self._woken, self._wake):
            thing.close()

    def _seconds_left(self) -> float | None:
        """Returns the seconds until the next call reaches its time limit."""
        if self._time_limit is None:
            return None
        now = time.monotonic()
        left = [process.call.until - now for process in self._processes.values() if process.call is not None]
        with self._lock:
            for process in list(self._processes.values()):
                if process.call is not None and process.call.until <= now and not process.is_killed:
                    process.call.problem = "ran longer than its time limit"
                    self._kill(process)
        return max(0.0, min(left)) if left else None

    def _hand_out(self) -> None:
        """Dispatches waiting calls while processes are available."""
        while self._waiting and (self._idle or len(self._processes) < self.limit):
            call = self._next_call()
            if call is not None:
                self._send(self._idle.pop() if self._idle else self._new_process(), call)

    def _next_call(self) -> Call | None:
        while self._waiting:
            call = self._waiting.popleft()
            if call.is_begun:
                if not call.future.done():
                    return call
                self._finished(call)
            elif call.future.set_running_or_notify_cancel():
                with self._lock:
                    call.is_begun = True
                    self._begun += 1
                return call
        return None

    def _finished(self, call: Call) -> None:
        with self._lock:
            self._begun -= call.is_begun
            call.is_begun = False

    def _new_process(self) -> _Process:
        number = next(self._numbers)
        process = _Process(number, self._starter.start(number))
        with self._lock:
            self._processes[number] = process
        self._selector.register(process.link, selectors.EVENT_READ, lambda: self._read(process))
        return process

    def _send(self, process: _Process, call: Call) -> None:
        assert self._definitions is not None
        definitions = self._definitions.entries[process.defined : call.defined]
        process.defined = max(process.defined, call.defined)
        if self._time_limit is not None:
            call.until = time.monotonic() + self._time_limit
        with self._lock:
            if self._is_killing:
                call.future._end_killed()
            if call.is_killed or self._is_killing:
                self._idle.append(process)
                return self._finished(call)
            process.call = call
        told = [(entry.is_sent_by_value, entry.module, entry.name, entry.pickled) for entry in definitions if entry is not None]
        request = pickle.dumps((told, call.names, call.is_many, call.function, call.args), 5)
        if not self._retries:
            call.function = call.args = b""
        with contextlib.suppress(OSError):
            # A dead process is handled when its exit is reported.
            process.link.send_bytes(request)

    def _read(self, process: _Process) -> None:
        if process.number not in self._processes:
            # The process exited in the same loop iteration.
            return
        try:
            answer = process.link.recv_bytes()
        except (EOFError, OSError):
            self._selector.unregister(process.link)
            if process.call is not None:
                # The process can no longer reply, so make sure that it exits.
                self._starter.kill(process.number)
            return
        kind, answer = answer[:1], answer[1:]
        if kind in (processes.OUTPUT, processes.ERROR_OUTPUT):
            return _write(kind, answer)
        if kind == processes.BROKEN:
            # The process may send more before it exits, for example a log line.
            process.failure = answer
            return
        with self._lock:
            call, process.call = process.call, None
            if process.is_killed:
                return
        if call is None:
            # The pool was broken meanwhile.
            return self._end(process)
        self._finished(call)
        process.calls += 1
        if self._calls_max is not None and process.calls >= self._calls_max:
            self._end(process)
        else:
            self._idle.append(process)
            # Dispatch the next call first, so that it runs while this result is processed.
            self._hand_out()
        _settle(call, kind, answer)

    def _end(self, process: _Process) -> None:
        """Tells an idle process to exit."""
        with contextlib.suppress(OSError):
            process.link.send_bytes(b"")

    def _ended(self, number: int, code: int) -> None:
        process = self._processes[number]
        with contextlib.suppress(OSError, EOFError, KeyError):
            while process.link.poll() and process.link in self._selector.get_map():
                self._read(process)
        with self._lock:
            self._processes.pop(number)
        if process in self._idle:
            self._idle.remove(process)
        with contextlib.suppress(KeyError):
            self._selector.unregister(process.link)
        process.link.close()
        if process.failure is not None:
            self._break(process.failure)
        call = process.call
        if call is None:
            return
        if call.retries > 0 and call.problem is None and self.broken is None and not call.future.done():
            call.retries -= 1
            self._waiting.appendleft(call)
            return
        self._finished(call)
        if self.broken is not None:
            return call.future._fail(self.broken._again())
        how = f"signal {-code}" if code < 0 else f"exit code {code}"
        call.future._fail(WorkerCrashed(f"the call {call.problem or f'failed: its process ended with {how}'}"))

    def _break(self, answer: bytes) -> None:
        """Marks the pool as broken after an initializer fails."""
        if self.broken is not None:
            return
        self.broken = initializer_failed(error_of(_runner.loads(answer)))
        self._fail_all(self.broken)
        while self._idle:
            self._end(self._idle.pop())

    def _fail_all(self, error: WorkerCrashed) -> None:
        with self._lock:
            failed = [process.call for process in self._processes.values() if process.call is not None]
            for process in self._processes.values():
                process.call = None
        while self._waiting:
            call = self._waiting.popleft()
            if call.is_begun or call.future.set_running_or_notify_cancel():
                failed.append(call)
        for call in failed:
            self._finished(call)
            call.future._fail(error._again())


def _placed(files: CallFiles) -> CallFiles:
    """Returns a copy with paths resolved against the current directory."""
    inputs = [(source if isinstance(source, bytes) else os.path.abspath(source), name) for source, name in files.inputs]
    outputs = {name: path for name, path, *_ in landings(files.outputs, os.getcwd())}
    return CallFiles(inputs, outputs, files.env)


def _settle(call: Call, kind: bytes, answer: bytes) -> None:
    try:
        if kind == processes.VALUE:
            try:
                value = pickle.loads(answer)
            except pickle.UnpicklingError:
                # The result contains a class that cannot be found by name in this process.
                value = _runner.loads(answer)
            return call.future._succeed(value)
        error = error_of(_runner.loads(answer))
        if kind == processes.UNREADABLE:
            crashed = WorkerCrashed(f"the arguments could not be unpickled: {type(error).__name__}: {error}")
            crashed.__cause__ = error.__cause__
            error = crashed
        call.future._fail(error)
    except BaseException as error:
        crashed = WorkerCrashed(f"the answer could not be unpickled: {type(error).__name__}: {error}")
        crashed.__cause__ = error
        call.future._fail(crashed)


def _write(kind: bytes, text: bytes) -> None:
    stream = sys.stdout if kind == processes.OUTPUT else sys.stderr
    with contextlib.suppress(Exception):
        stream.write(text.decode(errors="surrogatepass"))
        stream.flush()
