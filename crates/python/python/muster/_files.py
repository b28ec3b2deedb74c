"""Normalizes the different ways in which a script can specify task inputs and outputs."""

from __future__ import annotations

import os
import urllib.parse
from typing import TYPE_CHECKING, Any, Iterable, Mapping, NamedTuple, Optional, Sequence, Tuple, Union

if TYPE_CHECKING:
    from ._task import Result, Task

PathLike = Union[str, "os.PathLike[str]"]
#: A shell command, or a program and its arguments.
Command = Union[str, Sequence[PathLike]]


class Maker:
    """The interface of a :class:`muster.Task` whose outputs other tasks use."""

    id: int | None
    result: Result | None
    outputs: dict[str, str | None]
    _depth: int


class TaskOutput(NamedTuple):
    """A reference to a task's output, used as another task's input. See :meth:`muster.Task.output`."""

    task: Maker
    name: str


class NamedPath(str):
    """The path of a file named in a command. It is never treated as a pattern or URL, and its name
    in the sandbox may begin with ``..``.
    """


#: A path or URL, a list of them with optional sandbox names, or a mapping of names to paths, URLs
#: or bytes.
Inputs = Union[
    PathLike,
    TaskOutput,
    Maker,
    Sequence[Union[PathLike, Tuple[PathLike, str], TaskOutput, Maker]],
    Mapping[str, Union[PathLike, bytes, TaskOutput]],
]
#: The source of an input's contents.
Source = Union[str, bytes, TaskOutput]
#: Outputs: names, directories or patterns in the sandbox, with or without destinations.
Outputs = Union[str, Sequence[str], Mapping[str, Optional[PathLike]]]

#: A dependency: the predecessor's number, whether that number is the master's id, the option that
#: declared the dependency, and the file's names as an output and as an input, and the predecessor's depth.
Awaited = Tuple[int, bool, str, Tuple[str, str], int]
#: A value of ``input_from``: a task, the name of its output, and optionally a new name.
MadeInput = Union[TaskOutput, Tuple[Maker, str], Tuple[Maker, str, str]]

#: An output destination that keeps the file at the site that produced it, for later tasks.
AT_SITE = "site:"


def name_of(path: str) -> str:
    """Returns an input's name in the sandbox. A relative path without ``..`` is kept, and any other
    path or URL is reduced to its base name.
    """
    if "://" in path:
        path = urllib.parse.urlsplit(path).path or "/"
    parts = path.split("/")
    if path.startswith("/") or ".." in parts:
        return os.path.basename(path.rstrip("/"))
    return path


def inputs(given: Inputs | None) -> list[tuple[Source, str]]:
    """Returns pairs of a source and a name in the sandbox."""
    if given is None:
        return []
    if isinstance(given, (str, os.PathLike, TaskOutput, Maker)):
        given = [given]
    if isinstance(given, (bytes, bytearray)):
        raise TypeError("inputs from memory need a name: inputs={'name': b'...'}")
    pairs: list[tuple[Source, str]] = []
    if isinstance(given, Mapping):
        for name, source in given.items():
            if isinstance(source, TaskOutput):
                pairs.append((source, str(name)))
            elif isinstance(source, (bytes, bytearray, memoryview)):
                pairs.append((bytes(source), str(name)))
            else:
                pairs.append((os.fspath(source), str(name)))
        return pairs
    for item in given:
        if isinstance(item, TaskOutput):
            pairs.append((item, item.name))
        elif isinstance(item, Maker):
            pairs.extend((TaskOutput(item, name), name) for name in item.outputs)
        elif isinstance(item, tuple):
            path, name = item
            pairs.append((os.fspath(path), str(name)))
        else:
            path = os.fspath(item)
            pairs.append((path, name_of(path)))
    return pairs


def present(given: Inputs | None) -> list[tuple[str | bytes, str]]:
    """Like :func:`inputs`, but rejects task outputs, because function calls cannot wait for tasks."""
    pairs: list[tuple[str | bytes, str]] = []
    for source, name in inputs(given):
        if isinstance(source, TaskOutput):
            raise TypeError("a function call cannot depend on a task's output: wait for the task, then pass the file from its result")
        pairs.append((source, name))
    return pairs


def made_inputs(given: MadeInput | Sequence[MadeInput]) -> list[tuple[Source, str]]:
    """Returns the inputs that ``input_from`` names."""
    pairs: Any = [given] if given and isinstance(given[0], Maker) else given
    return [(TaskOutput(made[0], made[1]), made[-1]) for made in pairs]


def staged(pairs: Iterable[tuple[Source, str]], awaited: list[Awaited]) -> list[tuple[str | bytes, str, str]]:
    """Converts inputs for the Rust core. Task outputs that are not available yet are added to
    ``awaited`` instead.
    """
    files: list[tuple[str | bytes, str, str]] = []
    for source, name in pairs:
        if not isinstance(source, TaskOutput):
            files.append((source, name, "named" if isinstance(source, NamedPath) else "auto"))
            continue
        output = source.name
        # If the predecessor failed, keep the dependency so that the master fails this task too.
        result = source.task.result if source.task.result is not None and source.task.result.ok else None
        if result is not None and output in result._replaced:
            raise ValueError(f"another task has replaced the output {output!r} of {source.task!r}: give each task its own output_dir")
        if result is not None and output in result.staying:
            files.append((result.staying[output], name, "auto"))
        elif result is not None and output in result.outputs:
            files.append((os.path.abspath(result.outputs[output]), name, "auto"))
        elif is_kept(source.task):
            # The output is a directory, whose files the result lists one by one.
            files.append(
                (os.path.join(getattr(source.task, "output_dir", None) or "", source.task.outputs.get(output) or output), name, "auto")
            )
        else:
            awaited.append(dependency(source.task, "input_from", (output, name)))
    return files


