"""Passes a call of ``map`` to the planner of the Rust core, and submits the planned tasks as a
recorded run, which can be resumed, awaited and retried.
"""

from __future__ import annotations

import hashlib
import os
import sys
import time
from pathlib import PurePath
from typing import TYPE_CHECKING, Any, Iterable, Mapping, Sequence

from . import _files, _options
from ._core import FailureLimit, MusterError, Pattern, PlannedMap
from ._formats import find_formats, format_values
from ._map_keywords import all_texts, check_names, command_text, make_rows, split_keywords, warn, warn_of_unused
from ._newest_outputs import EARLIER_DIR, NEWEST_DIR, NewestDir, new_call_dir
from ._task import Task, protect_earlier_results, task_list

if TYPE_CHECKING:
    from ._files import Command
    from ._queue import Queue


#: The keywords with which a map stays in sandboxes, although its predecessors run in place.
_SANDBOX_KEYWORDS = (
    "sandbox", "input", "inputs", "input_from", "unpack", "software", "url", "piece", "output_at_site", "output_to", "allocation",
    "keep_failed", "speculate",
)  # fmt: skip


class MapCall:
    """A call of ``map``, with a :class:`Task` for each planned task."""

    def __init__(self, command: Command, fields: Mapping[str, Any], is_local: bool) -> None:
        given, common = split_keywords(command, fields)
        rows = make_rows(given, common.pop("cases", None), bool(common.pop("link", False)))
        rows = [{str(name): value for name, value in row.items()} for row in rows]
        output_dir = common.pop("output_dir", None)
        output_dir = None if output_dir is None else os.fspath(output_dir)
        after_each, resume = common.pop("after_each", None), common.pop("resume", None)
        step = common.pop("step", None)
        if step is not None:
            if not isinstance(step, str) or common.get("category") is not None:
                raise ValueError(f"step must be a name, which is also the category, not {step!r}. To use it as a parameter, write {{step}}")
            common["category"], resume = step, resume or True
        own_predecessors = [] if after_each is None else task_list(after_each)
        if after_each is not None and len(own_predecessors) != len(rows):
            raise ValueError(f"after_each has {len(own_predecessors)} tasks, and this ensemble has {len(rows)}")
        self._after = task_list(common.pop("after", ()))
        self._max_fails = common.pop("max_fails", None)
        if self._max_fails is not None:
            # Check the value before anything is started.
            FailureLimit(str(self._max_fails), 0)
        common["outputs"] = {**_files.outputs(common.pop("output", None)), **_files.outputs(common.get("outputs"))}
        names, texts = list(rows[0]) if rows else [], list(all_texts([common, output_dir]))
        formats = find_formats([*all_texts([command]), *texts], rows)
        pattern = Pattern(command_text(command), names, formats)
        check_names(command, names, common, output_dir)
        warn_of_unused(command, given, texts)
        self._moment = time.monotonic_ns()
        self._is_line, self._common = isinstance(command, str), common
        self._choose_directory(pattern, output_dir, len(rows))
        self.planned: PlannedMap | None = None
        self.tasks: list[Task] = []
        if rows:
            call = {
                "command": [command] if isinstance(command, str) else command_text(command),
                "is_line": self._is_line,
                "is_resumed": bool(resume),
                "step": step,
                "names": names,
                "formats": formats,
                "rows": [[_as_text(row.get(name, "")) for name in names] + format_values(formats, row) for row in rows],
            }
            is_local = is_local and common.get("in_place") is not False
            call.update(self._describe_predecessors(own_predecessors))
            # The unfinished tasks decide where these tasks run, because only sandboxes can get their outputs.
            self._pending = {task.id for task in self._producers.values() if task.result is None}
            places = {task.in_place for task in self._producers.values() if task.result is None}
            if is_local and places == {True} and not any(common.get(name) for name in _SANDBOX_KEYWORDS) and self._output_dir is None:
                common["in_place"] = True
            # So does a finished task whose outputs are in a directory that the command cannot name.
            has_own_dirs = any(task._newest_dir for task in self._producers.values())
            call["is_local"] = is_local and False not in places and not has_own_dirs and not common.get("input_from")
            self.planned = PlannedMap({**call, **self._describe_options(pattern)})
            common.pop("in_place", None)
            self._read_plan(self.planned, rows)
        for task, awaited in zip(self.tasks, own_predecessors):
            task.after.append(awaited)
        _check_shared_limits(self.tasks)
        self._resume = _parse_resume(resume, self.tasks)

    def _choose_directory(self, pattern: Pattern, output_dir: str | None, count: int) -> None:
        """Gives the tasks directories of their own if their outputs would have the same paths."""
        common = self._common
        returned = [path or name for name, path in common["outputs"].items()] + list(_options.repeated(common.get("output_on_success")))
        places = returned or [*_options.repeated(common.get("output_on_failure")), *_options.repeated(common.get("checkpoint"))]
        collides = count > 1 and not all(pattern.fills(os.fspath(place)) or os.path.normpath(place) == "." for place in places)
        if collides and returned and output_dir is not None and not pattern.fills(output_dir):
            raise ValueError(
                "all tasks would return the same files and overwrite each other's; put a placeholder into outputs or output_dir, such as {#}"
            )
        self._has_own_dirs = collides and output_dir is None
        self._output_dir = new_call_dir() + "/{#}" if self._has_own_dirs else output_dir

    def _describe_options(self, pattern: Pattern) -> dict[str, Any]:
        """Translates the options, with their placeholders, to those of ``muster run``."""
        common = self._common
        values = {name: common[name] for name in _options.NAMES if name in common}
        values.update(cores=common.get("cores", 1), output_dir=self._output_dir, shell=common.get("shell"))
        settings = list(_options.settings(_options.variables(common.get("env")).items(), values.items()))
        inputs = _files.inputs(common.get("input")) + _files.inputs(common.get("inputs")) + _files.made_inputs(common.get("input_from", ()))
        others = []
        for source, name in inputs:
            if not isinstance(source, str):
                others.append((name, hashlib.sha256(source).hexdigest() if isinstance(source, bytes) else source.name))
            elif "://" in source:
                settings.append(("url", (source, name)))
            else:
                settings.append(("input", source if name == _files.name_of(source) else f"{source}={name}"))
        if any(isinstance(source, bytes) for source, _ in inputs) and not common.get("in_place"):
            settings.append(("sandbox", True))
        if any(source == "." for source, _ in inputs):
            # Links to the map's own results are no change of its input directory.
            settings += [("exclude_input", name) for name in (EARLIER_DIR, *([NEWEST_DIR] if self._has_own_dirs else []))]
        if isinstance(common.get("software"), str) and pattern.fills(common["software"]):
            settings.append(("input", common["software"]))
        outputs = common["outputs"].items()
        settings += [("output_at_site" if path == _files.AT_SITE else "output", name) for name, path in outputs]
        return {
            "settings": settings,
            "has_generated_dir": self._has_own_dirs,
            "renamed_outputs": [(name, path) for name, path in outputs if path and path != _files.AT_SITE],
            "other_inputs": repr(others) if others else "",
        }

    def _describe_predecessors(self, own_predecessors: list[Task]) -> dict[str, Any]:
        """Lists the outputs that the planner can pass to the tasks."""
        direct = [*self._after, *own_predecessors]
        self._producers = {task.id or 0: task for task in direct}
        pending = [task for task in direct if task.result is None]
        ancestors = []
        while pending:
            for task in _predecessors(pending.pop()):
                if task.result is None and task.id not in self._producers:
                    self._producers[task.id or 0] = task
                    pending.append(task)
                    ancestors.append(task)

        def outputs(tasks: Iterable[Task]) -> list[tuple[int, str, str | None]]:
            return [(task.id or 0, *output) for task in tasks for output in _files.expected_outputs(task)]

        return {
            "after": outputs(self._after),
            "after_each": [(task.id or 0, outputs([task])) for task in own_predecessors],
            "ancestors": outputs(sorted(ancestors, key=lambda task: task.id or 0)),
        }

    def _read_plan(self, planned: PlannedMap, rows: Sequence[Mapping[str, Any]]) -> None:
        # A map without parameters has one planned task, however many cases it has.
        self.tasks = [self._task(planned, number if rows[0] else 1, values) for number, values in enumerate(rows, 1)]
        warn(planned.take_warnings())

    def _task(self, planned: PlannedMap, row: int, values: Mapping[str, Any]) -> Task:
        words, named_files, passed_files = planned.task(row)
        fields = {"tag": values, **{name: _fill(planned, row, value) for name, value in self._common.items()}}
        # An explicit output path is relative to the working directory, not to output_dir.
        for name, path in fields["outputs"].items():
            fields["outputs"][name] = os.path.join(os.getcwd(), path) if path and path != _files.AT_SITE else path or None
        directory = _fill(planned, row, self._output_dir or ".").replace("{#}", str(row))
        # For some shells, the values are passed as variables through `env`, which needs all words.
        command = words[-1] if self._is_line and words[0] != "env" else words
        task = Task(command, output_dir=directory if self._output_dir else None, after=self._after, **fields)
        task.in_place, task._moment = planned.is_in_place, self._moment
        explicit = {name for _, name in task.inputs}
        task.inputs += [(_files.NamedPath(path), name) for path, name in dict.fromkeys(named_files) if name not in explicit]
        given = {name for source, name in task.inputs if isinstance(source, _files.TaskOutput)}
        for producer, output, name in passed_files:
            if name not in explicit and not any(str(parent) in given for parent in PurePath(name).parents):
                task.inputs.append((self._producers[producer].output(output), name))
        if self._has_own_dirs:
            task._newest_dir = NewestDir(os.path.abspath(directory), os.path.abspath(f"{NEWEST_DIR}/{row}"), self._moment)
        return task

    def submit(self, queue: Queue) -> None:
        """Submits the tasks that have to run, and gives the others their earlier results."""
        planned, tasks = self.planned, self.tasks
        if planned is None:
            return
        predecessors = [_predecessors(task) for task in tasks]
        steps = frozenset(step for others in predecessors for other in others for step in other._steps)
        submission = {
            "is_repeatable": not predecessors[0] and (queue.is_local or queue._is_connected),
            # A predecessor without a record has just run.
            "predecessor_runs": [max((other._run or sys.maxsize for other in others), default=0) for others in predecessors],
            "earlier_commands": list(steps),
        }
        try:
            run, command, warnings = planned.begin(queue._core, submission)
        except MusterError as error:
            if self._resume:
                raise
            # A full or read-only home directory does not stop the work.
            for task in self._begin(tasks):
                self._post(queue, task, None)
            return warn([f"this map is not recorded, so it cannot be resumed: {error}"])
        number, steps = None, steps | {command}
        try:
            warn(warnings)
            for task in tasks:
                task._run, task._steps = run, steps
            _restore_earlier(queue, tasks, planned)
            self._begin([task for task in tasks if task.result is None])
            for row, task in enumerate(tasks, 1):
                if task.result is None:
                    self._post(queue, task, number := planned.reserve(queue._core, row))
                    number = None
        finally:
            planned.close(queue._core, number)

    def _post(self, queue: Queue, task: Task, number: int | None) -> None:
        assert self.planned is not None
        # The directory was read before these predecessors ended.
        producers: dict[int | None, Task] = {}
        pending = list(task.after) if self.planned.sees_directory else []
        while pending:
            other = pending.pop()
            if other.id in self._pending and producers.setdefault(other.id, other) is other:
                pending += [earlier for earlier in other.after if earlier.id not in producers]
        in_directory = [other for other in producers.values() if not other.in_place and other._newest_dir is None]
        queue._post(task, number, self.planned, sorted(in_directory, key=lambda other: other._depth))
        task._moment = None

    def _begin(self, tasks: list[Task]) -> list[Task]:
        """Prepares the tasks that will run, and returns them."""
        protect_earlier_results(tasks)
        limit = None if self._max_fails is None else FailureLimit(str(self._max_fails), len(tasks))
        for task in tasks:
            task._failure_limit = limit
        return tasks


