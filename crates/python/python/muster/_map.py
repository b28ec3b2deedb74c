"""One command for every value of its parameters."""

from __future__ import annotations

import inspect
import itertools
import os
import re
import warnings
from typing import TYPE_CHECKING, Any, Iterable, Iterator, Mapping, Sequence

from . import _files
from ._core import Pattern, find_matches, goes_along
from ._progress import track
from ._task import Result, Task, TaskFailed, meant

if TYPE_CHECKING:
    from ._queue import Queue

#: Arguments of ``map`` that are fields of every task; all others are parameters.
_FIELDS = frozenset(inspect.signature(Task.__init__).parameters) - {"self", "command"}

#: The directory of outputs whose names are the same for all tasks.
_OUTPUT_DIR = "muster-run/{#}"


class Ensemble:
    """The tasks of one ``map``: iterate over it for results as they come, or take :meth:`results` in order.

    >>> with muster.Federation.local() as federation:
    ...     for result in federation.map("sha256sum {file} > sum", file=glob("*.dat"), outputs=["sum"]):
    ...         print(result.tag["file"], result.outputs["sum"])

    :param queue: Where the tasks run.
    :param command: A text for the shell or a list of words. In both, ``{name}`` stands for the value of a parameter,
        ``{name.}`` for it without its extension, ``{name/}`` for its base name, ``{name//}`` for its directory,
        ``{name/.}`` for its base name without extension, ``{}`` for all values and ``{#}`` for the number of the task, from
        1 on: the placeholders of the command line. Other braces stay as they are. In a text, each value stays one word.
    :param fields: Parameters, each a list of values or a single one, and the fields of :class:`muster.Task`, in which
        ``inputs``, ``outputs``, ``env``, ``prefer``, ``category`` and ``tag`` may hold placeholders as well. There is a
        task for each combination of values, also of parameters that the command does not name, such as ``run=[1, 2, 3]``; with ``link=True`` for the first values of all, the second ones and so on.
        ``cases`` is a list of mappings (or a data frame) to be used instead. A value that is the path of a file goes
        along as an input. Outputs go below ``output_dir``: by default where their names say if they hold a
        placeholder, else below ``muster-run/{#}``.
    """

    def __init__(self, queue: Queue, command: str | Sequence[str], fields: Mapping[str, Any]) -> None:
        given = dict(fields)
        link = bool(given.pop("link", False))
        cases = given.pop("cases", None)
        output_dir = given.pop("output_dir", None)
        common = {name: given.pop(name) for name in list(given) if name in _FIELDS}
        rows = _rows(given, cases, link)
        names = [str(name) for name in rows[0]] if rows else []
        pattern = Pattern(_text(command), names)
        _check_names(command, names, common, output_dir)
        self._queue = queue
        #: The tasks, in the order of the parameters.
        self.tasks: list[Task] = [
            _task(pattern, _Row(pattern, number, row), common, output_dir, len(rows)) for number, row in enumerate(rows, 1)
        ]
        self._directory = os.getcwd()
        #: The patterns of outputs that are not checked yet, each with its filled text for every task.
        self._patterns = {
            name: [_Row(pattern, number, row).fill(name) for number, row in enumerate(rows, 1)]
            for name in _files.outputs(common.get("outputs"))
            if _files.is_pattern(name)
        }
        for task in self.tasks:
            queue.submit(task)

    def __len__(self) -> int:
        return len(self.tasks)

    def __iter__(self) -> Iterator[Result]:
        yield from self._queue.as_completed(self.tasks)
        self._warn_of_unmatched()

    def progress(self, label: str = "tasks") -> Iterator[Result]:
        """Iterates as usual, and shows in the terminal or notebook how far it is."""
        return track(iter(self), len(self.tasks), label)

    def results(self, timeout: float | None = None) -> list[Result]:
        """All results, in the order of the tasks.

        :raises TimeoutError: if some are missing after ``timeout`` seconds.
        """
        by_number = {result.id: result for result in self._queue.as_completed(self.tasks, timeout)}
        self._warn_of_unmatched()
        return [by_number.get(task.id or 0) or _known(task) for task in self.tasks]

    def check(self) -> list[Result]:
        """All results, in the order of the tasks.

        :raises TaskFailed: for the first task that did not do what it should.
        """
        return [result.check() for result in self.results()]

    def cancel(self) -> int:
        """Cancels those that have not ended; returns how many."""
        return self._queue.cancel(*self.tasks)

    def to_pandas(self) -> Any:
        """All results as a data frame, a row for each task, with a column for each parameter."""
        return to_pandas(self.results())

    def _warn_of_unmatched(self) -> None:
        """Warns once of each pattern that has matched nothing, unless all tasks have failed."""
        patterns, self._patterns = self._patterns, {}
        for pattern, names in patterns.items():
            ran = [(task.result, os.path.normpath(name)) for task, name in zip(self.tasks, names) if task.result and task.result.worker]
            if not any(result.ok for result, _ in ran):
                continue
            if self.tasks[0].in_place:
                has_matched = any(_may_match(name, self._directory) for name in {name for _, name in ran})
            else:
                has_matched = any(name not in result._outcome.unmatched for result, name in ran)
            if not has_matched:
                warnings.warn(f"the output pattern {pattern!r} matched nothing in any task", stacklevel=3)

    def __repr__(self) -> str:
        ended = sum(task.result is not None for task in self.tasks)
        return f"<Ensemble of {len(self.tasks)} tasks, {ended} ended>"


