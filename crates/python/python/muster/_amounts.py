"""Sizes, times and counts. The core parses texts, so they mean what they mean on the command line."""

from __future__ import annotations

import operator
from typing import SupportsIndex, Union

#: Bytes, or a text such as ``"4G"``.
Size = Union[int, float, str]
#: Seconds, or a text such as ``"1h30m"``.
Seconds = Union[int, float, str]


def whole(value: int, name: str, least: int = 0, most: int = 2**31 - 1) -> int:
    """A whole number within bounds."""
    if isinstance(value, bool) or not isinstance(value, SupportsIndex):
        raise TypeError(f"{name} must be an integer, not {type(value).__name__}")
    if not least <= value <= most:
        raise ValueError(f"{name} must be from {least} to {most}, not {value}")
    return operator.index(value)
