"""Calls of Python functions that run at the workers of a queue."""

from __future__ import annotations

import base64
import functools
import inspect
import itertools
import math
import multiprocessing
import os
import pickle
import sys
import tempfile
import threading
import uuid
import zlib
from collections import deque
from pathlib import Path
from typing import TYPE_CHECKING, Any, Callable, Mapping, Sequence

import cloudpickle

from . import _binary, _files, _options, _runner, _starters
from ._calls import Call, WorkerCrashed, WrongPython, error_of
from ._core import MusterError, Outcome
from ._files import CallFiles
from ._printed_text import PrintedText
from ._program import Definition, Definitions
from ._task import environment, sentence

if TYPE_CHECKING:
    from ._core import Written
    from ._queue import Queue

#: The greatest length of a pickle that is sent as an argument; longer ones are files, which a site gets once.
_WORD_BYTES_MAX = 16 << 10
_VERSION = "%d.%d" % sys.version_info[:2]
#: The name of the file for a long result in the sandbox.
ANSWER = _runner.ANSWER
#: The module :mod:`muster._runner`, which has no file at a worker.
_RUNNER = Path(__file__).with_name("_runner.py")

#: The arguments of a call, and its files: contents or path, name, and kind.
Words = tuple[list[str], list[Any]]


class Packer:
    """Converts functions and arguments to the arguments of a task.

    :param directory: Where long values are kept as files, so that each is read and sent once.
    """

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._definitions = Definitions(is_fork=False)
        self._lock = threading.RLock()
        #: The last argument with definitions, its files, and what it was made of: the names, and the number of definitions.
        self._defined: tuple[Any, str, list[Any]] = None, "", []

    def words(
        self,
        function: Callable[..., Any],
        args: Any,
        kwargs: Any,
        call_context: str,
        is_many: bool = False,
        initializer: Callable[..., Any] | None = None,
    ) -> Words:
        """Returns the task's arguments for a call.

        :param initializer: Called by each process before its first call.
        :raises Unsendable: if something cannot be pickled.
        """
        files: list[Any] = []
        with self._lock:
            packed, arguments, keys = self._definitions.pack(function, args, kwargs)
            first = []
            if initializer is not None:
                pickled, more = self._definitions.pack_function(initializer)
                first.append(self._word(pickled, "initializer", files))
                keys += more
            defined = self._word_of_definitions(keys, files)
        words = [
            _VERSION,
            defined,
            call_context,
            "*" * is_many + self._word(packed, "function", files),
            self._word(arguments, "arguments", files),
        ]
        return words + first, files

    def _word_of_definitions(self, keys: tuple[Any, ...], files: list[Any]) -> str:
        """Returns the argument with the definitions of these names, and adds its files."""
        made_of = keys, len(self._definitions.entries)
        if self._defined[0] != made_of:
            more: list[Any] = []
            known = [self._entry(definition, more) for definition in self._definitions.newest(keys)]
            self._definitions.drop_superseded()
            self._defined = made_of, self._word(pickle.dumps(known), "definitions", more), more
        files += self._defined[2]
        return self._defined[1]

    def _entry(self, definition: Definition, files: list[Any]) -> tuple[Any, ...]:
        """Converts a definition for :meth:`muster._runner.Server.learn`: a long one becomes a file."""
        digest, pickled = definition.digest, definition.pickled
        told = definition.goes_along, definition.module, definition.name, digest
        if len(pickled) <= _WORD_BYTES_MAX:
            return *told, pickled
        path = os.path.join(self._directory, digest)
        if not os.path.exists(path):
            Path(path).write_bytes(pickled)
        files.append((path, _runner.HIDDEN + digest, "data"))
        return *told, None

    @staticmethod
    def _word(pickled: bytes, name: str, files: list[Any]) -> str:
        if len(pickled) <= _WORD_BYTES_MAX:
            return _base64(pickled)
        files.append((pickled, _runner.HIDDEN + name, "data"))
        return "<" + _runner.HIDDEN + name


