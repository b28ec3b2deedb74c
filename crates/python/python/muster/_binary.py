"""Finds the binary ``muster``, and is the command of that name in a Python environment."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from ._core import find_program

__all__ = ["find"]


def find() -> str:
    """Where the binary is: ``MUSTER_BIN``, else the one that came with this package, else the one in ``PATH``."""
    return os.fspath(find_program(Path(__file__).with_name("bin")))


def main() -> None:
    """Becomes the binary."""
    path = find()
    os.execv(path, ["muster", *sys.argv[1:]])
