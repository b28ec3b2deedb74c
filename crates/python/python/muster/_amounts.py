"""Sizes, times and counts. The Rust core parses strings by the rules of the command line."""

from __future__ import annotations

import operator
from typing import SupportsIndex, Union

#: A number of bytes, or a string such as ``"4G"``.
Size = Union[int, float, str]
#: A number of seconds, or a string such as ``"1h30m"``.
Seconds = Union[int, float, str]


def whole(value: int, name: str, least: int = 0, most: int = 2**31 - 1) -> int:
    """Checks that a value is an integer within bounds, and returns it."""
    if isinstance(value, bool) or not isinstance(value, SupportsIndex):
        raise TypeError(f"{name} must be an integer, not {type(value).__name__}")
    if not least <= value <= most:
        raise ValueError(f"{name} must be from {least} to {most}, not {value}")
    return operator.index(value)
