"""The executor backend that runs function calls on a queue's workers."""

from __future__ import annotations

import contextlib
import functools
import itertools
import math
import os
import sys
import tempfile
import threading
import uuid
import warnings
from collections import deque
from typing import TYPE_CHECKING, Any, Callable, Mapping, Sequence

from . import _binary, _files, _options, _runner
from ._answers import InitializerFailed, answer, is_from_other_executor, split
from ._call_keys import CallKeys
from ._call_words import CallContext, Packer, Prepared
from ._calls import Call, WorkerCrashed, initializer_failed
from ._core import MusterError, Outcome
from ._files import CallFiles
from ._handles import Handle
from ._interpreter import VERSION, if_visible, refusing_runner, runner
from ._own_modules import OwnModules
from ._printed_text import PrintedText
from ._queue import Queue, connect, has_failed
from ._task import environment

if TYPE_CHECKING:
    from ._core import Options, Written

#: Seconds between two checks of whether all workers have refused the calls.
_WATCH_SECONDS = 0.5
#: Consecutive checks that must find the calls refused, because workers that start together do not
#: all connect at once.
_REFUSED_CHECKS = 4
#: Minimum number of calls that libraries keep outstanding, so that pools see demand and start more
#: workers.
_OPEN_CALLS_MIN = 64

#: The queues of the latest resuming executors. They are closed when the script ends, or when they drop out.
_lingering: deque[Queue] = deque(maxlen=16)