class CallContext:
    """Converts the directory and the environment of a call to an argument of its task.

    :param is_here: The calls run on this host, in the program's directory and environment; else in those of their worker.
    """

    def __init__(self, is_here: bool) -> None:
        self._is_here = is_here
        self._before = self._last = _starters.call_context()
        self._word = ""

    def word(self, files: CallFiles | None = None) -> str:
        """Returns the argument for the present directory and environment.

        :param files: What the call has of its own, if it runs in a directory of its own.
        """
        own = {} if files is None else files.env
        if not self._is_here:
            return _base64(pickle.dumps((None, None, {}, own, b"")))
        now = _starters.call_context()
        if files is None and now == self._last and self._word:
            return self._word
        _, _, variables = _starters.changes(self._before, now)
        directory, path, _ = now
        authkey = bytes(multiprocessing.current_process().authkey)
        told = (directory if files is None else None, [os.path.abspath(place) for place in path], variables, own, authkey)
        word = _base64(pickle.dumps(told))
        if files is None:
            self._last, self._word = now, word
        return word


def _base64(pickled: bytes) -> str:
    return base64.b64encode(pickled).decode()


#: The environment of a call that runs in a directory of its own.
ELSEWHERE = _base64(pickle.dumps((None, None, {}, {}, b"")))


