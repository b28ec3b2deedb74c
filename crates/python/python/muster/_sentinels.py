"""Pickles global ``object()`` sentinels so that they keep their identity within each process."""

from __future__ import annotations

import functools
import sys
from typing import Any

from . import _runner
from ._references import Key, is_own_path, is_sent_by_value


def reduce_sentinel(value: object) -> Any:
    """Returns the reduction of an ``object()``, or ``NotImplemented`` if no module has it."""
    imported, sent = _modules(len(sys.modules))
    key = imported.get(id(value))
    if key is None or getattr(sys.modules.get(key[0]), key[1], None) is not value:
        # A reload makes new sentinels.
        own = [module for module in list(sys.modules) if module not in sent and is_own_path(module, _file_of(module))]
        key = next(((module, name) for module in own for name, part in _names_of(module).items() if part is value), None)
    if key is None and not any(part is value for name in sent for part in _names_of(name).values()):
        return NotImplemented
    keep_sentinel(value)
    return _runner.sentinel, (id(value), key)


def names_of_sentinel(value: object) -> list[Key]:
    """Returns the name of an ``object()`` in an imported module, or else its names in the script."""
    imported, sent = _modules(len(sys.modules))
    names = sorted((module, name) for module in sent for name, part in _names_of(module).items() if part is value)
    return [imported[id(value)]] if id(value) in imported else names


def keep_sentinel(value: object) -> None:
    """Keeps a sentinel alive, so that its id is not reused and later forks can find it."""
    _runner.sentinels[id(value)] = value


@functools.lru_cache(maxsize=1)
def _modules(count: int) -> tuple[dict[int, Key], list[str]]:
    """Returns the sentinels of the modules that processes import, and the names of the other modules."""
    imported: dict[int, Key] = {}
    sent = [name for name in list(sys.modules) if is_sent_by_value(name)]
    for module in [name for name in list(sys.modules) if name not in sent]:
        for name, part in _names_of(module).items():
            if type(part) is object:
                imported.setdefault(id(part), (module, name))
    return imported, sent


def _file_of(module: str) -> str | None:
    try:
        file = object.__getattribute__(sys.modules.get(module), "__file__")
    except AttributeError:
        return None
    return file if isinstance(file, str) else None


def _names_of(module: str) -> dict[str, Any]:
    try:
        # A lazy module would be imported by an ordinary look-up.
        return dict(object.__getattribute__(sys.modules.get(module), "__dict__"))
    except (AttributeError, TypeError):
        return {}
