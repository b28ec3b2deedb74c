"""Builds error messages that identify the part of a value that cannot be pickled."""

from __future__ import annotations

import functools
import pickle
import types
from typing import Any, Callable, Iterator


class Unsendable(TypeError, pickle.PicklingError):
    """Something cannot be pickled, and so cannot be sent to another process."""


def unsendable(value: Any, error: BaseException, dump: Callable[[Any], object], where: str = "") -> Unsendable:
    """The error that says which part of a value cannot be pickled."""
    for _ in range(20):
        for name, part in _parts(value, where):
            try:
                dump(part)
            except Exception as inner:
                where, value, error = name, part, inner
                break
        else:
            break
    named = f"{where}, of type {type(value).__name__}," if where else f"{value!r:.100}"
    return Unsendable(f"{named} cannot be sent to a worker: {error}")


def _parts(value: Any, where: str) -> Iterator[tuple[str, Any]]:
    """Yields the parts of a value with their names."""
    if type(value) is tuple and len(value) == 2 and not where and type(value[1]) is dict:
        # The arguments of a call.
        yield from ((f"argument {number}", part) for number, part in enumerate(value[0], 1))
        yield from ((f"the argument {name}", part) for name, part in value[1].items())
    elif isinstance(value, functools.partial):
        yield from ((f"argument {number}", part) for number, part in enumerate(value.args, 1))
        yield from ((f"the argument {name}", part) for name, part in value.keywords.items())
    elif isinstance(value, types.MethodType):
        yield f"{type(value.__self__).__name__}", value.__self__
    elif isinstance(value, types.FunctionType):
        for name, cell in zip(value.__code__.co_freevars, value.__closure__ or ()):
            try:
                yield f"the variable {name}", cell.cell_contents
            except ValueError:
                continue
        yield from ((f"the default {number}", part) for number, part in enumerate(value.__defaults__ or (), 1))
    elif isinstance(value, dict):
        yield from ((f"{where}[{key!r}]", part) for key, part in value.items())
    elif isinstance(value, (list, tuple)):
        yield from ((f"{where}[{number}]", part) for number, part in enumerate(value))
    elif not isinstance(value, type):
        yield from ((f"{where}.{name}", part) for name, part in getattr(value, "__dict__", {}).items())
