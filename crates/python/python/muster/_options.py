"""Passes task options to the Rust core, which validates and interprets them."""

from __future__ import annotations

import functools
import os
from typing import Any, Iterable, Iterator, Mapping, Sequence, Tuple, Union

from ._core import Options
from ._files import PathLike

#: One name or path, or several.
Names = Union[PathLike, Sequence[PathLike]]
#: Input sources: strings in command-line syntax, ``(source, name)`` pairs, or a mapping of names to
#: sources.
Sources = Union[PathLike, Sequence[Union[PathLike, Tuple[PathLike, PathLike]]], Mapping[str, PathLike]]

#: Counted resources: a mapping of names to amounts, or ``NAME=N`` strings.
Amounts = Union[str, Sequence[str], Mapping[str, int]]

#: Options that take several values.
REPEATED = (
    "unpack", "url", "piece", "output_on_success", "output_on_failure", "output_at_site", "output_to",
    "checkpoint", "feature", "prefer", "exclude",
    "resource", "exclude_input",
)  # fmt: skip
_SWITCHES = ("allow_unchanged", "in_place", "sandbox", "env_all", "side_effects")
#: The options that the core reads, except ``env``.
NAMES = (
    *REPEATED, *_SWITCHES, "software", "output_dir", "cores", "memory", "disk", "gpus", "allocation", "time_limit", "grace", "jobs",
    "checkpoint_every", "delay", "keep_failed", "priority", "retries", "category", "fast_abort", "speculate", "algorithm", "nodes",
)  # fmt: skip


def repeated(given: Any) -> tuple[Any, ...]:
    """Returns the values of an option that takes several. A mapping gives pairs ``(source, name)``."""
    if not given:
        return ()
    if isinstance(given, (str, os.PathLike)):
        return (given,)
    if isinstance(given, Mapping):
        return tuple((source, name) for name, source in given.items())
    return tuple(given)


def amounts(given: Amounts | None) -> tuple[str, ...]:
    """Returns counted resources as ``NAME=N`` strings."""
    if isinstance(given, Mapping):
        return tuple(f"{name}={amount}" for name, amount in given.items())
    return repeated(given)


def variables(given: Mapping[str, str] | str | Sequence[str] | None) -> dict[str, str | None]:
    """Returns environment variables with their values. ``None`` marks a name or pattern to copy
    from this process.
    """
    if not given:
        return {}
    if isinstance(given, Mapping):
        return {str(name): str(value) for name, value in given.items()}
    parts = (text.partition("=") for text in repeated(given))
    return {name: value if equals else None for name, equals, value in parts}


def for_program(program: str, env: Mapping[str, str | None], values: Sequence[Any], moment: int | None, prefers_bash: bool) -> Options:
    """Validates a task's options. ``values`` are in the order of :data:`NAMES`.

    :param moment: Identifies the state of this process, such as its directory, as far as the options
        depend on it. With ``None``, the options are not cached.
    :param prefers_bash: The command is a shell command for the default shell.
    """
    if moment is not None and None not in env.values():
        try:
            return _cached(moment, program, prefers_bash, tuple(env.items()), *values)
        except TypeError:
            # A value is unhashable or has the wrong type. The call below reports a wrong type.
            pass
    return _cached.__wrapped__(0, program, prefers_bash, tuple(env.items()), *values)


def for_server(server: Sequence[str], env: Mapping[str, str | None], given: Mapping[str, Any]) -> Options:
    """Checks the options of calls that a server executes."""
    return Options.for_server(list(server), list(settings(env.items(), given.items())))


@functools.lru_cache(maxsize=10_000, typed=True)
def _cached(_moment: int, program: str, prefers_bash: bool, env: tuple[tuple[str, str | None], ...], *values: Any) -> Options:
    return Options.for_program(program, list(settings(env, zip(NAMES, values))), prefers_bash)


def settings(env: Iterable[tuple[str, str | None]], given: Iterable[tuple[str, Any]]) -> Iterator[tuple[str, Any]]:
    """Yields each option with one value at a time."""
    for name, text in env:
        yield "env", name if text is None else (text, name)
    for name, value in given:
        if name == "resource":
            yield from ((name, item) for item in amounts(value))
        elif name in REPEATED:
            yield from ((name, str(item) if name == "prefer" else item) for item in repeated(value))
        elif name in _SWITCHES:
            yield name, bool(value)
        elif name == "cores":
            yield name, 0 if value is None else value
        elif value is not None:
            yield name, str(value) if name == "category" else value
