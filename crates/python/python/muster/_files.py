"""Inputs and outputs of tasks, in the forms that programs may write."""

from __future__ import annotations

import os
import re
import urllib.parse
from typing import TYPE_CHECKING, Any, Iterable, Mapping, NamedTuple, Optional, Sequence, Tuple, Union

if TYPE_CHECKING:
    from ._task import Result, Task

PathLike = Union[str, "os.PathLike[str]"]

class Maker:
    """What makes files for other tasks: a :class:`muster.Task`."""

    id: int | None
    result: Result | None
    outputs: dict[str, str | None]


class TaskOutput(NamedTuple):
    """An output of a task, as an input of another: see :meth:`muster.Task.output`."""

    task: Maker
    name: str


class NamedPath(str):
    """The path of a file that a command names. It is no pattern or URL, and its name in the sandbox may begin with ``..``."""


#: Inputs: a path or URL; several, with or without names in the sandbox; or names with paths, URLs or bytes.
Inputs = Union[
    PathLike,
    TaskOutput,
    Maker,
    Sequence[Union[PathLike, Tuple[PathLike, str], TaskOutput, Maker]],
    Mapping[str, Union[PathLike, bytes, TaskOutput]],
]
#: What an input is made of.
Source = Union[str, bytes, TaskOutput]
#: Outputs: names, directories or patterns in the sandbox, with or without destinations.
Outputs = Union[str, Sequence[str], Mapping[str, Optional[PathLike]]]

#: A task that another waits for: its number, whether that is the master's, the option, and an output's names there and here.
Awaited = Tuple[int, bool, str, Tuple[str, str]]
#: An output of another task for ``input_from``: that task, the output, and perhaps another name for it.
MadeInput = Union[TaskOutput, Tuple[Maker, str], Tuple[Maker, str, str]]

#: A destination of outputs: the file stays at the site of its task, for later tasks.
AT_SITE = "site:"


def name_of(path: str) -> str:
    """Returns the name of an input in the sandbox: a relative path as it is; else, and for a URL, the base name."""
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


def other_input_names(unpack: Iterable[Any], url: Iterable[Any], piece: Iterable[Any]) -> list[str]:
    """Returns the names in the sandbox that the values of these options give."""
    names = [os.fspath(item[1]) for item in (*unpack, *url, *piece) if isinstance(item, tuple)]
    texts = [[os.fspath(item) for item in items if not isinstance(item, tuple)] for items in (unpack, url, piece)]
    names += [re.sub(r"\.(tar\.gz|tgz|tar)$", "", name_of(text.rpartition("=")[2])) for text in texts[0]]
    names += [text.partition("=")[0] for text in texts[1]]
    return names + [re.sub(r":\d+-\d+$", "", name_of(text.rpartition("=")[2])) for text in texts[2]]


def present(given: Inputs | None) -> list[tuple[str | bytes, str]]:
    """As :func:`inputs`, for those who cannot wait for tasks."""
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
    """Returns inputs in the form of the core. Outputs of tasks that are not here yet are added to ``awaited`` instead."""
    files: list[tuple[str | bytes, str, str]] = []
    for source, name in pairs:
        if not isinstance(source, TaskOutput):
            files.append((source, name, "named" if isinstance(source, NamedPath) else "auto"))
            continue
        output = source.name
        # The master fails a task that needs a file of a failed one.
        result = source.task.result if source.task.result is not None and source.task.result.ok else None
        if result is not None and output in result._replaced:
            raise ValueError(f"another task has replaced the output {output!r} of {source.task!r}: give each task its own output_dir")
        if result is not None and output in result.staying:
            files.append((result.staying[output], name, "auto"))
        elif result is not None and output in result.outputs:
            files.append((os.path.abspath(result.outputs[output]), name, "auto"))
        else:
            awaited.append(dependency(source.task, "input_from", (output, name)))
    return files


def from_predecessors(pairs: list[tuple[Source, str]], after: Iterable[Task]) -> list[tuple[Source, str]]:
    """Returns inputs, with the output of a predecessor in place of each file that it has yet to deliver."""
    paths = {source: os.path.abspath(source) for source, _ in pairs if isinstance(source, str)}
    coming = {
        os.path.abspath(os.path.join(directory, name if path is None else path)): TaskOutput(task, name)
        for task in (after if paths else ())
        if task.result is None and not task.in_place
        for directory in (task.output_dir or "", *([task._newest_dir.path] if task._newest_dir else []))
        for name, path in task.outputs.items()
        if not is_pattern(name) and name != "."
    }
    return [(coming.get(paths[source], source) if isinstance(source, str) else source, name) for source, name in pairs]


def await_in_place(pairs: Iterable[tuple[Source, str]], awaited: list[Awaited]) -> None:
    """Makes a task in place wait for the tasks whose outputs it reads.

    :raises ValueError: if such an output will not be in this directory under its name.
    """
    for source, name in pairs:
        if isinstance(source, TaskOutput):
            result = source.task.result
            path = result.outputs.get(source.name) if result is not None and source.name not in result._replaced else None
            written = source.name if getattr(source.task, "in_place", False) else path
            if written is None or os.path.abspath(written) != os.path.abspath(name):
                raise ValueError(f"in_place copies no files, and {source.task!r} has not written {name!r} here: let both tasks run in place")
            awaited.append(dependency(source.task, "after"))


def dependency(task: Maker, option: str, name: tuple[str, str] = ("", "")) -> Awaited:
    """Returns a task that ``option`` names in the form of the core."""
    if task.id is None:
        raise ValueError(f"{task!r} has not been submitted, so no other task can wait for it")
    if task.result is None or task.result.task_number == 0:
        return task.id, False, option, name
    return task.result.task_number, True, option, name


def software(path: PathLike) -> tuple[str, str, str]:
    """Returns a packed environment or an image in the form of the core."""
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
    """Returns outputs in the form of the core: name, destination, whether it is required, and when it is returned."""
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
