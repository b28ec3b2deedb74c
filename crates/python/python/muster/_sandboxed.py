"""Runs local calls that have input and output files in a sandbox directory."""

from __future__ import annotations

import os
import shutil
import tempfile
from typing import Any, Callable

from ._core import find_matches
from ._files import CallFiles, is_pattern
from ._runner import call, variables_set


def run_with_files(files: CallFiles, is_many: bool, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Calls a function in a new directory with its inputs, then moves its outputs to their
    destinations.

    :raises FileNotFoundError: if an input is missing, or the function did not write an output.
    """
    before = os.getcwd()
    with tempfile.TemporaryDirectory(prefix="muster-call-") as directory:
        for source, name in files.inputs:
            _place(source, os.path.join(directory, name))
        os.chdir(directory)
        try:
            with variables_set(files.env):
                value = call(function, is_many, args, kwargs)
            for name, path in files.outputs.items():
                _bring(name, str(path))
        finally:
            os.chdir(before)
    return value


def _place(source: str | bytes, target: str) -> None:
    os.makedirs(os.path.dirname(target), exist_ok=True)
    if isinstance(source, bytes):
        with open(target, "wb") as file:
            file.write(source)
    elif os.path.isdir(source):
        shutil.copytree(source, target, symlinks=True, dirs_exist_ok=True)
    else:
        shutil.copy2(source, target)


def _bring(name: str, target: str) -> None:
    if not is_pattern(name):
        if not os.path.exists(name):
            raise FileNotFoundError(f"the call did not create the output {name}")
        return _move(name, target)
    for found, destination in find_matches(os.path.normpath(name), ".", target):
        _move(os.fspath(found), os.fspath(destination))


def _move(source: str, target: str) -> None:
    os.makedirs(os.path.dirname(os.path.abspath(target)), exist_ok=True)
    if os.path.isdir(source):
        shutil.copytree(source, target, symlinks=True, dirs_exist_ok=True)
    else:
        shutil.move(source, target)
