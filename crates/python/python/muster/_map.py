"""Implements ``map``, which runs a command for every combination of parameter values."""

from __future__ import annotations

import inspect
import itertools
import math
import os
import re
import sys
import time
import warnings
from typing import TYPE_CHECKING, Any, Iterable, Iterator, Mapping, Sequence

from . import _files, _map_run, _options
from ._core import MapFiles, Pattern, find_matches, is_uploaded
from ._formats import find_formats, format_values
from ._newest_outputs import CALLS_DIR, NEWEST_DIR, NewestDir, new_call_dir
from ._progress import track
from ._task import Result, Task, TaskFailed, meant, task_list

if TYPE_CHECKING:
    from ._queue import Queue

#: Keywords of ``map`` that are never parameters.
_RESERVED = frozenset(
    "inputs outputs env cores memory disk gpus category priority tag retries time_limit prefer algorithm fast_abort in_place "
    "allow_unchanged grace software checkpoint after cases link output_dir".split()
)
#: Keywords that are options unless they are used as parameters. Scripts written for earlier
#: releases may have parameters with these names.
_SHARED = frozenset({*inspect.signature(Task.__init__).parameters, "after_each", "resume"}) - {"self", "command"} - _RESERVED
#: The shared keywords that take a single value. A list makes them parameters.
_SINGLE = _SHARED & {"key", "shell", "resume", *_options.NAMES} - set(_options.REPEATED)

#: The options whose texts are checked for placeholders that nothing fills.
_FILLED = (
    "input", "inputs", "outputs", "output_on_success", "output_on_failure", "output_at_site", "output_to",
    "checkpoint", "unpack", "piece", "env",
)  # fmt: skip