class QueueCalls:
    """Runs each call as a task on a queue's workers.

    :param queue: The queue, or the name of a project. By default, a temporary local federation is started.
    :param limit: Maximum number of calls running at once.
    :param resume: The calls get keys.
    """

    def __init__(
        self,
        queue: Queue | str | None,
        limit: int | None,
        initializer: Callable[..., object] | None,
        initargs: tuple[Any, ...],
        *,
        python: str | None,
        software: _files.PathLike | None,
        env: Mapping[str, str],
        in_place: bool = False,
        resume: bool = False,
        **fields: Any,
    ) -> None:
        self._is_local = queue is None or not isinstance(queue, str) and queue.is_local
        # An uploaded software environment has its own modules and variables.
        is_here = self._is_local and software is None
        self._interpreter = python or (sys.executable if is_here else "python3")
        # A worker that shares a file system with this host can use the script's Python environment.
        preferred = sys.executable if not (is_here or python or software) else None
        self._modules = None if is_here else OwnModules()
        self._software = [] if software is None else [_files.software(software)]
        variables = dict(env)
        if is_here:
            # Children can import and start what this process can.
            variables = {**environment(), "MUSTER_BIN": _binary.find(), **variables}
        variables["MUSTER_EXECUTOR"] = self._id = uuid.uuid4().hex
        self._call_context = CallContext(is_here, in_place)
        server, probe = refusing_runner(self._interpreter, preferred), runner(self._interpreter, preferred)
        #: This file proves that a worker sees the script's directory, rather than another directory
        #: with the same path.
        self._marker = None
        if in_place and not is_here:
            if software is not None:
                raise ValueError("in_place cannot be used with software")
            self._marker = tempfile.NamedTemporaryFile(prefix=".muster-calls-", dir=os.getcwd())  # noqa: SIM115
            server, probe = if_visible(self._marker.name, server, probe)
            fields["env_all"] = True
        self._options = _options.for_server(server, variables, fields)
        #: The options of a call that asks a worker for its version of Python.
        self._probe_options = functools.partial(_options.for_server, probe, variables, fields)
        self._own = queue is None or isinstance(queue, str)
        self._queue: Queue = _federation(limit, self._options.cores) if queue is None else connect(queue) if isinstance(queue, str) else queue
        self._limit = None if queue is None else limit
        self._initializer = None if initializer is None else functools.partial(initializer, *initargs)
        self._prepared_initializer: Prepared | None = None
        self._lock = threading.RLock()
        self.is_closing = False
        #: The error that made the executor unusable, if any.
        self.broken: WorkerCrashed | None = None
        #: The packages that have been warned of, or ``None`` if the processes have this one's packages.
        self._mismatched: set[str] | None = None if is_here and python is None else set()
        self._is_open, self._has_failed = True, False
        #: The number of calls submitted as tasks, and the calls held back by the limit.
        self._sent = 0
        self._kept: deque[Call] = deque()
        #: Calls that are not done, oldest first.
        self._pending: dict[Call, None] = {}
        self._is_empty = threading.Condition(self._lock)
        #: The directory for long values and results.
        self._place = tempfile.TemporaryDirectory(prefix="muster-answers-")
        self._packer = Packer(self._place.name, self._modules)
        if resume:
            settings = VERSION, python, dict(env), in_place, runner("", None)[-2]
            self._packer.keys = CallKeys(self._queue, settings, self._packer.dumper, self._modules)
        self._numbers = itertools.count()
        #: The number of calls that have come back from workers.
        self._answered = 0
        self._probe: int | None = None
        self._has_ended = threading.Event()
        threading.Thread(target=self._watch, name="muster-refusals", daemon=True).start()

    # -- for any thread

    def submit(self, call: Call, function: Callable[..., Any], args: Any, kwargs: Any, files: CallFiles | None) -> None:
        """Submits a call, capturing the script's current state.

        :raises Unsendable: if something cannot be pickled.
        """
        self._submit(call, self._packer.prepare(function), args, kwargs, files)

    def prepare(self, function: Callable[..., Any]) -> Prepared:
        """Pickles a function for any number of calls."""
        self._packer.is_thorough = True
        return self._packer.prepare(function)

    def submit_prepared(self, call: Call, prepared: Prepared, args: Any) -> None:
        """Runs a call of a function that was prepared."""
        self._submit(call, prepared, args, {}, None)

    def _submit(self, call: Call, function: Prepared, args: Any, kwargs: Any, files: CallFiles | None) -> None:
        inputs: list[Any] = []
        if files is not None:
            inputs = _files.staged(files.inputs, [])
            call.outputs = _files.landings(files.outputs, os.getcwd())
        if self._initializer is not None and self._prepared_initializer is None:
            self._prepared_initializer = self._packer.prepare(self._initializer, "initializer")
        if not self._pending:
            self._packer.is_thorough = True
        context = self._call_context.word(files)
        setting = self._packer.keys and self._call_context.setting(files)
        words, more, call.handles, call.key = self._packer.words(
            function, args, kwargs, context, call.is_many, self._prepared_initializer, setting
        )
        call.task = words, [*more, *inputs]
        with self._lock:
            self._pending[call] = None
        self._send(call)

    def put(self, value: Any) -> Handle:
        """Stores an object for many calls."""
        handle = Handle(value, self._packer.dumper)
        handle._digest = self._packer.digest(value)
        return handle

    def slots(self) -> int:
        """The number of calls that keep all workers busy."""
        if self._limit is not None:
            return self._limit
        fitting = int(self._queue.stats().slots / (self._options.cores or 1))
        return max(fitting, 1) if self._is_local else max(2 * fitting, _OPEN_CALLS_MIN)

    def kill(self, call: Call) -> bool:
        """Kills a running call."""
        self._give_up([call])
        return True

    def cancel(self, calls: list[Call]) -> None:
        """Cancels the given waiting calls in one request."""
        self._give_up(self._waiting(calls))

    def _give_up(self, calls: list[Call]) -> None:
        with self._lock:
            for call in calls:
                self._pending.pop(call, None)
            self._is_empty.notify_all()
        self._cancel([call.number for call in calls if call.number is not None])
        self._end_if_done()

    def cancel_waiting(self) -> None:
        """Cancels the calls that have not started."""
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
            # A closed queue has no running calls.
            return calls
        return [call for call in calls if call.number not in running]

    def is_here(self) -> bool:
        """Whether calls run on this host."""
        return self._is_local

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
        if self._own and has_failed():
            # Another thread may close the queue, and would not know of the exception.
            self._queue._core.keep_keys()
            self._has_failed = True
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
        options: Options | None = None,
        key: str | None = None,
    ) -> int:
        place = f"{self._place.name}/{next(self._numbers)}"
        files, outputs = [*files, *self._software], [(_runner.ANSWER, place, False, "always"), *outputs]
        return self._queue._mailbox.post(told, options or self._options, (words, files, outputs, []), reader, key=key)

    def _send(self, call: Call) -> None:
        with self._lock:
            if self._limit is not None and self._sent >= self._limit:
                self._kept.append(call)
                return
            self._sent += 1
        self._post_call(call)

    def _post_call(self, call: Call) -> None:
        if self.broken is not None:
            call.future._fail(self.broken._again())
        if call.future.done():
            return self._forget(call)
        try:
            words, files = call.task
            printed = PrintedText()
            told = functools.partial(self._arrived, call, printed)
            call.number = self._post(words, files, call.outputs, told, printed.add, key=call.key)
        except Exception as error:
            call.future._fail(error)
            return self._forget(call)
        if call.key is None:
            call.task = [], []
        if call.future.cancelled():
            self._cancel([call.number])

    def _next(self) -> None:
        """Submits the next call that the concurrency limit held back."""
        while self._kept and self._limit is not None and self._sent < self._limit:
            self._send(self._kept.popleft())

    def _watch(self) -> None:
        """Notices when all workers have refused the calls, and asks one of them why."""
        refused, answered = 0, 0
        while not self._has_ended.wait(_WATCH_SECONDS):
            with self._lock:
                number = next(iter(self._pending)).number if self._pending and answered == self._answered else None
            answered = self._answered
            try:
                refused = refused + 1 if number is not None and self._queue._core.is_refused(number) else 0
                if refused >= _REFUSED_CHECKS and self._probe is None:
                    with self._lock:
                        told = functools.partial(self._probed, answered)
                        self._probe = self._post(["version", _runner.UNLISTED, VERSION], [], [], told, None, self._probe_options())
            except MusterError:
                # A closed queue fails the calls itself, and an unreachable master may recover.
                refused = 0

    def _probed(self, answered: int, what: Outcome | MusterError) -> None:
        """Handles the probe's result. After an error, the calls fail if no worker has ever run a
        call. Otherwise they wait, because a suitable worker may reconnect.
        """
        try:
            answer(what, self._interpreter)
        except Exception as error:
            if self._answered > answered or self._has_ended.is_set():
                pass
            elif self._answered:
                # The probe stays set until the next answer, so this is said once.
                print(f"muster: calls wait, because no worker can run them: {error}", file=sys.stderr)
                return
            else:
                with self._lock:
                    calls, self._probe = list(self._pending), None
                for call in calls:
                    call.future._fail(type(error)(*error.args))
                self._give_up(calls)
        with self._lock:
            self._probe = None

    def _arrived(self, call: Call, printed: PrintedText, what: Outcome | MusterError) -> None:
        end: Callable[[Any], None] = call.future._succeed
        parts, is_earlier = None, False
        try:
            if isinstance(what, MusterError) and not self._queue._end.alive:
                # The script has closed the queue, so this is no outage.
                raise WorkerCrashed(str(what))
            if not isinstance(what, MusterError):
                if what.kind != "cancelled":
                    self._answered, self._probe = self._answered + 1, None
                parts = split(what)
                if call.key is not None:
                    self._take(call, what.task)
                    is_earlier = is_from_other_executor(parts[1], self._id)
            explain = None if self._modules is None else self._modules.explain
            value = answer(what, self._interpreter, parts, explain, functools.partial(self._compare_versions, what))
        except BaseException as error:
            if is_earlier:
                # The cause of an earlier script's exception may be gone. A later script derives the same new key.
                call.key = f"{call.key}+"
                return self._post_call(call)
            end, value = call.future._fail, self._break(error.args[0]) if isinstance(error, InitializerFailed) else error
        try:
            if parts is not None and not isinstance(what, MusterError):
                printed.finish(what.attempt, parts[0], what.stderr)
        finally:
            self._settle(call, end, value)

    def _take(self, call: Call, task: int) -> None:
        """Lets the task's key expire with the queue. A notebook that is restarted has not received what it has not read."""
        call.tasks.append(task)
        if not hasattr(sys, "ps1"):
            self.mark_read(call)

    def mark_read(self, call: Call) -> None:
        """Notes that the script has the result of a call with a key."""
        while call.tasks:
            self._queue._core.mark_taken(call.tasks.pop())

    def _break(self, cause: BaseException) -> WorkerCrashed:
        """Fails all calls after an initializer has failed, and returns the error."""
        with self._lock:
            self.broken = broken = self.broken or initializer_failed(cause)
            calls = list(self._pending)
        for call in calls:
            call.future._fail(broken._again())
        self._give_up(calls)
        return broken._again()

    def _compare_versions(self, outcome: Any, packages: dict[str, _runner.Versions]) -> None:
        """Warns once of each package whose version at a worker differs from the script's."""
        for package in sorted(packages.keys() - self._mismatched) if self._mismatched is not None else ():
            known = [pair for pair in zip(packages[package], _runner.versions_of(package)) if all(pair)]
            if known and known[0][0] != known[0][1] and self._mismatched is not None:
                self._mismatched.add(package)
                warnings.warn(
                    f"worker {outcome.worker} at site {outcome.site} has {package} {known[0][0]}, and this script has {known[0][1]}, "
                    "so results may differ; choose an environment with Executor(python=...) or Executor(software=...)",
                    stacklevel=1,
                )

    def _settle(self, call: Call, end: Callable[[Any], None], value: Any) -> None:
        # A thread woken by this result may change a global and submit again before `_forget` runs.
        if len(self._pending) == 1:
            self._packer.is_thorough = True
        try:
            end(value)
        finally:
            self._forget(call)

    def _forget(self, call: Call) -> None:
        with self._lock:
            self._pending.pop(call, None)
            self._sent -= 1
            self._is_empty.notify_all()
            self._next()
        self._end_if_done()

    def _end_if_done(self) -> None:
        """After shutdown, stops the federation and removes the result directory once all calls are
        done.
        """
        with self._lock:
            if not self.is_closing or self._pending or not self._is_open:
                return
            self._is_open = False
            probe, self._probe = self._probe, None
        self._has_ended.set()
        if self._marker is not None:
            with contextlib.suppress(FileNotFoundError):
                self._marker.close()
        if probe is not None:
            # The reply is not awaited, because it needs a worker.
            self._cancel([probe])
        if self._own and self._packer.keys is not None and not self._has_failed:
            # Closing releases the keys, and the script may still fail before it has saved the results.
            _lingering.append(self._queue)
        elif self._own:
            self._queue.close()
        self._place.cleanup()

    def _cancel(self, numbers: Sequence[int]) -> None:
        try:
            if numbers:
                self._queue._core.cancel(numbers)
        except MusterError:
            # A closed queue has no running calls.
            pass

    def __repr__(self) -> str:
        return f"at {self._queue!r}"


def _federation(workers: int | None, cores: float) -> Any:
    """Starts a local federation with one worker per concurrent call."""
    from ._federation import Federation

    each = max(1, math.ceil(cores))
    return Federation.local(sites=0, workers=workers or max(1, (os.cpu_count() or 1) // each), cores=each)
