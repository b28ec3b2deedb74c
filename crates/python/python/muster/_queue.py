"""The task queue, through which a script submits tasks to a master and collects results."""

from __future__ import annotations

import atexit
import functools
import json
import sys
import time
import weakref
from typing import (
    TYPE_CHECKING,
    Any,
    AsyncIterator,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    NoReturn,
    Sequence,
    TypeVar,
)

from . import _files, _options, _places
from ._core import Core, MusterError
from ._mailbox import Mailbox
from ._map_keywords import check_positional
from ._stats import Stats
from ._task import Result, Task

if TYPE_CHECKING:
    from types import TracebackType

    from typing_extensions import Concatenate, ParamSpec

    from ._amounts import Seconds, Size
    from ._core import PlannedMap
    from ._executor import Executor
    from ._map import Ensemble
    from ._workflows import Border, Graph

    Options = ParamSpec("Options")
    Made = TypeVar("Made")

    def _typed_like(_: Callable[Concatenate[Any, Options], None]) -> Callable[[Callable[..., Made]], Callable[Concatenate[Queue, Options], Made]]:
        """Tells type checkers that a method takes the arguments of a constructor."""

    def _typed_like_task(
        _: Callable[Concatenate[Any, Any, Options], None],
    ) -> Callable[[Any], Callable[Concatenate[Queue, Task | _files.Command, Options], Task]]:
        """Tells type checkers that a method takes a task, or the arguments of one."""

    _like_executor, _like_task = _typed_like(Executor.__init__), _typed_like_task(Task.__init__)
else:
    _like_executor = _like_task = lambda method: method

Self = TypeVar("Self", bound="Queue")

#: The queues that exist, oldest first.
_queues: weakref.WeakKeyDictionary[Queue, None] = weakref.WeakKeyDictionary()