#: Sandbox notices already printed, so that a loop of identical calls prints each notice once.
_notices: set[str] = set()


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
        In a shell command, values are quoted for you. Files named in the command are uploaded
        automatically, as with ``muster run``.
    :param fields: Parameters, each a list or a single value, and options of :class:`muster.Task`,
        whose strings may also contain placeholders.

    Muster creates one task per combination of values. This includes parameters that the command
    does not use, for example ``run=[1, 2, 3]``. With ``link=True``, the values are paired as by
    ``zip`` instead. You can also pass ``cases``, a list of mappings or a data frame with one row
    per task. If a value is the path of a file, the file is uploaded. With ``after_each``, each task
    waits for the task at the same position in another ensemble or list.

    Outputs are downloaded to ``output_dir``. Without that option, outputs that contain a
    placeholder or are ``"."`` are downloaded under their own names. Otherwise, each ``map`` call
    gets its own directory in ``muster-results``, which its results point to, and ``muster-run/{#}``
    holds hard links to the newest files.

    Each call is recorded, like ``muster run``. With ``resume=True`` (or ``"changed"``), only the tasks run
    that are new, have not succeeded, or whose inputs or outputs have changed. ``resume="failed"`` keeps
    every success. The other tasks return their earlier results, and tasks that a project still has are
    continued.

    A parameter may have the name of one of these options: ``input``, ``unpack``, ``url``, ``piece``, ``output``,
    ``output_on_success``, ``output_on_failure``, ``output_at_site``, ``output_to``, ``allocation``, ``jobs``, ``delay``, ``feature``,
    ``checkpoint_every``, ``keep_failed``, ``speculate``, ``side_effects``, ``env_all``, ``shell``, ``after_each``, ``after_end``,
    ``after_failure``, ``exclude``, ``exclude_input``, ``resume`` and ``input_from``. Such a keyword
    is a parameter if a placeholder uses it, or if it has a list where the option takes one value. ``{}`` uses all keywords, so
    write ``{name}`` in a command that has these options. Lists of files are named ``inputs`` and ``outputs``.

    When you collect the results, Muster warns about files that tasks could not find, and about
    files that tasks wrote but you did not declare as outputs.
    """

    def __init__(self, queue: Queue, command: str | Sequence[str], fields: Mapping[str, Any]) -> None:
        for name in _project_keywords(command, fields):
            message = f"{name}= is treated as a parameter, and the tasks run on this queue; to choose a project, use muster.map()"
            warnings.warn(message, stacklevel=3)
        self._plan(command, fields)
        self._submit(queue)

    def _plan(self, command: str | Sequence[str], fields: Mapping[str, Any]) -> None:
        """Creates the tasks."""
        given, common = _split_keywords(command, fields)
        link = bool(common.pop("link", False))
        cases = common.pop("cases", None)
        output_dir = common.pop("output_dir", None)
        output_dir = None if output_dir is None else os.fspath(output_dir)
        after_each, resume = common.pop("after_each", None), common.pop("resume", None)
        common["outputs"] = {**_files.outputs(common.pop("output", None)), **_files.outputs(common.get("outputs"))}
        rows = _rows(given, cases, link)
        names = [str(name) for name in rows[0]] if rows else []
        texts = list(_texts([common, output_dir]))
        formats = find_formats([*_texts([command]), *texts], rows)
        pattern = Pattern(_text(command), names, formats, common.get("shell"))
        _check_names(command, names, common, output_dir)
        _warn_of_unused(command, given, texts)
        _warn(pattern.check(list(_texts([common.get(name) for name in _FILLED] + [output_dir]))))
        filled = [_Row(pattern, number, row, formats) for number, row in enumerate(rows, 1)]
        call_dir = new_call_dir()
        #: The tasks, in the order of the parameters.
        self.tasks: list[Task] = [_task(pattern, row, common, output_dir, len(rows), call_dir) for row in filled]
        files, self._notice = _add_named_files(pattern, self.tasks, filled, common)
        self._files: MapFiles | None = files
        if after_each is not None:
            _wait_for_each(self.tasks, task_list(after_each))
        _check_shared_limits(self.tasks)
        #: What the record of the run stores.
        self._description: dict[str, Any] = {
            "command": [command] if isinstance(command, str) else _text(command),
            "is_line": isinstance(command, str),
            "names": names,
            "formats": formats,
            "rows": [row.given for row in filled],
            "resume": _map_run.parse_resume(resume, self.tasks),
        }
        if self.tasks:
            directory = call_dir + "/{#}" if self.tasks[0]._newest_dir else output_dir
            self._description.update(_map_run.describe_options(common, directory, self.tasks))
        self._directory = os.getcwd()
        #: The patterns of outputs that are not checked yet, each with its filled text for every task.
        self._patterns = {name: [row.fill(name) for row in filled] for name in common["outputs"] if _files.is_pattern(name)}

    def _submit(self, queue: Queue) -> None:
        self._queue = queue
        if self.tasks:
            _map_run.submit(queue, self.tasks, self._description, _warn)
        notice = self._notice
        if (
            notice is not None
            and notice not in _notices
            and sys.stderr is not None
            and not all(_files.is_kept(task) for task in self.tasks)
        ):
            _notices.add(notice)
            print(f"muster: {notice}", file=sys.stderr)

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
        files, self._files = self._files, None
        if files is not None and not all(_files.is_kept(task) for task in self.tasks):
            for at, task in enumerate(self.tasks):
                if task.result is not None:
                    files.add_result(at, task.words[0], task.result._outcome)
            _warn(files.notes())
        self._warn_of_unmatched()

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
                warnings.warn(f"the output pattern {pattern!r} matched nothing in any task", stacklevel=4)

    def __repr__(self) -> str:
        ended = sum(task.result is not None for task in self.tasks)
        return f"<Ensemble of {len(self.tasks)} tasks, {ended} ended>"


def map(command: str | Sequence[str], *, sites: int = 1, workers: int | None = None, **fields: Any) -> list[Result]:
    """Runs ``command`` for every value of its parameters and returns the results in order.

    By default, the tasks run in a temporary federation on this host. Pass ``on="lab"`` or
    ``project="lab"`` to submit them to a running project instead. If the command has a placeholder
    named ``on`` or ``project``, that keyword is an ordinary parameter. Progress is shown in a
    terminal or notebook.

    :param sites: See :meth:`muster.Federation.local`, which also describes ``workers``.
    :param fields: See :class:`muster.Ensemble`.
    """
    from ._federation import Federation
    from ._queue import connect

    projects = {fields.pop(name) for name in _project_keywords(command, fields)} - {None}
    if len(projects) > 1 or projects and (sites != 1 or workers is not None):
        raise ValueError("give either one project (on= or project=) or the size of a local federation (sites=, workers=)")
    ensemble = Ensemble.__new__(Ensemble)
    ensemble._plan(command, fields)
    if projects:
        with connect(projects.pop()) as queue:
            ensemble._submit(queue)
            try:
                return ensemble._results_with_progress()
            except KeyboardInterrupt:
                ensemble.cancel()
                raise
    # Each worker is large enough for any task.
    cores = math.ceil(max((task._options().cores for task in ensemble.tasks), default=1))
    default = (os.cpu_count() or 1) // workers if workers else 1
    with Federation.local(sites=sites, workers=workers, cores=cores if cores > max(default, 1) else None) as federation:
        ensemble._submit(federation)
        return ensemble._results_with_progress()


def to_pandas(results: Iterable[Result]) -> Any:
    """Returns a pandas data frame with one row per result.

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


def _warn(messages: Iterable[str]) -> None:
    """Issues warnings attributed to the first caller outside this package."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_globals.get("__package__") == __package__:
        frame, level = frame.f_back, level + 1
    for message in messages:
        warnings.warn(message, stacklevel=level)


def _project_keywords(command: str | Sequence[str], fields: Mapping[str, Any]) -> list[str]:
    """Returns the keywords that select a project: ``on`` and ``project``, if they have a single
    value and no placeholder uses them.
    """
    texts = list(_texts([command, [value for name, value in fields.items() if name in _RESERVED | _SHARED and name != "cases"]]))
    single = [name for name in ("on", "project") if name in fields and (fields[name] is None or isinstance(fields[name], str))]
    return [name for name in single if not _is_named(name, texts)]


def _is_named(name: str, texts: Iterable[str]) -> bool:
    """Whether a placeholder in one of the texts names the parameter."""
    placeholder = re.compile(rf"(?<!\$)\{{(?:{re.escape(name)}(?:[+./]*|[:!][^{{}}]*)\}}|={re.escape(name)} )", re.IGNORECASE)
    return any(placeholder.search(text) for text in texts)


def _split_keywords(command: str | Sequence[str], fields: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Splits the keywords of ``map`` into parameters and options."""
    names = [name for name in fields if name not in _RESERVED]
    undecided = [name for name in names if name in _SHARED]
    options = {name: value for name, value in fields.items() if name in _RESERVED}
    if undecided and fields.get("cases") is None:
        undecided = [name for name in undecided if name not in _SINGLE or not _is_list(fields[name])]
        # Placeholders in ambiguous keywords matter only if the keywords turn out to be options, so
        # they are examined in a second pass.
        for with_undecided in (False, True):
            values = [value for name, value in options.items() if name != "cases"]
            texts = list(_texts([values, [fields[name] for name in undecided if with_undecided]]))
            undecided = [name for name in undecided if not _is_used(name, names, command, texts)]
        for name in names:
            is_named = any(f"{{{name}" in text for text in [*_texts([command]), *texts])
            if name in _SHARED and name not in undecided and not _is_list(fields[name]) and not is_named:
                message = f"{name}= is treated as a parameter, not an option, because {{}} stands for all keywords: write {{NAME}} instead"
                warnings.warn(message, stacklevel=4)
    for name in ("input", "output"):
        # A list could mean a task for each file, or all files for each task.
        if name in undecided and _is_list(fields[name]) and not isinstance(fields[name], Mapping):
            raise TypeError(f"map() got a list as {name!r}: did you mean '{name}s'? To use it as a parameter, write {{{name}}}")
    options.update((name, fields[name]) for name in undecided)
    return {name: fields[name] for name in names if name not in options}, options


def _is_used(name: str, names: list[str], command: str | Sequence[str], texts: list[str]) -> bool:
    """Whether the command or one of the texts would be filled differently without the parameter ``name``."""

    def fill(present: list[str]) -> list[Any]:
        pattern = Pattern(_text(command), present)
        values = [f"{each}/{each}.{each}" for each in present]
        return [pattern.fill(1, values, values), *(pattern.fill_text(text, 1, values) for text in texts)]

    return _is_named(name, [*_texts([command]), *texts]) or fill(names) != fill([each for each in names if each != name])


def _wait_for_each(tasks: list[Task], earlier: list[Task]) -> None:
    if len(earlier) != len(tasks):
        raise ValueError(f"after_each has {len(earlier)} tasks, and this ensemble has {len(tasks)}")
    for task, awaited in zip(tasks, earlier):
        task.after.append(awaited)


def _check_shared_limits(tasks: list[Task]) -> None:
    """Refuses ``jobs`` and ``delay`` for tasks that the master would not count together."""
    if tasks and (tasks[0].jobs is not None or tasks[0].delay is not None):
        first = tasks[0]._options()
        if not all(first.has_template_of(task._options()) for task in tasks):
            raise ValueError("jobs and delay need tasks with one category and equal options: only commands and files may have placeholders")


def _rows(parameters: Mapping[str, Any], cases: Any, link: bool) -> list[dict[str, Any]]:
    if cases is not None:
        if parameters:
            names = ", ".join(sorted(parameters))
            raise TypeError(f"give parameters either in cases= or as keywords, not both: {names}")
        if hasattr(cases, "to_dict"):
            cases = cases.to_dict("records")
        return [dict(case) for case in cases]
    values = {name: _values(value) for name, value in parameters.items()}
    if link:
        lengths = {name: len(value) for name, value in values.items()}
        if len(set(lengths.values())) > 1:
            told = ", ".join(f"{name} has {length}" for name, length in lengths.items())
            raise ValueError(f"with link=True all parameters must have the same number of values: {told}")
        combinations: Iterable[tuple[Any, ...]] = zip(*values.values()) if values else [()]
    else:
        combinations = itertools.product(*values.values())
    return [dict(zip(values, combination)) for combination in combinations]


def _values(value: Any) -> list[Any]:
    return list(value) if _is_list(value) else [value]


def _is_list(value: Any) -> bool:
    return isinstance(value, Iterable) and not isinstance(value, (str, bytes, os.PathLike))


def _check_names(command: str | Sequence[str], names: list[str], *others: Any) -> None:
    """Rejects an unused parameter whose name looks like a misspelled task option."""
    texts = [*_texts(command), *_texts(others)]
    for name in names:
        indexed = re.search(rf"(?<!\$)\{{{re.escape(name)}\[[^][{{}}]*\]\}}", "\n".join(texts))
        if indexed:
            raise ValueError(
                f"placeholders cannot be indexed, as in {indexed[0]}: give each part of {name} a parameter of its own, and add link=True"
            )
    has_all = any(re.search(r"\{[-+./\d]*\}", text) for text in texts)
    unnamed = [name for name in names if not _is_named(name, texts)]
    for name in {"dry_run", "resume_failed", "resume_changed"}.intersection(unnamed):
        hint = "" if name == "dry_run" else f": use resume={name.partition('_')[2]!r}"
        raise TypeError(f"{name!r} is an option of muster run, which map() does not have{hint}. To use it as a parameter, write {{{name}}}")
    for name in () if has_all else unnamed:
        if name in _SHARED:
            continue
        field = meant(name, _RESERVED)
        if field is not None:
            raise TypeError(
                f"map() got an unexpected keyword argument {name!r}: did you mean {field!r}? To use it as a parameter, write {{{name}}}"
            )
        field = meant(name, _SHARED)
        if field is not None:
            warnings.warn(f"{name!r} is a parameter that no placeholder uses: did you mean the option {field!r}?", stacklevel=5)


def _warn_of_unused(command: str | Sequence[str], parameters: Mapping[str, Any], texts: list[str]) -> None:
    """Warns about single-valued keywords that are neither options nor used by a placeholder."""
    names = list(parameters)
    single = [name for name in names if not _is_list(parameters[name]) and not _is_file(parameters[name]) and name not in ("on", "project")]
    unused = [name for name in single if not _is_used(name, names, command, texts) and meant(name, _SHARED) is None]
    _warn(f"{name}= has no effect on the tasks: it is not an option of map(), and no placeholder {{{name}}} uses it" for name in unused)


def _texts(value: Any) -> Iterator[str]:
    """Yields the strings in nested lists and mappings."""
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
        raise TypeError("command must be a string or a list of strings, not bytes")
    return [os.fspath(word) if isinstance(word, os.PathLike) else word for word in command]


class _Row:
    """The values of one task's parameters, which fill placeholders."""

    def __init__(self, pattern: Pattern, number: int, values: Mapping[Any, Any], formats: Sequence[str]) -> None:
        self._pattern = pattern
        self.number = number
        self.values = {str(name): value for name, value in values.items()}
        formatted = format_values(formats, self.values)
        #: The original values as strings, followed by the formatted values.
        self.given = [os.fspath(value) if isinstance(value, os.PathLike) else str(value) for value in self.values.values()] + formatted
        #: Like ``given``, but with file paths replaced by their sandbox names.
        self.inside = [_inside(value) for value in self.values.values()] + formatted

    def fill(self, value: Any) -> Any:
        """Returns the value with its placeholders filled, also in lists, tuples and mappings."""
        if isinstance(value, str):
            return self._pattern.fill_text(value, self.number, self.given) if "{" in value else value
        if isinstance(value, Mapping):
            return {self.fill(key): self.fill(item) for key, item in value.items()}
        if isinstance(value, _files.TaskOutput):
            return value._replace(name=self.fill(value.name))
        if isinstance(value, (list, tuple)):
            return type(value)(self.fill(item) for item in value)
        return value


def _task(pattern: Pattern, row: _Row, common: Mapping[str, Any], output_dir: str | None, count: int, call_dir: str) -> Task:
    fields = {name: row.fill(value) for name, value in common.items()}
    inputs = _files.inputs(fields.pop("input", None)) + _files.inputs(fields.pop("inputs", None))
    known = {name for _, name in inputs}
    for value, name in zip(row.values.values(), row.inside):
        if name not in known and _is_file(value):
            known.add(name)
            inputs.append((os.fspath(value), name))
    outputs = _files.outputs(fields.pop("outputs"))
    returned = [path or name for name, path in common["outputs"].items()] + list(_options.repeated(common.get("output_on_success")))
    places = returned or [*_options.repeated(common.get("output_on_failure")), *_options.repeated(common.get("checkpoint"))]
    holes = all(pattern.fills(os.fspath(place)) or os.path.normpath(place) == "." for place in places)
    has_own_dir = output_dir is None and count > 1 and not holes
    if output_dir is None:
        output_dir = call_dir + "/{#}" if has_own_dir else "."
    elif count > 1 and returned and not holes and not pattern.fills(output_dir):
        raise ValueError(
            "all tasks would return the same files and overwrite each other's; put a placeholder into outputs or output_dir, such as {#}"
        )
    base = row.fill(output_dir).replace("{#}", str(row.number))
    fields.setdefault("tag", row.values)
    command = pattern.fill(row.number, row.given, row.given if fields.get("in_place") else row.inside)
    # An explicit output path is relative to the working directory, not to output_dir.
    outputs = {name: os.path.join(os.getcwd(), path) if path and path != _files.AT_SITE else path or None for name, path in outputs.items()}
    task = Task(command, output=outputs, output_dir=base if places else None, **fields)
    task.inputs += inputs
    if has_own_dir:
        task._newest_dir = NewestDir(os.path.abspath(base), os.path.abspath(f"{NEWEST_DIR}/{row.number}"), time.monotonic_ns())
    return task


def _add_named_files(
    pattern: Pattern, tasks: Sequence[Task], rows: Sequence[_Row], common: Mapping[str, Any]
) -> tuple[MapFiles, str | None]:
    """Adds the files named in the command to the tasks' inputs. Returns the object that collects
    warnings about the results, and the notice about the files that are not sent.
    """
    outputs = [(*task.outputs, *task.output_on_success, *task.output_on_failure, *task.output_at_site, *task.checkpoint) for task in tasks]
    files = MapFiles(pattern, [os.fspath(name) for names in outputs for name in names], bool(common.get("in_place")))
    for task, row in zip(tasks, rows):
        given = [(source if isinstance(source, str) else name, name) for source, name in task.inputs]
        given += [(name, name) for name in _files.other_input_names(task.unpack, task.url, task.piece)]
        named = dict.fromkeys(files.add_task(row.given, row.inside, given))
        task.inputs += [(_files.NamedPath(path), name) for path, name in named]
    inputs = _files.inputs(common.get("input")) + _files.inputs(common.get("inputs"))
    shared = [source for source, _ in inputs if isinstance(source, str) and not pattern.fills(source)]
    _warn(files.finish_tasks(shared))
    results = {os.path.normpath(task.output_dir or ".") for task in tasks} - {"."}
    program = getattr(sys.modules.get("__main__"), "__file__", None)
    known = [*results, CALLS_DIR, NEWEST_DIR, *([os.path.relpath(program)] if program else [])]
    notice = files.sandbox_notice(shared, known, [os.fspath(each) for each in _options.repeated(common.get("exclude_input"))])
    return files, notice


def _inside(value: Any) -> str:
    """Returns the name of a value in the sandbox."""
    return _files.name_of(os.fspath(value)) if _is_file(value) else str(value)


def _is_file(value: Any) -> bool:
    """Whether a value is a file or directory that is sent with the task."""
    return isinstance(value, (str, os.PathLike)) and bool(is_uploaded(value))


__all__ = ["Ensemble", "TaskFailed", "map", "to_pandas"]
