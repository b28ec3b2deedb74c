"""Inputs and outputs of tasks, in the forms that programs may write."""

from __future__ import annotations

import os
import urllib.parse
from typing import TYPE_CHECKING, Iterable, Mapping, NamedTuple, Optional, Sequence, Tuple, Union

if TYPE_CHECKING:
    from ._task import Result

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
                if source.name != name:
                    raise ValueError(f"an output of a task keeps its name as an input: {source.name!r}, not {name!r}")
                pairs.append((source, name))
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
    """As :func:`inputs`, for those who cannot wait for tasks."""
    pairs: list[tuple[str | bytes, str]] = []
    for source, name in inputs(given):
        if isinstance(source, TaskOutput):
            raise TypeError("a call does not wait for tasks: give it the files of their results")
        pairs.append((source, name))
    return pairs


def staged(pairs: Iterable[tuple[Source, str]]) -> list[tuple[str | bytes, str, str]]:
    """Returns inputs in the form of the core, which sends everything below a directory."""
    return [_made(source) if isinstance(source, TaskOutput) else (source, name, "auto") for source, name in pairs]


def _made(output: TaskOutput) -> tuple[str, str, str]:
    """Returns an output of a task that may still run in the form of the core."""
    result = output.task.result
    if result is not None and output.name in result.staying:
        return result.staying[output.name], output.name, "auto"
    if result is not None and output.name in result.outputs:
        return os.path.abspath(result.outputs[output.name]), output.name, "auto"
    return _number(output.task), output.name, "output"


def _number(task: Maker) -> str:
    if task.id is None:
        raise ValueError(f"{task!r} has not been submitted, so no other task can wait for it")
    return f"task:{task.id}" if task.result is None else f"id:{task.result.task_number}"


def waits(tasks: Iterable[Maker]) -> list[tuple[str, str, str]]:
    """Returns tasks that must succeed before in the form of the core."""
    return [(_number(task), f".after-{place}", "succeeded") for place, task in enumerate(tasks)]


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


def landings(given: Mapping[str, str | None], base: str, when: str = "always") -> list[tuple[str, str | None, bool, str]]:
    """Returns outputs in the form of the core: name, destination, whether it is required, and when it is returned."""
    places: list[tuple[str, str | None, bool, str]] = []
    for name, path in given.items():
        if path == AT_SITE:
            places.append((name, None, True, "site"))
            continue
        places.append((name, os.path.join(base, name if path is None else path), True, when))
    return places


def is_pattern(name: str) -> bool:
    """Whether an output's name is a pattern."""
    return any(char in name for char in "*?[")


class CallFiles(NamedTuple):
    """The inputs, outputs and environment variables of an executor's calls."""

    inputs: list[tuple[str | bytes, str]]
    outputs: dict[str, str | None]
    env: dict[str, str]
