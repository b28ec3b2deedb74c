"""Submits the tasks of a ``map`` as a recorded run, which can be resumed, awaited and retried."""

from __future__ import annotations

import hashlib
import os
import sys
from typing import TYPE_CHECKING, Any, Callable, Iterable, Mapping, Sequence

from . import _files, _options
from ._core import MapRecord, MusterError
from ._newest_outputs import EARLIER_DIR, NEWEST_DIR
from ._task import Task, protect_earlier_results

if TYPE_CHECKING:
    from ._queue import Queue

#: The options in which the record keeps placeholders. Other options are taken from the first task.
_FILE_OPTIONS = ("unpack", "url", "piece", "output_on_success", "output_on_failure", "output_at_site", "output_to", "checkpoint")
_PYTHON_NAMES = {"--resume-changed": "resume=True", "a resume option": "resume=", "--input": "inputs=", "--output": "outputs="}


def parse_resume(value: object, tasks: Sequence[Task]) -> str | None:
    """Returns ``"changed"``, ``"failed"``, or ``None`` if all tasks run."""
    if not value:
        return None
    if value not in (True, "changed", "failed"):
        raise ValueError(f'resume must be True, "changed" or "failed", not {value!r}. To use it as a parameter, write {{resume}}')
    if any(task.output_at_site or task.output_to or _files.AT_SITE in task.outputs.values() for task in tasks):
        raise ValueError("resume cannot return the results of outputs that stay at a site: use key= instead")
    return "failed" if value == "failed" else "changed"


def describe_options(common: Mapping[str, Any], output_dir: str | None, tasks: Sequence[Task]) -> dict[str, Any]:
    """Translates the options of a map, with their placeholders, to those of ``muster run``."""
    first = tasks[0]
    values = {name: common.get(name) if name in _FILE_OPTIONS else getattr(first, name) for name in _options.NAMES}
    values.update(output_dir=output_dir, shell=first.shell)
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
    if any(source == "." for source, _ in inputs):
        # Links to the map's own results are no change of its input directory.
        settings += [("exclude_input", name) for name in (EARLIER_DIR, *([NEWEST_DIR] if first._newest_dir else []))]
    varying = [name for name in _options.NAMES if name not in _FILE_OPTIONS and "{" in str(common.get(name)) and name != "resource"]
    if "software" in varying:
        settings.append(("input", common["software"]))
    outputs = common["outputs"].items()
    settings += [("output_at_site" if path == _files.AT_SITE else "output", name) for name, path in outputs]
    return {
        "settings": settings,
        "has_generated_dir": first._newest_dir is not None,
        "renamed_outputs": [(name, path) for name, path in outputs if path and path != _files.AT_SITE],
        "other_inputs": repr(others) if others else "",
        "is_repeatable": not (others or varying or _predecessors(first)) and all(task.resource == first.resource for task in tasks),
    }


def submit(queue: Queue, tasks: Sequence[Task], description: Mapping[str, Any], warn: Callable[[Iterable[str]], None]) -> None:
    """Submits the tasks that have to run, and gives the others their earlier results."""
    predecessors = [_predecessors(task) for task in tasks]
    steps = frozenset(step for others in predecessors for other in others for step in other._steps)
    fields = {
        **description,
        "is_repeatable": description["is_repeatable"] and (queue.is_local or queue._is_connected),
        # A predecessor without a record has just run.
        "predecessor_runs": [max((other._run or sys.maxsize for other in others), default=0) for others in predecessors],
        "earlier_commands": list(steps),
    }
    try:
        record = MapRecord(queue._core, fields, tasks[0]._options())
    except (MusterError, ValueError) as error:
        if description["resume"]:
            raise
        # A full or read-only home directory does not stop the work.
        protect_earlier_results(tasks)
        for task in tasks:
            queue.submit(task)
        return warn([f"this map is not recorded, so it cannot be resumed: {error}"])
    number, steps = None, steps | {record.command}
    try:
        warn(_with_python_names(text) for text in record.warnings)
        for task in tasks:
            task._run, task._steps = record.number, steps
        _restore_earlier(queue, tasks, record)
        protect_earlier_results(task for task in tasks if task.result is None)
        for row, task in enumerate(tasks, 1):
            if task.result is None:
                queue._post(task, number := record.reserve(row))
                number = None
    finally:
        record.close(number)


def _restore_earlier(queue: Queue, tasks: Sequence[Task], record: MapRecord) -> None:
    for row, run, directory, outcome in record.take_earlier():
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


def _with_python_names(text: str) -> str:
    for option, keyword in _PYTHON_NAMES.items():
        text = text.replace(option, keyword)
    return text
