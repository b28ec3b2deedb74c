"""Task graphs, and the All-Pairs and Wavefront patterns for Python functions."""

from __future__ import annotations

import importlib
import time
from typing import TYPE_CHECKING, Any, Callable, Iterable, Iterator, Mapping, Sequence, Union

from ._task import Result, Task, TaskFailed

if TYPE_CHECKING:
    from ._queue import Queue

#: The border cells of a wavefront: a function of the coordinates, or a mapping keyed by them.
Border = Union[Callable[[int, int], Any], Mapping["tuple[int, int]", Any]]

#: The target duration of a call, used to choose how many cells each call computes.
_CALL_SECONDS = 0.5


class Graph:
    """A graph of dependent tasks. A task can depend on any task that was added before it.

    >>> graph = queue.graph()                                           # doctest: +SKIP
    >>> first = graph.add("date > now", outputs="now")                  # doctest: +SKIP
    >>> graph.add("wc -c now", inputs=first)                            # doctest: +SKIP
    >>> results = graph.run()                                           # doctest: +SKIP
    """

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        #: The tasks, in the order in which they were added.
        self.tasks: list[Task] = []

    def add(self, task: Task | str | Sequence[str], **fields: Any) -> Task:
        """Adds a task. ``fields`` are the options of :class:`Task`, for example ``after`` and
        ``inputs``.
        """
        task = task if isinstance(task, Task) else Task(task, **fields)
        self.tasks.append(task)
        return task

    def run(self, check: bool = True) -> list[Result]:
        """Submits all tasks, waits for them, and returns their results in task order.

        :raises TaskFailed: for the first failure that was not caused by a failed dependency,
            unless ``check`` is false.
        """
        self._queue.submit_all(self.tasks)
        results = {result.id: result for result in self._queue.as_completed(self.tasks)}
        ordered = [results[task.id] for task in self.tasks if task.id is not None]
        failed = [result for result in ordered if not result.ok]
        if check and failed:
            raise TaskFailed(next((result for result in failed if result.status != "dependency"), failed[0]))
        return ordered

    def __len__(self) -> int:
        return len(self.tasks)


def all_pairs(queue: Queue, func: Callable[[Any, Any], Any], a: Iterable[Any], b: Iterable[Any] | None, symmetric: bool) -> Any:
    """See :meth:`muster.Queue.all_pairs`."""
    first = list(a)
    second = first if b is None else list(b)
    table: list[list[Any]] = [[None] * len(second) for _ in first]
    with queue.executor(category="all_pairs") as executor:
        for (row, column), values in _computed(executor, func, (first, second), symmetric):
            for distance, value in enumerate(values):
                table[row][column + distance] = value
                if symmetric:
                    table[column + distance][row] = value
    return _array(table)


def _computed(executor: Any, func: Callable[[Any, Any], Any], sets: tuple[list[Any], list[Any]], symmetric: bool) -> Iterator[Any]:
    """Yields row segments with their positions. The first call measures the function's run time."""
    first, second = sets
    calls, seconds = [], None
    for row, member in enumerate(first):
        column = row if symmetric else 0
        while column < len(second):
            if seconds is None:
                seconds, values = executor.submit(_row, func, member, second[column : column + 1]).result()
                yield (row, column), values
                column += 1
                continue
            size = max(1, min(len(second), int(_CALL_SECONDS / max(seconds, 1e-6))))
            calls.append(((row, column), executor.submit(_row, func, member, second[column : column + size])))
            column += size
    for place, call in calls:
        yield place, call.result()[1]


def _row(func: Callable[[Any, Any], Any], member: Any, others: list[Any]) -> tuple[float, list[Any]]:
    start = time.perf_counter()
    values = [func(member, other) for other in others]
    return (time.perf_counter() - start) / len(others), values


def wavefront(queue: Queue, func: Callable[..., Any], size: tuple[int, int], border: Border) -> Any:
    """See :meth:`muster.Queue.wavefront`."""
    columns, rows = size
    value = border if callable(border) else lambda x, y: border[x, y]
    table: dict[tuple[int, int], Any] = {(x, 0): value(x, 0) for x in range(columns + 1)}
    table.update({(0, y): value(0, y) for y in range(rows + 1)})
    with queue.executor(category="wavefront") as executor:
        seconds, _ = executor.submit(_block, func, (1, 1, 1, 1), _edges(table, (1, 1, 1, 1))).result()
        # Large blocks would wait for each other.
        side = max(1, min(int((_CALL_SECONDS / max(seconds, 1e-6)) ** 0.5), min(columns, rows) // 8))
        across, up = -(-columns // side), -(-rows // side)
        for diagonal in range(across + up - 1):
            calls = []
            for i in range(max(0, diagonal - up + 1), min(across, diagonal + 1)):
                x, y = i * side + 1, (diagonal - i) * side + 1
                block = x, y, min(side, columns - x + 1), min(side, rows - y + 1)
                calls.append(executor.submit(_block, func, block, _edges(table, block)))
            for call in calls:
                table.update(call.result()[1])
    return _array([[table[x, y] for y in range(1, rows + 1)] for x in range(1, columns + 1)])


def _edges(table: dict[tuple[int, int], Any], block: tuple[int, int, int, int]) -> dict[tuple[int, int], Any]:
    x, y, width, height = block
    places = [(column, y - 1) for column in range(x - 1, x + width)] + [(x - 1, row) for row in range(y, y + height)]
    return {place: table[place] for place in places}


def _block(
    func: Callable[..., Any], block: tuple[int, int, int, int], edges: dict[tuple[int, int], Any]
) -> tuple[float, dict[tuple[int, int], Any]]:
    x, y, width, height = block
    start = time.perf_counter()
    known, computed = dict(edges), {}
    for row in range(y, y + height):
        for column in range(x, x + width):
            value = func(column, row, known[column - 1, row], known[column, row - 1], known[column - 1, row - 1])
            known[column, row] = computed[column, row] = value
    return (time.perf_counter() - start) / (width * height), computed


def _array(table: list[list[Any]]) -> Any:
    """Returns a NumPy array if NumPy is installed and the values are numbers, otherwise lists."""
    try:
        numpy: Any = importlib.import_module("numpy")
    except ImportError:
        return table
    try:
        return numpy.array(table, dtype=float)
    except (TypeError, ValueError):
        return table
