"""Finds globals that share mutable objects. Pickling them separately would break the sharing."""

from __future__ import annotations

import types
from typing import Any, Iterator, Mapping

from ._references import Key, functions_in
from ._snapshot import Snapshot


def groups_of(snapshots: Mapping[Key, Snapshot]) -> list[list[Key]]:
    """Returns ordered groups of two or more names that share objects, directly or transitively."""
    groups: dict[Key, list[Key]] = {}
    owners: dict[int, Key] = {}
    for key, snapshot in snapshots.items():
        if not snapshot.mutable_parts or snapshot.has_shared_memory:
            continue
        groups[key] = [key]
        for other in {owners[number] for number in snapshot.mutable_parts.keys() & owners.keys()}:
            smaller, larger = sorted((groups[key], groups[other]), key=len)
            if smaller is not larger:
                larger += smaller
                groups.update(dict.fromkeys(smaller, larger))
        owners.update(dict.fromkeys(snapshot.mutable_parts, key))
    return [sorted(group) for key, group in groups.items() if len(group) > 1 and group[0] == key]


def assignments(key: Key, value: Any) -> Iterator[tuple[str, Any]]:
    """Yields the names and values to assign for a group member. A class or a plain function is not
    replaced; only the function's defaults and attributes are assigned.
    """
    is_own_name = (getattr(value, "__module__", None), getattr(value, "__qualname__", None)) == key
    if is_own_name and type(value) is types.FunctionType and set(value.__code__.co_freevars) <= {"__class__"}:
        yield from ((f"{key[1]}.{part}", getattr(value, part)) for part in ("__defaults__", "__kwdefaults__", "__dict__"))
    elif not isinstance(value, type) and not ("." in key[1] and functions_in(value)):
        yield key[1], value
