"""Separates the keywords of ``map`` into parameters and options, and checks their names."""

from __future__ import annotations

import inspect
import itertools
import os
import re
import warnings
from typing import Any, Iterable, Iterator, Mapping, Sequence

from . import _options
from ._core import Pattern, is_uploaded
from ._files import Command
from ._task import Task, meant, refuse_function

#: Keywords of ``map`` that are never parameters.
_RESERVED = frozenset(
    "inputs outputs env cores memory disk gpus category priority tag retries time_limit prefer algorithm fast_abort in_place "
    "allow_unchanged grace software checkpoint after cases link output_dir".split()
)
#: Keywords that are options unless they are used as parameters.
_SHARED = frozenset({*inspect.signature(Task.__init__).parameters, "after_each", "resume", "max_fails", "step"}) - {"self", "command"} - _RESERVED
#: The shared keywords that take a single value. A list makes them parameters.
_SINGLE = _SHARED & {"key", "shell", "resume", "max_fails", "step", *_options.NAMES} - set(_options.REPEATED)


def warn(messages: Iterable[str]) -> None:
    """Issues warnings attributed to the first caller outside this package."""
    frame, level = inspect.currentframe(), 1
    while frame is not None and frame.f_globals.get("__package__") == __package__:
        frame, level = frame.f_back, level + 1
    for message in messages:
        warnings.warn(message, stacklevel=level)


def check_positional(command: object, values: Sequence[object]) -> None:
    """Rejects the arguments of the built-in ``map``."""
    refuse_function(command)
    if values:
        raise TypeError('map() takes its values as keywords, as in map("gzip {file}", file=files)')


def project_keywords(command: Command, fields: Mapping[str, Any]) -> list[str]:
    """Returns the keywords that select a project: ``on`` and ``project``, if they have a single
    value and no placeholder uses them.
    """
    texts = list(all_texts([command, [value for name, value in fields.items() if name in _RESERVED | _SHARED and name != "cases"]]))
    single = [name for name in ("on", "project") if name in fields and (fields[name] is None or isinstance(fields[name], str))]
    return [name for name in single if not _is_named(name, texts)]


def _is_named(name: str, texts: Iterable[str]) -> bool:
    """Whether a placeholder in one of the texts names the parameter."""
    placeholder = re.compile(rf"(?<!\$)\{{(?:{re.escape(name)}(?:[+./]*|[:!][^{{}}]*)\}}|={re.escape(name)} )", re.IGNORECASE)
    return any(placeholder.search(text) for text in texts)


def split_keywords(command: Command, fields: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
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
            texts = list(all_texts([values, [fields[name] for name in undecided if with_undecided]]))
            undecided = [name for name in undecided if not _is_used(name, names, command, texts)]
        for name in names:
            is_named = any(f"{{{name}" in text for text in [*all_texts([command]), *texts])
            if name in _SHARED and name not in undecided and not _is_list(fields[name]) and not is_named:
                message = f"{name}= is treated as a parameter, not an option, because {{}} stands for all keywords: write {{NAME}} instead"
                warn([message])
    for name in ("input", "output"):
        # A list could mean a task for each file, or all files for each task.
        if name in undecided and _is_list(fields[name]) and not isinstance(fields[name], Mapping):
            raise TypeError(f"map() got a list as {name!r}: did you mean '{name}s'? To use it as a parameter, write {{{name}}}")
    options.update((name, fields[name]) for name in undecided)
    return {name: fields[name] for name in names if name not in options}, options


def _is_used(name: str, names: list[str], command: Command, texts: list[str]) -> bool:
    """Whether the command or one of the texts would be filled differently without the parameter ``name``."""

    def fill(present: list[str]) -> list[str]:
        return Pattern(command_text(command), present).fill(texts, [f"{each}/{each}.{each}" for each in present])

    return _is_named(name, [*all_texts([command]), *texts]) or fill(names) != fill([each for each in names if each != name])


def make_rows(parameters: Mapping[str, Any], cases: Any, link: bool) -> list[dict[str, Any]]:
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


def check_names(command: Command, names: list[str], *others: Any) -> None:
    """Rejects an unused parameter whose name looks like a misspelled task option."""
    texts = [*all_texts(command), *all_texts(others)]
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
            warn([f"{name!r} is a parameter that no placeholder uses: did you mean the option {field!r}?"])


def warn_of_unused(command: Command, parameters: Mapping[str, Any], texts: list[str]) -> None:
    """Warns about single-valued keywords that are neither options nor used by a placeholder."""
    names = list(parameters)
    single = [name for name in names if not _is_list(parameters[name]) and not _is_file(parameters[name]) and name not in ("on", "project")]
    unused = [name for name in single if not _is_used(name, names, command, texts) and meant(name, _SHARED) is None]
    warn(f"{name}= has no effect on the tasks: it is not an option of map(), and no placeholder {{{name}}} uses it" for name in unused)


def all_texts(value: Any) -> Iterator[str]:
    """Yields the strings in nested lists and mappings."""
    if isinstance(value, (str, os.PathLike)):
        yield str(value)
    elif isinstance(value, Mapping):
        yield from itertools.chain.from_iterable(all_texts(part) for item in value.items() for part in item)
    elif isinstance(value, (list, tuple)):
        yield from itertools.chain.from_iterable(all_texts(part) for part in value)


def command_text(command: Command) -> str | list[str]:
    if isinstance(command, str):
        return command
    if isinstance(command, (bytes, bytearray)):
        raise TypeError("command must be a string or a list of strings, not bytes")
    return [os.fspath(word) if isinstance(word, os.PathLike) else word for word in command]


def _is_file(value: Any) -> bool:
    """Whether a value is a file or directory that is sent with the task."""
    return isinstance(value, (str, os.PathLike)) and bool(is_uploaded(value))