def map(command: str | Sequence[str], *, sites: int = 1, workers: int | None = None, **fields: Any) -> list[Result]:
    """Runs ``command`` for every value of its parameters on a federation of its own, and returns the results in order.

    :param sites: As for :meth:`muster.Federation.local`, like ``workers``.
    :param fields: As for :class:`muster.Ensemble`.
    """
    from ._federation import Federation

    with Federation.local(sites=sites, workers=workers) as federation:
        ensemble: Ensemble = federation.map(command, **fields)
        return ensemble.results()


def to_pandas(results: Iterable[Result]) -> Any:
    """Results as a data frame of pandas, a row for each.

    :raises ImportError: if pandas is not installed.
    """
    try:
        import pandas
    except ImportError as error:
        raise ImportError("to_pandas() needs pandas: pip install pandas") from error
    rows = []
    for result in results:
        row = result.row()
        if isinstance(row["tag"], Mapping):
            row = {**row.pop("tag"), **row}
        rows.append(row)
    return pandas.DataFrame(rows)


def _may_match(pattern: str, directory: str) -> bool:
    try:
        return bool(find_matches(pattern, directory, "."))
    except OSError:
        return True


def _known(task: Task) -> Result:
    assert task.result is not None, "as_completed ends when all have come"
    return task.result


def _rows(parameters: Mapping[str, Any], cases: Any, link: bool) -> list[dict[str, Any]]:
    if cases is not None:
        if parameters:
            names = ", ".join(sorted(parameters))
            raise TypeError(f"parameters are given by cases, or by name, not both: {names}")
        if hasattr(cases, "to_dict"):
            cases = cases.to_dict("records")
        return [dict(case) for case in cases]
    values = {name: _values(value) for name, value in parameters.items()}
    if link:
        lengths = {name: len(value) for name, value in values.items()}
        if len(set(lengths.values())) > 1:
            told = ", ".join(f"{name} has {length}" for name, length in lengths.items())
            raise ValueError(f"with link=True all parameters have as many values: {told}")
        combinations: Iterable[tuple[Any, ...]] = zip(*values.values()) if values else [()]
    else:
        combinations = itertools.product(*values.values())
    return [dict(zip(values, combination)) for combination in combinations]


def _values(value: Any) -> list[Any]:
    if isinstance(value, (str, bytes, os.PathLike)) or not isinstance(value, Iterable):
        return [value]
    return list(value)


def _check_names(command: str | Sequence[str], names: list[str], *others: Any) -> None:
    """Raises an error for a parameter without a placeholder whose name resembles a field of tasks."""
    texts = [*_texts(command), *_texts(others)]
    has_all = any(re.search(r"\{[-+./\d]*\}", text) for text in texts)
    unnamed = [name for name in names if not any(re.search(r"\{" + re.escape(name) + r"[+./]*\}", text) for text in texts)]
    for name in () if has_all else unnamed:
        field = meant(name, _FIELDS | {"cases", "link", "output_dir"})
        if field is not None:
            raise TypeError(
                f"map() got an unexpected keyword argument {name!r}: did you mean {field!r}? A parameter stands in the command as {{{name}}}"
            )
    if unnamed == names and not has_all and any(re.search(r"\{[A-Za-z_]\w*[+./]*\}", text) for text in _texts(command)):
        for name in names:
            raise TypeError(f"{name!r} is neither a field of a task nor a parameter that the command names")


