"""Receives a queue's outcomes and passes them to waiting threads.

A background thread receives the outcomes. Python runs signal handlers only on the main thread,
between bytecode instructions, so an interrupted wait never loses a result.
"""

from __future__ import annotations

import functools
import json
import os
import queue
import threading
import time
import traceback
from typing import TYPE_CHECKING, Any, Callable, Collection, Sequence, Union

from ._core import MusterError
from ._task import Result, Task

if TYPE_CHECKING:
    from ._core import Core, Options, Outcome, Written

#: A callback that receives the outcome of a call, or the reason why there is none. It must not block.
Told = Callable[[Union["Outcome", MusterError]], None]
#: A callback that receives what a call writes while it runs. It must not block.
Reader = Callable[["Written"], None]

#: Maximum number of outcomes received in one batch.
_MANY = 256
#: Timeout of each wait in the background thread, in seconds. Closing the queue also wakes it.
_PATIENCE = 10.0


class Mailbox:
    """The outcomes of one queue, and the threads that wait for them.

    :param keeps: Acknowledge an outcome to the master only when the script collects it, so that a
        script that is killed first receives the outcome again after a restart.
    """

    def __init__(self, core: Core, keeps: bool) -> None:
        self._core = core
        self._keeps = keeps
        self._lock = threading.Lock()
        #: Tasks whose outcome has not been received.
        self.tasks: dict[int, Task] = {}
        #: Calls without an outcome; their results go to callbacks.
        self._calls: dict[int, Told] = {}
        self._readers: dict[int, Reader] = {}
        #: Uncollected results, oldest first.
        self._done: dict[int, Result] = {}
        #: Callbacks that another thread calls when a result has arrived.
        self.bells: set[Callable[[], object]] = set()
        self._failure: MusterError | None = None
        self._pid = os.getpid()
        threading.Thread(target=self._run, name="muster-mailbox", daemon=True).start()

    # -- submitting

    def post(
        self,
        owner: Task | Told,
        options: Options,
        body: tuple[Sequence[str], list[Any], list[Any], list[Any]],
        reader: Reader | None = None,
        reserved: int | None = None,
        key: str | None = None,
    ) -> int:
        """Submits a task or call with its arguments, inputs, outputs and dependencies. Returns its number."""
        number = reserved or self._core.reserve()
        # Set up the task before its outcome can arrive.
        if isinstance(owner, Task):
            note = json.dumps({"tag": owner.tag, "command": owner.command}, default=str) if self._keeps else None
            before = owner.id, owner.result
            owner.id, owner.result = number, None
            self.tasks[number] = owner
        else:
            note = None
            self._calls[number] = owner
            if reader is not None:
                self._readers[number] = reader
        try:
            self._core.submit(number, options, (*body, note, owner.key if isinstance(owner, Task) else key))
        except BaseException:
            # A signal may have arrived after it was submitted.
            if not self._core.holds(number):
                self._calls.pop(number, None)
                self._readers.pop(number, None)
                if self.tasks.pop(number, None) is not None and isinstance(owner, Task):
                    owner.id, owner.result = before
            raise
        if reader is not None:
            self._core.follow(number)
        return number

    def add_kept(self, task: Task, outcome: Outcome) -> None:
        """Gives a task the recorded result of an earlier run."""
        with self._lock:
            task.id = outcome.number
            self.tasks[outcome.number] = task
            self._file(outcome)
        self._ring()

    # -- receiving

    def wait(self, wanted: Collection[int] | None, timeout: float | None) -> Result | None:
        """Returns the oldest ``wanted`` result, or ``None`` on timeout or if there is nothing to
        wait for.

        :raises MusterError: if no more results can arrive.
        """
        if os.getpid() != self._pid:
            raise RuntimeError("this queue was created before a fork; create a new queue in the child process")
        until = None if timeout is None else time.monotonic() + timeout
        while True:
            number = self._seek(wanted, until)
            if number is None:
                return None
            # No signal handler runs between the claim and the return. If another thread claims the
            # result first, look again.
            result = self.claim(number)
            if result is not None:
                return result

    def _seek(self, wanted: Collection[int] | None, until: float | None) -> int | None:
        bell: queue.SimpleQueue[None] = queue.SimpleQueue()
        ring = functools.partial(bell.put, None)
        try:
            self.bells.add(ring)
            while True:
                number, is_open = self.look(wanted)
                left = None if until is None else until - time.monotonic()
                if number is not None or not is_open or (left is not None and left <= 0):
                    return number
                try:
                    bell.get(timeout=left)
                except queue.Empty:
                    # Look once more.
                    pass
        finally:
            self.bells.discard(ring)

    def look(self, wanted: Collection[int] | None) -> tuple[int | None, bool]:
        """The number of the oldest result that can be claimed, and whether there is one to wait for."""
        with self._lock:
            if wanted is None:
                self._core.await_dormant()
                number = next(iter(self._done), None)
                is_open = bool(self.tasks) or self._core.untaken() > 0
            else:
                number = next((number for number in self._done if number in wanted), None)
                is_open = any(number in self.tasks for number in wanted)
            if number is not None:
                return number, True
            if is_open and self._failure is not None:
                raise MusterError(str(self._failure))
            return None, is_open

    def claim(self, number: int) -> Result | None:
        """Takes a result; ``None`` if another thread has taken it."""
        taken: list[Result] = []
        try:
            # A single bytecode instruction moves the result, so a signal handler cannot lose it.
            taken.extend(map(self._done.pop, (number,)))
            self._core.mark_taken(taken[0].task_number)
            if self._keeps:
                self._core.accept([taken[0].task_number])
            return taken[0]
        except KeyError:
            return None
        except BaseException:
            for result in taken:
                self._done[number] = result
            raise

    def __len__(self) -> int:
        """The number of tasks whose results have not been collected, excluding function calls."""
        with self._lock:
            return len(self.tasks) + self._core.untaken() + len(self._done)

    # -- the thread

    def _run(self) -> None:
        while True:
            try:
                is_there = self._core.ready(_PATIENCE)
            except MusterError as error:
                return self._fail(error)
            if is_there:
                self._sort()

    def _sort(self) -> None:
        """Receives outcomes and passes each to its callback or to the results."""
        called: list[tuple[Told, Outcome]] = []
        for part in self._core.take_written():
            reader = self._readers.get(part.number)
            if reader is not None:
                _tell(reader, part)
        with self._lock:
            outcomes = self._core.take(_MANY)
            for outcome in outcomes:
                call = self._calls.pop(outcome.number, None)
                self._readers.pop(outcome.number, None)
                if call is not None:
                    called.append((call, outcome))
                else:
                    self._file(outcome)
        had = [outcome for _, outcome in called] if self._keeps else outcomes
        self._core.accept([outcome.task for outcome in had])
        for call, outcome in called:
            _tell(call, outcome)
        self._ring()

    def _file(self, outcome: Outcome) -> None:
        task = self.tasks.pop(outcome.number, None)
        if task is None and outcome.note is not None:
            # An earlier process of this script submitted the task.
            known = json.loads(outcome.note)
            task = Task(known["command"], tag=known["tag"])
            task.id = outcome.number
        result = Result(task, outcome)
        if task is not None:
            task.result = result
        self._done[outcome.number] = result

    def _fail(self, error: MusterError) -> None:
        with self._lock:
            self._failure = error
            calls = list(self._calls.values())
            self._calls.clear()
            self._readers.clear()
        for call in calls:
            _tell(call, error)
        self._ring()

    def _ring(self) -> None:
        for bell in list(self.bells):
            try:
                bell()
            except RuntimeError:
                # The event loop has been closed.
                pass


def _tell(call: Callable[[Any], None], what: Outcome | Written | MusterError) -> None:
    try:
        call(what)
    except Exception:
        # An error in one callback does not affect the others.
        traceback.print_exc()