def expected_outputs(task: Task) -> list[tuple[str, str | None]]:
    """Returns the outputs that a successor can get, each with the paths to which it has yet to be downloaded."""
    if task.in_place:
        return []
    if task.result is not None and task.result.ok:
        return [(name, None) for name in (*task.result.outputs, *task.result.staying) if name not in task.result._replaced]
    declared = {**outputs(task.output_on_success), **dict.fromkeys(outputs(task.output_at_site), AT_SITE), **task.outputs}
    return [
        (name, None if path == AT_SITE else os.path.abspath(os.path.join(directory, path or name)))
        for directory in (task.output_dir or "", *([task._newest_dir.path] if task._newest_dir else []))
        for name, path in declared.items()
        if name != "."
    ]


def from_predecessors(pairs: list[tuple[Source, str]], after: Iterable[Task]) -> list[tuple[Source, str]]:
    """Replaces each input that a predecessor has yet to produce with a reference to that output."""
    paths = {source: os.path.abspath(source) for source, _ in pairs if isinstance(source, str)}
    coming = {path: TaskOutput(task, name) for task in (after if paths else ()) for name, path in expected_outputs(task) if not is_pattern(name)}
    return [(coming.get(paths[source], source) if isinstance(source, str) else source, name) for source, name in pairs]


def merged_outputs(producers: Iterable[Task], awaited: list[Awaited]) -> list[tuple[str | bytes, str, str]]:
    """Adds the outputs of ``producers`` to a copy of the directory that was made before they ended.
    Returns the outputs that have arrived since, and adds the others to ``awaited``.
    """
    files: dict[str, tuple[str | bytes, str, str]] = {}
    for task in producers:
        directory = os.path.relpath(task.output_dir or ".")
        if task.result is None and directory.split("/")[0] != "..":
            awaited.append(dependency(task, "merge", ("", "" if directory == "." else directory)))
        for path in task.result.outputs.values() if task.result is not None else ():
            name = os.path.relpath(path)
            if not name.startswith("../"):
                files[name] = (name, name, "named")
    return list(files.values())


def await_in_place(pairs: Iterable[tuple[Source, str]], awaited: list[Awaited]) -> None:
    """Makes an in-place task wait for the tasks whose outputs it reads.

    :raises ValueError: if such an output will not be in this directory under its name.
    """
    for source, name in pairs:
        if isinstance(source, TaskOutput):
            result = source.task.result
            path = result.outputs.get(source.name) if result is not None and source.name not in result._replaced else None
            written = source.name if getattr(source.task, "in_place", False) else path
            if written is None or os.path.abspath(written) != os.path.abspath(name):
                raise ValueError(
                    f"in_place copies no files, and {source.task!r} has not written {name!r} here: let both tasks run in place"
                )
            if not is_kept(source.task):
                awaited.append(dependency(source.task, "after"))


def is_kept(task: Maker) -> bool:
    """Whether a task has the result of an earlier run, so that the master does not know the task."""
    return task.result is not None and task.result.ok and task.result.task_number == 0


def dependency(task: Maker, option: str, name: tuple[str, str] = ("", "")) -> Awaited:
    """Converts a dependency, declared with ``option``, for the Rust core."""
    if task.id is None:
        raise ValueError(f"{task!r} has not been submitted, so no other task can wait for it")
    if task.result is None or task.result.task_number == 0:
        return task.id, False, option, name, task._depth
    return task.result.task_number, True, option, name, task._depth


def software(path: PathLike) -> tuple[str, str, str]:
    """Converts a packed environment or container image for the Rust core."""
    return os.fspath(path), ".software", "software"


def outputs(given: Outputs | None) -> dict[str, str | None]:
    """Returns names in the sandbox with their destinations, if given."""
    if given is None:
        return {}
    if isinstance(given, (str, os.PathLike)):
        given = [os.fspath(given)]
    if isinstance(given, Mapping):
        return {str(name): None if path is None else os.fspath(path) for name, path in given.items()}
    return {os.fspath(name): None for name in given}


def landings(given: Mapping[str, str | None], base: str) -> list[tuple[str, str | None, bool, str]]:
    """Converts outputs for the Rust core: name, destination, whether the output is required, and
    when it is downloaded.
    """
    places: list[tuple[str, str | None, bool, str]] = []
    for name, path in given.items():
        if path == AT_SITE:
            places.append((name, None, True, "site"))
            continue
        places.append((name, os.path.join(base, name if path is None else path), True, "always"))
    return places


def is_pattern(name: str) -> bool:
    """Whether an output's name is a pattern."""
    return any(char in name for char in "*?[")


class CallFiles(NamedTuple):
    """The inputs, outputs and environment variables of an executor's calls."""

    inputs: list[tuple[str | bytes, str]]
    outputs: dict[str, str | None]
    env: dict[str, str]
