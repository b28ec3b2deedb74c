"""Implements ``map``, which runs a command for every combination of parameter values."""

from __future__ import annotations

import math
import os
import warnings
from typing import TYPE_CHECKING, Any, Iterable, Iterator, Mapping, NoReturn

from . import _files
from ._map_keywords import check_positional, project_keywords, warn
from ._map_run import MapCall
from ._progress import track
from ._task import Result, Task, TaskFailed

if TYPE_CHECKING:
    from ._files import Command
    from ._queue import Queue


class Ensemble:
    """The tasks of one ``map`` call. Iterate over the ensemble to get results as tasks end, or call
    :meth:`results` to get them in task order.

    >>> with muster.Federation.local() as federation:
    ...     for result in federation.map("sha256sum {file} > sum", file=glob("*.dat"), output="sum"):
    ...         print(result.tag["file"], result.outputs["sum"])

    :param queue: The queue that runs the tasks.
    :param command: A shell command or a list of arguments, with the same placeholders as on the
        command line. ``{name}`` is the value of a parameter, ``{name.}`` the value without its
        extension, ``{name/}`` its base name, ``{name//}`` its directory, and ``{name/.}`` its base
        name without the extension. ``{}`` is all values, and ``{#}`` is the task number, starting
        at 1. ``{name:.2f}`` formats a value like :func:`format`. Other braces are left unchanged.
        In a shell command, values are quoted for you.
    :param fields: Parameters, each a list or a single value, and options of :class:`muster.Task`,
        whose strings may also contain placeholders.

    Without file options, a task computes what its command computes when you type it, as with ``muster run``.
    In a local federation it runs in the current directory. In a project it gets a copy of the directory, and
    returns every new or changed file. ``input``, ``sandbox`` and ``output`` narrow this.

    Muster creates one task per combination of values. This includes parameters that the command
    does not use, for example ``run=[1, 2, 3]``. With ``link=True``, the values are paired as by
    ``zip`` instead. You can also pass ``cases``, a list of mappings or a data frame with one row
    per task. If a value is the path of a file, the file is uploaded. With ``after_each``, each task
    waits for the task at the same position in another ensemble or list. If the command names an output
    of a task in ``after`` or ``after_each``, the file comes from that task.

    Outputs are downloaded to ``output_dir``. Without that option, outputs that contain a
    placeholder or are ``"."``, and those of a single task, are downloaded under their own names. Otherwise, each
    ``map`` call gets its own directory in ``muster-results``, which its results point to, and ``muster-run/{#}``
    holds hard links to the files of the newest call. ``muster retry`` does not update these links.

    With ``max_fails=3`` or ``max_fails="5%"``, the remaining tasks are cancelled when more tasks than that have failed.

    Each call is recorded, like ``muster run``. With ``resume=True``, only the tasks run that are new, have
    not succeeded, or whose inputs or outputs have changed. The other tasks return their earlier results, and
    tasks that a project still has are continued. ``step="NAME"`` does the same, and names the call like
    ``muster run --step``.

    A parameter may have the name of one of these options: ``input``, ``unpack``, ``url``, ``piece``, ``output``,
    ``output_on_success``, ``output_on_failure``, ``output_at_site``, ``output_to``, ``allocation``, ``jobs``, ``delay``, ``feature``,
    ``checkpoint_every``, ``keep_failed``, ``speculate``, ``side_effects``, ``env_all``, ``shell``, ``after_each``, ``after_end``,
    ``after_failure``, ``exclude``, ``exclude_input``, ``nodes``, ``sandbox``, ``resume``, ``step``, ``max_fails`` and ``input_from``. Such a keyword
    is a parameter if a placeholder uses it, or if it has a list where the option takes one value. ``{}`` uses all keywords, so
    write ``{name}`` in a command that has these options. Lists of files are named ``inputs`` and ``outputs``.
    """

    def __init__(self, queue: Queue, command: Command, fields: Mapping[str, Any]) -> None:
        for name in project_keywords(command, fields):
            message = f"{name}= is treated as a parameter, and the tasks run on this queue; to choose a project, use muster.map()"
            warnings.warn(message, stacklevel=3)
        self._submit(queue, MapCall(command, fields, queue._maps_in_place))

    def _submit(self, queue: Queue, call: MapCall) -> None:
        self._queue = queue
        #: The tasks, in the order of the parameters.
        self.tasks: list[Task] = call.tasks
        self._planned = call.planned
        call.submit(queue)

    def __len__(self) -> int:
        return len(self.tasks)

    def __iter__(self) -> Iterator[Result]:
        yield from self._queue.as_completed(self.tasks)
        self._warn_of_results()

    def progress(self, label: str = "tasks") -> Iterator[Result]:
        """Iterates over the results while showing progress in the terminal or notebook."""
        return track(iter(self), len(self.tasks), label)

    def results(self, timeout: float | None = None) -> list[Result]:
        """Waits for all results, and returns them in task order.

        :raises TimeoutError: if results are still missing after ``timeout`` seconds.
        """
        by_number = {result.id: result for result in self._queue.as_completed(self.tasks, timeout)}
        self._warn_of_results()
        return [by_number.get(task.id or 0) or _known(task) for task in self.tasks]

    def _results_with_progress(self) -> list[Result]:
        for _ in track(self._queue.as_completed(self.tasks), len(self.tasks)):
            pass
        self._warn_of_results()
        return [_known(task) for task in self.tasks]

    def check(self) -> list[Result]:
        """Waits for all results, and returns them in task order.

        :raises TaskFailed: for the first task that failed.
        """
        return [result.check() for result in self.results()]

    def cancel(self) -> int:
        """Cancels the unfinished tasks, and returns how many there were."""
        return self._queue.cancel(*self.tasks)

    def to_pandas(self) -> Any:
        """Returns a data frame with one row per task, including a column per parameter."""
        return to_pandas(self.results())

    def _warn_of_results(self) -> None:
        """Issues the warnings about the results, at most once."""
        planned, self._planned = self._planned, None
        if planned is not None and not all(_files.is_kept(task) for task in self.tasks):
            for row, task in enumerate(self.tasks, 1):
                if task.result is not None:
                    planned.add_result(row, task.result._outcome)
            warn(planned.notes())

    def __repr__(self) -> str:
        ended = sum(task.result is not None for task in self.tasks)
        return f"<Ensemble of {len(self.tasks)} tasks, {ended} ended>"