class Queue:
    """A queue of tasks, each of which returns exactly one result.

    The queue's master runs on background threads of this process, so tasks make progress while your
    code is busy. A process may have many queues, and a queue is thread-safe. After ``os.fork()``,
    the child must create its own queue; using the parent's queue raises an error.

    :param project: A name under which the queue can be found and reopened. A queue with a project
        keeps a journal, so a script that reopens it gets all uncollected results. Without a
        project, the queue is deleted when it is closed.
    :param port: The port that workers connect to. 0 picks a free port, and ``None`` restricts the
        queue to this host.
    :param keys: The directory of the federation's keys. Defaults to your own key directory.
    :param catalog: Addresses of the catalog replicas with which the project registers. Defaults to
        ``MUSTER_CATALOG``.
    """

    def __init__(
        self,
        project: str | None = None,
        *,
        port: int | None = None,
        keys: str | None = None,
        catalog: str | Sequence[str] | None = None,
    ) -> None:
        kept = None if project is None else str(_places.master(_name(project)))
        host, first = ("127.0.0.1", 0) if port is None else ("0.0.0.0", port)
        core = start_master(
            project or "python",
            host=host,
            ports=(first, first),
            kept=kept,
            keys=str(keys or _places.keys()),
            register=None if project is None else str(_places.project(project)),
            catalog=_places.catalog(catalog) if project is not None else [],
        )
        self._begin(core, kept is not None)

    def _begin(self, core: Core, keeps: bool) -> None:
        self._core = core
        self._keeps = keeps
        self._local = False
        #: Whether the tasks of a map without file options run in place.
        self._maps_in_place = False
        #: Whether the master runs in another process.
        self._is_connected = False
        self._mailbox = Mailbox(core, keeps)
        # The threads do not reference the queue, so it closes when the script drops it.
        self._end = weakref.finalize(self, _close, core, not keeps)
        # At exit, the handler registered below closes the queue, because its order among the exit
        # handlers is known.
        self._end.atexit = False
        _queues[self] = None

    # -- submitting tasks

    @_like_task
    def submit(self, task: Task | _files.Command, **fields: Any) -> Task:
        """Submits a task and returns it. ``fields`` are the options of :class:`Task`.

        The master writes the task to disk shortly afterwards. Call :meth:`flush` to wait for that.

        :raises FileNotFoundError: if an input does not exist.
        """
        if not isinstance(task, Task):
            task = Task(task, **fields)
        elif fields:
            raise TypeError("submit() takes no keyword arguments with a Task: pass them to Task() instead")
        if task.id is not None and task.result is None:
            raise ValueError(f"{task!r} is already submitted and has not been returned yet")
        self._post(task, None)
        return task

    def _post(self, task: Task, number: int | None, planned: PlannedMap | None = None, producers: Iterable[Task] = ()) -> None:
        """Submits a task. The task of a map gets the ``planned`` directory, and the outputs of ``producers``."""
        awaited = [
            _files.dependency(other, option)
            for option in ("after", "after_end", "after_failure")
            for other in getattr(task, option)
            if option == "after_failure" or not _files.is_kept(other)
        ]
        if task.in_place:
            _files.await_in_place(task.inputs, awaited)
        inputs = _files.staged([] if task.in_place else _files.from_predecessors(task.inputs, task.after), awaited)
        options = task._options() if task._failure_limit is None else task._failure_limit.apply(task._options())
        if planned is not None:
            options = planned.apply(options)
            inputs += _files.merged_outputs(producers, awaited)
        task._depth = max((step + 1 for *_, step in awaited), default=0)
        self._mailbox.post(task, options, (task.words, inputs, _files.landings(task.outputs, ""), awaited), None, number)
        for source, _ in task.inputs:
            if isinstance(source, _files.TaskOutput) and source.task.result is not None:
                self._core.mark_taken(source.task.result.task_number)

    def submit_all(self, tasks: Iterable[Task]) -> list[Task]:
        """Submits several tasks, and waits until the master has stored them durably."""
        submitted = [self.submit(task) for task in tasks]
        self.flush()
        return submitted

    def flush(self) -> None:
        """Waits until the master has stored all submitted tasks durably."""
        self._core.flush()

    # -- collecting results

    def wait(self, timeout: float | None = None) -> Result | None:
        """Returns the next result, or ``None`` after ``timeout`` seconds or if there is no task to
        wait for.

        ``wait(0)`` does not block. Ctrl-C interrupts the wait immediately.
        """
        return self._mailbox.wait(None, timeout)

    def wait_for(self, task: Task, timeout: float | None = None) -> Result | None:
        """Waits for the result of one task; other results are kept. The result can be requested again.

        :raises ValueError: if the task has not been submitted.
        """
        if task.id is None:
            raise ValueError(f"{task!r} has not been submitted")
        return self._mailbox.wait({task.id}, timeout) or task.result

    def as_completed(self, tasks: Iterable[Task] | None = None, timeout: float | None = None) -> Iterator[Result]:
        """Yields results as tasks end. If you pass ``tasks``, yields only their results, including
        results that you have already collected.

        :raises TimeoutError: if results are still missing after ``timeout`` seconds.
        """
        until = None if timeout is None else time.monotonic() + timeout
        given = None if tasks is None else {task.id: task for task in tasks if task.id is not None}
        while given is None or given:
            left = None if until is None else max(0.0, until - time.monotonic())
            result = self._mailbox.wait(given, left)
            if result is None:
                break
            if given is not None:
                given.pop(result.id, None)
            yield result
        had = [task for task in (given or {}).values() if task.result is not None]
        yield from (task.result for task in had if task.result is not None)
        unfinished = (len(self) if given is None else len(given)) - len(had)
        if unfinished > 0:
            raise TimeoutError(f"timed out with {unfinished} of the tasks unfinished")

    async def wait_async(self, timeout: float | None = None) -> Result | None:
        """Like :meth:`wait`, but for ``asyncio``. It does not block the event loop."""
        import asyncio

        loop = asyncio.get_running_loop()
        until = None if timeout is None else loop.time() + timeout
        bell = asyncio.Event()
        ring = functools.partial(loop.call_soon_threadsafe, bell.set)
        try:
            self._mailbox.bells.add(ring)
            while True:
                bell.clear()
                # A coroutine that is cancelled while it waits has taken no result.
                number, is_open = self._mailbox.look(None)
                if number is not None:
                    result = self._mailbox.claim(number)
                    if result is None:
                        continue
                    return result
                if not is_open:
                    return None
                try:
                    await asyncio.wait_for(bell.wait(), None if until is None else until - loop.time())
                except asyncio.TimeoutError:
                    return None
        finally:
            self._mailbox.bells.discard(ring)

    async def __aiter__(self) -> AsyncIterator[Result]:
        while True:
            result = await self.wait_async()
            if result is None:
                return
            yield result

    # -- the rest

    def map(self, command: _files.Command, *values: NoReturn, **fields: Any) -> Ensemble:
        """Runs ``command`` for every value of its parameters; see :func:`muster.map`."""
        from ._map import Ensemble

        check_positional(command, values)
        return Ensemble(self, command, fields)

    @_like_executor
    def executor(
        self,
        max_workers: int | None = None,
        *,
        initializer: Callable[..., object] | None = None,
        initargs: tuple[Any, ...] = (),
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
        **others: Any,
    ) -> Executor:
        """Returns a :class:`muster.Executor` that runs Python functions on this queue. See that
        class for the arguments.
        """
        from ._executor import Executor

        return Executor(
            self,
            max_workers=max_workers,
            initializer=initializer,
            initargs=initargs,
            python=python,
            cores=cores,
            memory=memory,
            disk=disk,
            gpus=gpus,
            env=env,
            priority=priority,
            retries=retries,
            time_limit=time_limit,
            category=category,
            **others,
        )

    def graph(self) -> Graph:
        """Returns a :class:`muster.Graph` for tasks that depend on each other."""
        from ._workflows import Graph

        return Graph(self)

    def all_pairs(
        self, func: Callable[[Any, Any], Any], a: Iterable[Any], b: Iterable[Any] | None = None, *, symmetric: bool = False
    ) -> Any:
        """Returns a table of ``func(x, y)`` for each ``x`` in ``a`` and ``y`` in ``b``. ``b``
        defaults to ``a``.

        Numeric results are returned as a NumPy array if NumPy is installed. With ``symmetric``,
        each pair is computed only once. To compare files with an external program, use
        ``muster allpairs``.
        """
        from ._workflows import all_pairs

        if symmetric and b is not None:
            raise ValueError("symmetric=True compares one set with itself: leave out b")
        return all_pairs(self, func, a, b, symmetric)

    def wavefront(self, func: Callable[..., Any], x: int, y: int, border: Border) -> Any:
        """Returns a table with ``x`` columns and ``y`` rows in which each cell depends on its neighbours.

        :param func: Called as ``func(x, y, left, below, diagonal)`` with the cell's coordinates and
            its neighbours' values.
        :param border: The values of the cells where ``x`` or ``y`` is 0, as a function of the
            coordinates or a mapping keyed by ``(x, y)``.
        """
        from ._workflows import wavefront

        return wavefront(self, func, (x, y), border)

    def cancel(self, *tasks: Task, tag: Any = None) -> int:
        """Cancels the given tasks, the tasks with a tag, or all tasks if called without arguments.
        Returns how many were unfinished.

        Each cancelled task still produces a result, with the status ``cancelled``.
        """
        numbers = self._select(tasks, tag)
        return self._core.cancel(numbers) if numbers else 0

    def update(self, *tasks: Task, tag: Any = None, **options: Any) -> int:
        """Changes tasks like ``muster update``, for example with ``memory="8G"``, ``hold=True`` or ``release=True``.
        Selects tasks like :meth:`cancel`, and returns how many were unfinished.
        """
        return self._core.update(self._select(tasks, tag), list(_options.settings((), options.items())))

    def _select(self, tasks: tuple[Task, ...], tag: Any) -> list[int]:
        if tasks:
            return [task.id for task in tasks if task.id is not None and task.result is None]
        return [n for n, task in list(self._mailbox.tasks.items()) if tag is None or task.tag == tag]

    def running(self) -> list[Task]:
        """Returns the tasks submitted by this process that are assigned to a worker."""
        tasks = dict(self._mailbox.tasks)
        return [tasks[number] for number in self._core.find_running(list(tasks))] if tasks else []

    def empty(self) -> bool:
        """Whether the results of all tasks have been returned."""
        return len(self._mailbox) == 0

    def __len__(self) -> int:
        return len(self._mailbox)

    @property
    def is_local(self) -> bool:
        """Whether all its workers are children of this process."""
        return self._local

    def __bool__(self) -> bool:
        return True

    def stats(self) -> Stats:
        """Returns the status: tasks, workers, sites, lost attempts."""
        return Stats(json.loads(self._core.status()))

    def events(self) -> Iterator[dict[str, Any]]:
        """Yields the events of the project so far, oldest first, as ``muster events`` prints them.

        :raises MusterError: if the queue has no project, so that there is no event log.
        """
        position: tuple[int, int, int] | None = (0, 0, 0)
        while position is not None:
            text, position = self._core.events(position)
            yield from (json.loads(line) for line in text.split("\n") if line)

    def explain(self, task: Task) -> list[str]:
        """Explains why a task is not running, or returns its history."""
        return [] if task.id is None else self._core.explain(task.id)

    @property
    def address(self) -> str:
        """The address that workers and foremen connect to."""
        host, port = self._core.address
        return f"{host}:{port}"

    @property
    def port(self) -> int:
        """The port of :attr:`address`."""
        return self._core.address[1]

    def close(self) -> None:
        """Closes the queue. If it has a project, its tasks are kept for the next script that opens
        it. Otherwise they are cancelled.

        Closing also releases the task keys of collected results, unless the script is exiting
        because of an exception.
        """
        # During interpreter exit, calling a finalizer does nothing, but detaching it still works.
        if self._end.detach() is not None:
            _close(self._core, not self._keeps)

    def __repr__(self) -> str:
        state = "closed" if self._end is None or not self._end.alive else f"{len(self)} tasks"
        return f"<{type(self).__name__} at {self.address}, {state}>"

    def __enter__(self: Self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()


def connect(
    project: str,
    *,
    keys: str | None = None,
    catalog: str | Sequence[str] | None = None,
    patience: float | None = None,
) -> Queue:
    """Connects to a running master and returns its queue.

    :param project: The master's ``HOST:PORT``, or the name of a project that is in the catalog or
        that you run on this host.
    :param keys: The directory of the federation's keys. Defaults to your own key directory.
    :param catalog: Addresses of the catalog replicas. Defaults to ``MUSTER_CATALOG``.
    :param patience: Seconds to wait for an unreachable master before failing. The default is one
        minute for the first connection and 15 minutes afterwards, as on the command line. An
        explicit value also limits the wait for the catalog's first answer.
    :raises ConnectionError: if the master cannot be reached or refuses the connection.
    """
    keys = str(keys or _places.keys())
    queue = Queue.__new__(Queue)
    core = Core.connect(project, keys, _places.catalog(catalog), patience)
    queue._begin(core, False)
    queue._is_connected = True
    return queue


def newest_queue() -> Queue | None:
    """Returns the newest queue that is still open."""
    return next((queue for queue in reversed(list(_queues)) if queue._end.alive), None)


def _name(project: str) -> str:
    if not isinstance(project, str):
        raise TypeError(f"project must be a string, not {type(project).__name__}")
    if (
        not project
        or len(project) > 64
        or project[0] in ".-"
        or not project.replace("_", "a").replace("-", "a").replace(".", "a").isalnum()
        or not project.isascii()
    ):
        raise ValueError(
            f"{project!r} is not a valid project name: use 1 to 64 characters of A-Z a-z 0-9 . _ -, and do not start with - or ."
        )
    return project


def start_master(project: str, **fields: Any) -> Core:
    """Starts a master in this process and connects to it. By default, the master accepts only local
    connections and has its own keys.
    """
    defaults: dict[str, Any] = {"host": "127.0.0.1", "ports": (0, 0), "kept": None, "keys": None, "register": None, "catalog": []}
    return Core.open({"project": project, "base": str(_places.queues()), **defaults, **fields})


def has_failed() -> bool:
    """Whether the script is handling an exception or exiting because of one."""
    error = sys.exc_info()[1]
    if error is None and not hasattr(sys, "ps1"):
        error = getattr(sys, "last_value", None)
    if isinstance(error, SystemExit):
        return error.code not in (0, None)
    return error is not None and not isinstance(error, GeneratorExit)


def _close(core: Core, kill: bool) -> None:
    try:
        if has_failed():
            core.keep_keys()
        core.close(kill)
    except (MusterError, OSError):
        # There is no way to handle it.
        pass


@atexit.register
def _close_all() -> None:
    for queue in list(_queues):
        queue.close()
