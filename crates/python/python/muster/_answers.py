"""Reads the result of a function from the outcome of its task."""

from __future__ import annotations

import os
from typing import Any, Callable

from . import _runner
from ._calls import QueueFailed, WorkerCrashed, error_of
from ._core import MusterError, Outcome
from ._interpreter import REFUSAL, wrong_version

#: A function's printed output, and its pickled result or the path of the result file.
Parts = tuple[bytes, "bytes | str"]


class InitializerFailed(Exception):
    """Carries the exception of an initializer."""


def answer(
    outcome: Outcome | MusterError,
    interpreter: str,
    parts: Parts | None = None,
    explain: Callable[[ModuleNotFoundError, str], None] | None = None,
    compare: Callable[[dict[str, _runner.Versions]], None] | None = None,
) -> Any:
    """Returns the result of a function, and removes the result file if there is one.

    :param parts: The result of :func:`split`, if it is known.
    :param explain: Called with the error for a missing module and the worker's interpreter path.
    :param compare: Called with the versions of the packages that the process has newly imported.
    :raises WorkerCrashed: if the process returned no result.
    :raises QueueFailed: if the connection to the master has ended.
    :raises InitializerFailed: if the initializer raised an exception.
    :raises WrongPython: if the worker has a different Python version.
    :raises BaseException: any exception that the function raised.
    """
    if isinstance(outcome, MusterError):
        raise QueueFailed(str(outcome))
    _, data = parts or split(outcome)
    if data:
        kind, value, executable, versions = _runner.loads(data) if isinstance(data, bytes) else _take_file(data)
        if versions and compare is not None:
            compare(versions)
        if kind == "version":
            raise wrong_version(value)
        if kind in ("raised", "broken"):
            error = error_of(_runner.loads(value))
            if explain is not None and isinstance(error, ModuleNotFoundError) and error.name:
                explain(error, executable)
            if outcome.code == _runner.MISSING_SOFTWARE:
                _name_site(error, outcome)
            raise InitializerFailed(error) if kind == "broken" else error
        if outcome.kind == "done":
            return value
    last = outcome.stderr.decode(errors="replace").strip().splitlines()[-1:]
    if outcome.kind in ("not_found", "not_executable") or last == [REFUSAL + "missing"]:
        raise WorkerCrashed(f"{interpreter} was not found on the worker; choose another interpreter with Executor(python=...)")
    if last and last[0].startswith(REFUSAL):
        raise wrong_version(last[0][len(REFUSAL) :])
    raise WorkerCrashed(": ".join([f"the call {outcome.error or 'was not answered'}", *last]))


def split(outcome: Outcome) -> Parts:
    """Splits the output of a task into the printed text and the result, which is in a file or follows the text."""
    printed = outcome.stdout
    path = {name: path for name, path, _ in outcome.outputs}.get(_runner.ANSWER)
    if path is not None:
        return printed, os.fspath(path) if os.path.exists(path) and os.path.getsize(path) else b""
    lacked_software = outcome.code == _runner.MISSING_SOFTWARE and _runner.ANSWER_MARK in printed
    if not (lacked_software or outcome.kind in ("done", "output_missing")) or len(printed) < _runner.LENGTH.size:
        return printed, b""
    end = len(printed) - _runner.LENGTH.size
    begin = end - _runner.LENGTH.unpack(printed[end:])[0]
    return printed[: begin - len(_runner.ANSWER_MARK)], printed[begin:end]


def is_from_other_executor(data: bytes | str, executor: str) -> bool:
    """Whether there is a result, and a process of another executor has produced it."""
    if isinstance(data, str):
        with open(data, "rb") as file:
            file.seek(-len(executor), os.SEEK_END)
            data = file.read()
    return bool(data) and not data.endswith(executor.encode())


def _name_site(error: BaseException, outcome: Outcome) -> None:
    """Adds the place that lacks a module or a library to the error's message."""
    message = f"{error} (worker {outcome.worker} at site {outcome.site})"
    error.args = (message,)
    if isinstance(error, ImportError):
        error.msg = message


def _take_file(path: str) -> Any:
    try:
        return _runner.load_file(path)
    finally:
        os.unlink(path)