def _texts(value: Any) -> Iterator[str]:
    """Yields the texts in lists and mappings."""
    if isinstance(value, (str, os.PathLike)):
        yield str(value)
    elif isinstance(value, Mapping):
        yield from itertools.chain.from_iterable(_texts(part) for item in value.items() for part in item)
    elif isinstance(value, (list, tuple)):
        yield from itertools.chain.from_iterable(_texts(part) for part in value)


def _text(command: str | Sequence[str]) -> str | list[str]:
    if isinstance(command, str):
        return command
    if isinstance(command, (bytes, bytearray)):
        raise TypeError("command is a text or a list of texts, not bytes")
    return [os.fspath(word) if isinstance(word, os.PathLike) else word for word in command]


class _Row:
    """The values of one task's parameters, which fill placeholders."""

    def __init__(self, pattern: Pattern, number: int, values: Mapping[Any, Any]) -> None:
        self._pattern = pattern
        self.number = number
        self.values = {str(name): value for name, value in values.items()}
        self._words = [os.fspath(value) if isinstance(value, os.PathLike) else str(value) for value in self.values.values()]

    def fill(self, value: Any) -> Any:
        """Returns the value with its placeholders filled, also in lists, tuples and mappings."""
        if isinstance(value, str):
            return self._pattern.fill_text(value, self.number, self._words) if "{" in value else value
        if isinstance(value, Mapping):
            return {self.fill(key): self.fill(item) for key, item in value.items()}
        if isinstance(value, (list, tuple)):
            return type(value)(self.fill(item) for item in value)
        return value


def _task(pattern: Pattern, row: _Row, common: Mapping[str, Any], output_dir: str | None, count: int) -> Task:
    fields = {name: row.fill(value) for name, value in common.items()}
    inputs = _files.inputs(fields.pop("inputs", None))
    known = {name for _, name in inputs}
    words = []
    for value in row.values.values():
        words.append(_inside(value))
        if _is_file(value) and words[-1] not in known:
            known.add(words[-1])
            inputs.append((os.fspath(value), words[-1]))
    outputs = _files.outputs(fields.pop("outputs", None))
    holes = _holes(pattern, common.get("outputs"))
    if output_dir is None:
        output_dir = _OUTPUT_DIR if count > 1 and not holes else "."
    elif count > 1 and outputs and not holes and not pattern.fills(output_dir):
        raise ValueError(
            "every task would bring back the same files and only the last would be left; "
            "put a placeholder into outputs or output_dir, such as {#}"
        )
    base = row.fill(output_dir).replace("{#}", str(row.number))
    fields.setdefault("tag", row.values)
    command = pattern.fill(row.number, words)
    task = Task(command, outputs={name: path or os.path.join(base, name) for name, path in outputs.items()}, **fields)
    task.inputs = inputs
    return task


def _inside(value: Any) -> str:
    """Returns the name of a value in the sandbox."""
    return _files.name_of(os.fspath(value)) if _is_file(value) else str(value)


def _is_file(value: Any) -> bool:
    """Whether a value is a file or directory that is sent with the task."""
    if not isinstance(value, (str, os.PathLike)):
        return False
    goes = goes_along(value)
    if goes is False:
        warnings.warn(f"{value} is too large to go along by itself: name it in inputs, or use in_place=True", stacklevel=2)
    return bool(goes)


def _holes(pattern: Pattern, outputs: Any) -> bool:
    if outputs is None:
        return False
    if isinstance(outputs, Mapping):
        names: list[Any] = [value if value is not None else name for name, value in outputs.items()]
    else:
        names = [outputs] if isinstance(outputs, (str, os.PathLike)) else list(outputs)
    return all(pattern.fills(os.fspath(name)) for name in names)


__all__ = ["Ensemble", "TaskFailed", "map", "to_pandas"]