class QueueCalls:
    """Runs calls at the workers of a queue, each as a task.

    :param queue: The queue; without one, a federation on this host that ends with the calls.
    :param limit: Calls that run side by side, if fewer than fit.
    """

    #: A queue replaces processes that have ended.
    broken = None

    def __init__(
        self,
        queue: Queue | None,
        limit: int | None,
        initializer: Callable[..., object] | None,
        initargs: tuple[Any, ...],
        *,
        python: str | None,
        software: _files.PathLike | None,
        env: Mapping[str, str],
        **fields: Any,
    ) -> None:
        self._is_local = queue is None or queue.is_local
        # Software that goes along has modules and variables of its own.
        is_here = self._is_local and software is None
        self._interpreter = python or (sys.executable if is_here else "python3")
        self._software = [] if software is None else [_files.software(software)]
        variables = dict(env)
        if is_here:
            # Children can import and start what this process can.
            variables = {**environment(), "MUSTER_BIN": _binary.find(), **variables}
        variables["MUSTER_EXECUTOR"] = uuid.uuid4().hex
        self._call_context = CallContext(is_here)
        self._options = _options.for_server(runner(self._interpreter), variables, fields)
        self._own = queue is None
        self._queue: Queue = _federation(limit, self._options.cores) if queue is None else queue
        self._limit = None if queue is None else limit
        self._initializer = None if initializer is None else functools.partial(initializer, *initargs)
        self._lock = threading.RLock()
        self.is_closing = False
        self._is_open = True
        #: Calls that are submitted as tasks, and those that wait because too many are.
        self._sent = 0
        self._kept: deque[Call] = deque()
        #: Calls that are not done.
        self._pending: set[Call] = set()
        self._is_empty = threading.Condition(self._lock)
        #: The directory for long values and results.
        self._place = tempfile.TemporaryDirectory(prefix="muster-answers-")
        self._packer = Packer(self._place.name)
        self._numbers = itertools.count()
        #: Calls that wait for the version at the workers to be known; ``None`` once it is.
        self._held: list[Call] | None = []
        self._greeting: int | None = None
        self._greeting = self._post([_VERSION], [], [], self._greeted)

    # -- for any thread

    def submit(self, call: Call, function: Callable[..., Any], args: Any, kwargs: Any, files: CallFiles | None) -> None:
        """Runs a call at a worker, with the program as it is now, as soon as the workers are known to have the right Python.

        :raises Unsendable: if something cannot be pickled.
        """
        inputs: list[Any] = []
        if files is not None:
            inputs = _files.staged(files.inputs, [])
            call.outputs = _files.landings(files.outputs, os.getcwd())
        call_context = self._call_context.word(files)
        words, more = self._packer.words(function, args, kwargs, call_context, call.is_many, self._initializer)
        call.task = words, [*more, *inputs]
        with self._lock:
            self._pending.add(call)
            if self._held is not None:
                self._held.append(call)
                return
        self._send(call)

    def prepare(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Does nothing: each call sends what it needs."""
        return function

    def submit_prepared(self, call: Call, prepared: Callable[..., Any], args: Any) -> None:
        """Runs a call of a function that was prepared."""
        self.submit(call, prepared, args, {}, None)

    def kill(self, call: Call) -> bool:
        """Ends a call that runs."""
        self._give_up([call])
        return True

    def cancel(self, calls: list[Call]) -> None:
        """Gives up calls that do not run yet, all in one request."""
        self._give_up(self._waiting(calls))

    def _give_up(self, calls: list[Call]) -> None:
        with self._lock:
            self._pending.difference_update(calls)
            self._is_empty.notify_all()
        self._cancel([call.number for call in calls if call.number is not None])
        self._end_if_done()

    def cancel_waiting(self) -> None:
        """Cancels what does not run yet."""
        self._give_up([call for call in self._waiting(list(self._pending)) if call.future._cancel_alone()])

    def is_running(self, call: Call) -> bool:
        """Whether a call is at a worker."""
        return not self._waiting([call])

    def _waiting(self, calls: list[Call]) -> list[Call]:
        """Returns the calls that no worker has."""
        numbers = [call.number for call in calls if call.number is not None]
        try:
            running = set(self._queue._core.find_running(numbers)) if numbers else set()
        except MusterError:
            # Of a queue that is closed nothing runs.
            return calls
        return [call for call in calls if call.number not in running]

    def can_run(self) -> bool:
        """Whether calls will end by themselves: there are workers, or there is nothing to run."""
        if self._is_local or not self._pending:
            return True
        try:
            return self._queue.stats().workers > 0
        except MusterError:
            return False

    def close(self, wait: bool, kill: bool = False) -> None:
        """Closes the connection with the queue when the calls are done."""
        with self._lock:
            self.is_closing = True
            if kill:
                pending = list(self._pending)
                for call in pending:
                    if not call.future._cancel_alone():
                        call.future._end_killed()
                self._give_up(pending)
            while wait and self._pending:
                # Signals are handled between two waits.
                self._is_empty.wait(1.0)
        self._end_if_done()

    # -- internals

    def _post(
        self,
        words: list[str],
        files: list[Any],
        outputs: list[Any],
        told: Callable[[Any], None],
        reader: Callable[[Written], None] | None = None,
    ) -> int:
        place = f"{self._place.name}/{next(self._numbers)}"
        files, outputs = [*files, *self._software], [(ANSWER, place, False, "always"), *outputs]
        return self._queue._mailbox.post(told, self._options, (words, files, outputs, []), reader)

    def _send(self, call: Call) -> None:
        with self._lock:
            if self._limit is not None and self._sent >= self._limit:
                self._kept.append(call)
                return
            self._sent += 1
        if call.future.done():
            return self._forget(call)
        try:
            words, files = call.task
            printed = PrintedText()
            told = functools.partial(self._arrived, call, printed)
            call.number = self._post(words, files, call.outputs, told, printed.add)
        except Exception as error:
            call.future._fail(error)
            return self._forget(call)
        call.task = [], []
        if call.future.cancelled():
            self._cancel([call.number])

    def _next(self) -> None:
        """Sends the next of the calls that have waited for others to end."""
        while self._kept and self._limit is not None and self._sent < self._limit:
            self._send(self._kept.popleft())

    def _greeted(self, what: Outcome | MusterError) -> None:
        """Submits or fails the calls that have waited for the version of Python at the workers."""
        self._greeting = None
        problem: Exception | None = None
        try:
            answer(what, self._interpreter)
        except Exception as error:
            problem = error
        while True:
            with self._lock:
                held, self._held = self._held, []
                if not held:
                    # From now on each call goes by itself; the process that runs it checks the version again.
                    self._held = None
                    return
            for call in held:
                if problem is None:
                    self._send(call)
                else:
                    call.future._fail(problem)
                    self._forget(call, was_sent=False)

    def _arrived(self, call: Call, printed: PrintedText, what: Outcome | MusterError) -> None:
        try:
            parts = None
            if not isinstance(what, MusterError):
                parts = _parts(what)
                printed.finish(what.attempt, parts[0], what.stderr)
            call.future._succeed(answer(what, self._interpreter, parts)[0])
        except BaseException as error:
            call.future._fail(error)
        self._forget(call)

    def _forget(self, call: Call, was_sent: bool = True) -> None:
        with self._lock:
            self._pending.discard(call)
            self._sent -= was_sent
            self._is_empty.notify_all()
            self._next()
        self._end_if_done()

    def _end_if_done(self) -> None:
        """After a shutdown, when all calls are done: the federation and the directory of answers."""
        with self._lock:
            if not self.is_closing or self._pending or not self._is_open:
                return
            self._is_open = False
            greeting, self._greeting = self._greeting, None
        if greeting is not None:
            # The reply is not awaited, because it needs a worker.
            self._cancel([greeting])
        if self._own:
            self._queue.close()
        self._place.cleanup()

    def _cancel(self, numbers: Sequence[int]) -> None:
        try:
            if numbers:
                self._queue._core.cancel(numbers)
        except MusterError:
            # Of a queue that is closed nothing runs.
            pass

    def __repr__(self) -> str:
        return f"at {self._queue!r}"


def _federation(workers: int | None, cores: float) -> Any:
    """Starts a federation with one worker for each call of so many cores that can run at once."""
    from ._federation import Federation

    each = max(1, math.ceil(cores))
    return Federation.local(sites=0, workers=workers or max(1, (os.cpu_count() or 1) // each), cores=each)


def runner(interpreter: str) -> tuple[str, ...]:
    """Returns the command that starts a process for functions. It needs only a Python of the same version."""
    return (interpreter, "-u", "-c", _RUNNER.read_text(), _pickler())


@functools.lru_cache(maxsize=None)
def _pickler() -> str:
    """Returns the source of cloudpickle, for processes that may have another version or none."""
    sent = getattr(cloudpickle.cloudpickle, "__muster_text__", None)
    if sent is not None:
        # This process has it from an executor itself.
        return str(sent)
    return base64.b64encode(zlib.compress(inspect.getsource(cloudpickle.cloudpickle).encode(), 9)).decode()


def wrong_version(theirs: str) -> WrongPython:
    """Returns the error of a call whose worker has another version of Python."""
    return WrongPython(
        f"this is Python {_VERSION} and the worker's is {theirs}; name another interpreter by Executor(python=...)"
    )


def answer(outcome: Outcome | MusterError, interpreter: str, parts: tuple[bytes, bytes] | None = None) -> tuple[Any, bytes]:
    """Returns the result of a function and its printed text.

    :param parts: The printed text and the pickled result, if they are known.
    :raises WorkerCrashed: if its process did not answer.
    :raises WrongPython: if that was of another version.
    :raises BaseException: what the function has raised.
    """
    if isinstance(outcome, MusterError):
        raise WorkerCrashed(str(outcome))
    printed, data = parts or _parts(outcome)
    if data:
        kind, value, _ = _runner.loads(data)
        if kind == "version":
            raise wrong_version(value)
        if kind == "raised":
            raise error_of(_runner.loads(value))
        if outcome.kind == "done":
            return value, printed
    if outcome.kind in ("not_found", "not_executable"):
        raise WorkerCrashed(f"there is no {interpreter} at the worker; name another by Executor(python=...)")
    text = outcome.stderr.decode(errors="replace").strip()
    raise WorkerCrashed(": ".join([f"the call {sentence(outcome) or 'was not answered'}", *text.splitlines()[-1:]]))


def printed_by(outcome: Outcome) -> bytes:
    """Returns the printed text of a function."""
    return _parts(outcome)[0]


def _parts(outcome: Outcome) -> tuple[bytes, bytes]:
    """Splits the output of a task into the printed text and the pickled result, which is in a file or follows the text."""
    printed = outcome.stdout
    path = {name: path for name, path, _ in outcome.outputs}.get(ANSWER)
    if path is not None:
        return printed, Path(path).read_bytes() if os.path.exists(path) else b""
    if outcome.kind not in ("done", "output_missing") or len(printed) < _runner.LENGTH.size:
        return printed, b""
    end = len(printed) - _runner.LENGTH.size
    begin = end - _runner.LENGTH.unpack(printed[end:])[0]
    return printed[: begin - len(_runner.ANSWER_MARK)], printed[begin:end]
