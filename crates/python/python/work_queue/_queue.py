"""The ``WorkQueue`` class of the Work Queue compatibility module."""

from __future__ import annotations

import atexit
import contextlib
import inspect
import itertools
import json
import math
import os
import sys
import tempfile
import threading
import time
import uuid
import weakref
from typing import Any, Callable, Iterable, Sequence, TypeVar

from muster._call_words import Packer
from muster._core import Manager, MusterError, TaskReport
from muster._executor import Executor
from muster._queue import Queue

from . import _constants as wq
from . import _debug
from ._refusals import refuse, tell
from ._settings import Settings
from ._stats import Stats
from ._task import RemoteTask, Task

_queues: weakref.WeakSet[WorkQueue] = weakref.WeakSet()
#: Seconds after which a wait lets Python handle signals.
_SIGNAL_INTERVAL = 0.05


Self = TypeVar("Self", bound="WorkQueue")


class WorkQueue(Settings):
    """A queue of tasks whose master lives in this process.

    :param port: The port that workers connect to, 0 for any free port, or a range ``(low, high)``.
    :param name: A name that workers use to find the queue, on this host or through the catalog in
        ``MUSTER_CATALOG``. A name does not make the queue persistent: its tasks are deleted with
        it.
    :param shutdown: Call :meth:`shutdown_workers` when the queue is deleted.
    :param stats_log: Log file for statistics, with one line per second.
    :param transactions_log: Log file for task events.
    :param debug_log: Log file for the master's messages.
    :param ssl: Ignored, because every connection uses mutual TLS with Muster's own keys.
    :param status_display_interval: Seconds between status lines on standard error.
    """

    def __init__(
        self,
        port: int | Sequence[int] = wq.WORK_QUEUE_DEFAULT_PORT,
        name: str | None = None,
        shutdown: bool = False,
        stats_log: str | None = None,
        transactions_log: str | None = None,
        debug_log: str | None = None,
        ssl: Any = None,
        status_display_interval: float | None = None,
        **others: Any,
    ) -> None:
        for other in others:
            if other == "catalog" and others[other]:
                tell("catalog=True", "set MUSTER_CATALOG to choose the catalog")
            elif other not in ("catalog", "exclusive"):
                raise TypeError(f"WorkQueue() got an unexpected keyword argument {other!r}")
        if ssl and ssl is not True and any(ssl):
            tell("ssl=(key, cert)")
        if debug_log:
            _debug.cctools_debug_flags_set("all")
            _debug.cctools_debug_config_file(debug_log)
        try:
            self._muster_rules = Manager(_ports(port), name or None)
        except (OSError, MusterError) as error:
            raise Exception(f"Unable to create internal Work Queue structure: {error}") from error
        self._muster_port = self._muster_rules.core().address[1]
        self._muster_shutdown = bool(shutdown)
        #: Submitted tasks that ``wait`` has not returned, by their numbers.
        self._muster_tasks: dict[int, Task] = {}
        #: Reports that ``wait`` has received and not returned: an interrupted wait leaves one.
        self._muster_reports: list[TaskReport] = []
        #: Held while a task is submitted, so that no other thread finds a report without its task.
        self._muster_lock = threading.RLock()
        self._muster_display = status_display_interval
        self._muster_displayed = 0.0
        self._muster_executor: Executor | None = None
        self._muster_packing: Packer | None = None
        self._muster_ended = False
        _queues.add(self)
        self._muster_check_name()
        if stats_log:
            self.specify_log(stats_log)
        if transactions_log:
            self.specify_transactions_log(transactions_log)

    # -- properties

    @property
    def name(self) -> str | None:
        """The name that workers use to find the queue."""
        return self._muster_rules.name()

    @property
    def port(self) -> int:
        """The port that workers connect to."""
        return self._muster_port

    @property
    def using_ssl(self) -> bool:
        """Always true, because every connection uses mutual TLS."""
        return True

    # -- tasks

    def submit(self, task: Task) -> int:
        """Submits a task; returns its number.

        A task that has been returned may be submitted again.
        """
        if not isinstance(task, Task):
            raise TypeError(f"submit takes a Task, not {type(task).__name__}")
        if task._muster_state == wq.WORK_QUEUE_TASK_READY:
            raise ValueError(f"task {task.id} is already submitted and has not been returned yet")
        fields = task._muster_fields(self)
        submitted_us = round(time.time() * 1e6)
        with self._muster_lock:
            number, allocated = self._muster_rules.submit(fields)
            self._muster_tasks[number] = task
            task._muster_begin(number, allocated, submitted_us)
        _debug.say("task %d WAITING %s", number, task.category)
        return number

    def wait(self, timeout: float = wq.WORK_QUEUE_WAITFORTASK) -> Task | None:
        """Returns a finished task, or ``None`` if the queue is empty or no task ends within
        ``timeout`` seconds. A negative timeout waits indefinitely, and ``wait(0)`` does not block.
        """
        return self._muster_wait(None, timeout)

    def wait_for_tag(self, tag: str | None, timeout: float = wq.WORK_QUEUE_WAITFORTASK) -> Task | None:
        """Like :meth:`wait`, but only for tasks with this tag. ``None`` matches all tasks."""
        return self._muster_wait(tag, timeout)

    def _muster_wait(self, tag: str | None, timeout: float) -> Task | None:
        until = math.inf if timeout is None or timeout < 0 else time.monotonic() + timeout
        is_over = False
        while True:
            task = self._muster_find_ended(tag)
            if task is not None:
                try:
                    # No signal is handled between these two steps.
                    del self._muster_tasks[task._muster_id]
                    return task
                except KeyError:
                    # Another thread has taken it.
                    continue
            if is_over:
                return None
            is_open = self._muster_rules.wait(tag, min(_SIGNAL_INTERVAL, until - time.monotonic()), self._muster_reports)
            is_over = not is_open or time.monotonic() >= until
            self._muster_show_status()

    def _muster_find_ended(self, tag: str | None) -> Task | None:
        """Returns a task whose report was received, and leaves it in the queue."""
        with self._muster_lock:
            for report in list(self._muster_reports):
                task = self._muster_tasks.get(report.id)
                if task is None:
                    self._muster_reports.remove(report)
                elif tag is None or task.tag == tag:
                    if task._muster_state != wq.WORK_QUEUE_TASK_DONE:
                        task._muster_end(report)
                        task._muster_state = wq.WORK_QUEUE_TASK_DONE
                    _debug.say("task %d DONE %s %d", task.id, task.result_str, task.return_status)
                    return task
        return None

    def empty(self) -> bool:
        """Whether all submitted tasks have been returned."""
        return not self._muster_tasks

    def hungry(self) -> int:
        """The number of further tasks that would keep the workers busy; 0 if there are enough."""
        return self._muster_rules.hungry()

    def cancel_by_taskid(self, taskid: int) -> Task | None:
        """Cancels a task and returns it."""
        with self._muster_lock:
            task = self._muster_tasks.pop(taskid, None)
        if task is not None:
            self._muster_rules.cancel(taskid)
            task._muster_cancel()
            _debug.say("task %d CANCELED", taskid)
        return task

    def cancel_by_tasktag(self, tag: str) -> Task | None:
        """Cancels and returns one task with this tag."""
        return next((self.cancel_by_taskid(task.id) for task in list(self._muster_tasks.values()) if task.tag == tag), None)

    def cancel_by_category(self, category: str) -> list[Task]:
        """Cancels and returns all tasks in a category."""
        wanted = [task.id for task in self._muster_tasks.values() if task.category == category]
        return [task for task in map_(self.cancel_by_taskid, wanted) if task is not None]

    def task_state(self, taskid: int) -> int:
        """Returns one of ``WORK_QUEUE_TASK_*``. A task that was already returned is reported as
        unknown.
        """
        return self._muster_rules.task_state(max(0, taskid))

    # -- status

    @property
    def stats(self) -> Stats:
        """Statistics of the master. :attr:`stats_hierarchy` includes the workers of foremen."""
        return Stats(json.loads(self._muster_rules.stats(False, None)))

    @property
    def stats_hierarchy(self) -> Stats:
        """Statistics with all workers, including those of foremen."""
        return Stats(json.loads(self._muster_rules.stats(True, None)))

    def stats_category(self, category: str) -> Stats:
        """Statistics of one category."""
        return Stats(json.loads(self._muster_rules.stats(False, category)))

    def status(self, request: str) -> list[dict[str, Any]]:
        """Returns a list of dictionaries about ``queue``, ``tasks``, ``workers`` or ``categories``."""
        return list(json.loads(self._muster_rules.status(request)))

    def workers_summary(self) -> list[dict[str, Any]]:
        """Workers and foremen, grouped by their number of CPU cores."""
        return [{"cores": cores, "workers": count} for cores, count in self._muster_rules.workers_by_cores().items()]

    def estimate_capacity(self) -> int:
        """The number of tasks that the workers can run at once."""
        return int(self.stats.capacity_tasks)

    def application_info(self) -> Any:
        """Exists so that subclasses can override it. Muster does not use the value."""
        return None

    def shutdown_workers(self, n: int) -> None:
        """Only issues a warning, because workers exit by themselves after their idle timeout."""
        tell("shutdown_workers")

    # -- functions

    def map(self, fn: Callable[..., Any], seq: Iterable[Any], chunksize: int = 1) -> list[Any]:
        """Computes ``[fn(x) for x in seq]`` on workers, with ``chunksize`` items per task."""
        return list(self._muster_functions().map(fn, seq, chunksize=chunksize))

    def pair(
        self,
        fn: Callable[..., Any],
        seq1: Iterable[Any],
        seq2: Iterable[Any],
        chunksize: int = 1,
        env: str | None = None,
    ) -> list[Any]:
        """Computes ``[fn((x, y)) for x in seq1 for y in seq2]`` on workers, with ``chunksize``
        pairs per task.

        A function that requires two arguments is called as ``fn(x, y)``.
        """
        if env is not None:
            raise refuse("an environment file", "the workers' own python3 is used, or the program in their MUSTER_PYTHON")
        pairs = list(itertools.product(seq1, seq2))
        if _needs_two(fn):
            return list(self._muster_functions().map(fn, *zip(*pairs), chunksize=chunksize)) if pairs else []
        return list(self._muster_functions().map(fn, pairs, chunksize=chunksize))

    def tree_reduce(self, fn: Callable[[Any], Any], seq: Iterable[Any], chunksize: int = 2) -> Any:
        """Applies ``fn`` to lists of ``chunksize`` items until one is left."""
        if chunksize < 2:
            raise ValueError("chunksize must be at least 2")
        values = list(seq)
        if not values:
            raise ValueError("cannot reduce an empty sequence")
        executor = self._muster_functions()
        while len(values) > 1:
            chunks = [values[at : at + chunksize] for at in range(0, len(values), chunksize)]
            values = list(executor.map(fn, chunks))
        return values[0]

    def remote_map(self, fn: str, seq: Iterable[Any], coprocess: str, name: str, chunksize: int = 1) -> list[Any]:
        """Calls the coprocess function ``fn`` with ``chunksize`` items at a time, passed as the
        argument ``name``.

        The function must return a list with one value per item.
        """
        return list(itertools.chain.from_iterable(self._muster_ask(fn, list(seq), coprocess, name, chunksize)))

    def remote_pair(self, fn: str, seq1: Iterable[Any], seq2: Iterable[Any], coprocess: str, name: str, chunksize: int = 1) -> list[Any]:
        """:meth:`remote_map` for all pairs."""
        return self.remote_map(fn, itertools.product(seq1, seq2), coprocess, name, chunksize)

    def remote_tree_reduce(self, fn: str, seq: Iterable[Any], coprocess: str, name: str, chunksize: int = 2) -> Any:
        """Like :meth:`tree_reduce`, but calls a coprocess function."""
        if chunksize < 2:
            raise ValueError("chunksize must be at least 2")
        values = list(seq)
        while len(values) > 1:
            values = self._muster_ask(fn, values, coprocess, name, chunksize)
        return values[0]

    def _muster_ask(self, fn: str, values: list[Any], coprocess: str, name: str, size: int) -> list[Any]:
        """Returns the results of a coprocess's function for each part of a list."""
        parts = [values[at : at + size] for at in range(0, len(values), size)]
        tag = f"muster-{uuid.uuid4().hex}"
        results: dict[int, Any] = {}
        for part in parts:
            task = RemoteTask(fn, coprocess, **{name: part})
            task.specify_tag(tag)
            results[self.submit(task)] = None
        for _ in parts:
            ended = self.wait_for_tag(tag)
            assert ended is not None, "they have been submitted"
            if ended.result != wq.WORK_QUEUE_RESULT_SUCCESS or ended.return_status != 0:
                raise RuntimeError(f"{fn} of {coprocess}: {ended.result_str}: {ended.output}")
            answer = json.loads(ended.output or "")
            if answer.get("StatusCode", 200) != 200:
                raise RuntimeError(f"{fn} of {coprocess}: {answer['Result']}")
            results[ended.id] = answer["Result"]
        return list(results.values())

    def _muster_functions(self) -> Executor:
        if self._muster_executor is None:
            self._muster_queue = Queue.__new__(Queue)
            self._muster_queue._begin(self._muster_rules.core(), False)
            self._muster_executor = Executor(self._muster_queue, python=os.environ.get("MUSTER_PYTHON"))
        return self._muster_executor

    def _muster_packer(self) -> Packer:
        """Pickles the functions of tasks."""
        if self._muster_packing is None:
            self._muster_pickles = tempfile.TemporaryDirectory(prefix="muster-pickles-")
            self._muster_packing = Packer(self._muster_pickles.name)
        return self._muster_packing

    # -- closing

    def delete(self) -> None:
        """Closes the queue and cancels its tasks. Leaving a ``with`` block does the same."""
        if self._muster_ended:
            return
        self._muster_ended = True
        _queues.discard(self)
        if self._muster_shutdown:
            self.shutdown_workers(0)
        for task in self._muster_tasks.values():
            task._muster_cancel()
        if self._muster_executor is not None:
            self._muster_executor.kill_workers()
        if self._muster_packing is not None:
            self._muster_pickles.cleanup()
        self._muster_rules.close()

    def __repr__(self) -> str:
        name = f" {self.name}" if self.name else ""
        state = "deleted" if self._muster_ended else f"{len(self._muster_tasks)} tasks"
        return f"<WorkQueue{name} at port {self.port}, {state}>"

    def __enter__(self: Self) -> Self:
        return self

    def __exit__(self, *_: Any) -> None:
        self.delete()

    def __del__(self) -> None:
        if not getattr(self, "_muster_ended", True) and not sys.is_finalizing():
            self.delete()

    # -- internals

    def _muster_show_status(self) -> None:
        if self._muster_display and time.monotonic() - self._muster_displayed >= self._muster_display:
            self._muster_displayed = time.monotonic()
            now = self.stats
            sys.stderr.write(
                f"{now.workers_connected} workers, {now.tasks_running} tasks running, {now.tasks_waiting} waiting, {now.tasks_done} done\n"
            )


map_ = map


def _needs_two(function: Callable[..., Any]) -> bool:
    """Whether a function cannot be called with one argument, but can be with two."""
    try:
        takes = inspect.signature(function)
    except (TypeError, ValueError):
        return False
    try:
        takes.bind(None)
    except TypeError:
        with contextlib.suppress(TypeError):
            takes.bind(None, None)
            return True
    return False


def _ports(given: int | Sequence[int]) -> tuple[int, int]:
    """Returns the first and last port of a range. 0 means any port."""
    if isinstance(given, (tuple, list)):
        if len(given) != 2:
            raise TypeError("a port range must be a pair (low, high)")
        low, high = (int(port) for port in given)
        if low > high:
            raise TypeError(f"the low port {low} is above the high port {high}")
    else:
        if isinstance(given, bool) or not isinstance(given, int):
            raise TypeError(f"port must be a number or a pair of numbers, not {type(given).__name__}")
        low = high = max(0, given)
    if not 0 <= low <= high <= 65535:
        raise ValueError("a port must be from 0 to 65535")
    return low, high


@atexit.register
def _delete_all() -> None:
    for queue in list(_queues):
        queue.delete()