def _as_text(value: object) -> str:
    return os.fspath(value) if isinstance(value, os.PathLike) else str(value)


def _fill(planned: PlannedMap, row: int, value: Any) -> Any:
    """Returns the value with its placeholders filled, also in lists, tuples and mappings."""
    if isinstance(value, str):
        return planned.fill(value, row) if "{" in value else value
    if isinstance(value, Mapping):
        return {_fill(planned, row, key): _fill(planned, row, item) for key, item in value.items()}
    if isinstance(value, _files.TaskOutput):
        return value._replace(name=_fill(planned, row, value.name))
    if isinstance(value, (list, tuple)):
        return type(value)(_fill(planned, row, item) for item in value)
    return value


def _parse_resume(value: object, tasks: Sequence[Task]) -> bool:
    """Returns whether earlier results are kept."""
    if not value:
        return False
    if value not in (True, "changed", "failed"):
        raise ValueError(f'resume must be True, "changed" or "failed", not {value!r}. To use it as a parameter, write {{resume}}')
    if any(task.output_at_site or task.output_to or _files.AT_SITE in task.outputs.values() for task in tasks):
        raise ValueError("resume cannot return the results of outputs that stay at a site: use key= instead")
    return True


def _check_shared_limits(tasks: list[Task]) -> None:
    """Refuses ``jobs`` and ``delay`` for tasks that the master would not count together."""
    if tasks and (tasks[0].jobs is not None or tasks[0].delay is not None):
        first = tasks[0]._options()
        if not all(first.has_template_of(task._options()) for task in tasks):
            raise ValueError("jobs and delay need tasks with one category and equal options: only commands and files may have placeholders")


def _restore_earlier(queue: Queue, tasks: Sequence[Task], planned: PlannedMap) -> None:
    for row, run, directory, outcome in planned.take_reused(queue._core):
        task = tasks[row - 1]
        task._run = run
        if task._newest_dir is not None and not task.in_place:
            task.output_dir = os.fspath(directory)
            task._newest_dir = task._newest_dir._replace(source=task.output_dir)
        if outcome is not None:
            queue._mailbox.add_kept(task, outcome)


def _predecessors(task: Task) -> list[Task]:
    producers = [source.task for source, _ in task.inputs if isinstance(source, _files.TaskOutput) and isinstance(source.task, Task)]
    return [*task.after, *task.after_end, *task.after_failure, *producers]
