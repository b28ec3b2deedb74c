"""Finds the ``muster`` binary, and provides the ``muster`` entry point of the Python package."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from ._core import find_program

__all__ = ["find"]


def find() -> str:
    """Returns the binary's path, trying ``MUSTER_BIN``, this package and ``PATH`` in that order."""
    return os.fspath(find_program(Path(__file__).with_name("bin")))


def main() -> None:
    """Replaces this process with the binary."""
    path = find()
    os.execv(path, ["muster", *sys.argv[1:]])