def map(command: Command, *values: NoReturn, sites: int = 1, workers: int | None = None, **fields: Any) -> list[Result]:
    """Runs ``command`` for every value of its parameters and returns the results in order.

    By default, the tasks run in a temporary federation on this host. Pass ``on="lab"`` or
    ``project="lab"`` to submit them to a running project instead. If the command has a placeholder
    named ``on`` or ``project``, that keyword is an ordinary parameter. Progress is shown in a
    terminal or notebook.

    >>> results = muster.map("gzip -c {file} > {file}.gz", file=glob("*.dat"), output="{file}.gz")

    ``{file}`` is a placeholder for each value of the keyword ``file``. :class:`muster.Ensemble` lists
    the other placeholders. To run a Python function, use :class:`muster.Executor`.

    :param sites: See :meth:`muster.Federation.local`, which also describes ``workers``.
    :param fields: See :class:`muster.Ensemble`.
    """
    from ._federation import Federation
    from ._queue import connect

    check_positional(command, values)
    projects = {fields.pop(name) for name in project_keywords(command, fields)} - {None}
    if len(projects) > 1 or projects and (sites != 1 or workers is not None):
        raise ValueError("give either one project (on= or project=) or the size of a local federation (sites=, workers=)")
    ensemble, call = Ensemble.__new__(Ensemble), MapCall(command, fields, not projects and sites <= 1)
    if projects:
        with connect(projects.pop()) as queue:
            ensemble._submit(queue, call)
            try:
                return ensemble._results_with_progress()
            except KeyboardInterrupt:
                ensemble.cancel()
                raise
    # Each worker is large enough for any task.
    cores = math.ceil(max((task._options().cores for task in call.tasks), default=1))
    default = (os.cpu_count() or 1) // workers if workers else 1
    with Federation.local(sites=sites, workers=workers, cores=cores if cores > max(default, 1) else None) as federation:
        ensemble._submit(federation, call)
        return ensemble._results_with_progress()


def to_pandas(results: Iterable[Result]) -> Any:
    """Returns a pandas data frame with one row per result. If a parameter has the name of one of
    Muster's columns, such as ``id``, Muster's column is called ``muster_id``.

    :raises ImportError: if pandas is not installed.
    """
    try:
        import pandas
    except ImportError as error:
        raise ImportError("to_pandas() needs pandas: pip install pandas") from error
    rows = [result.row() for result in results]
    tags: list[Mapping[str, Any]] = [row.pop("tag") if isinstance(row["tag"], Mapping) else {} for row in rows]
    taken = {name for tag in tags for name in tag}
    rows = [{**tag, **{_free_name(name, taken): value for name, value in row.items()}} for tag, row in zip(tags, rows)]
    return pandas.DataFrame(rows)


def _free_name(name: str, taken: set[str]) -> str:
    return _free_name(f"muster_{name}", taken) if name in taken else name


def _known(task: Task) -> Result:
    assert task.result is not None, "as_completed ends when all have come"
    return task.result


__all__ = ["Ensemble", "TaskFailed", "map", "to_pandas"]
