"""Builds the commands that start Python on a worker, and handles missing or wrong versions."""

from __future__ import annotations

import base64
import functools
import inspect
import sys
import zlib
from pathlib import Path

import cloudpickle

from ._calls import WrongPython

VERSION = "%d.%d" % sys.version_info[:2]
#: The source file of :mod:`muster._runner`, which is not installed on workers.
_RUNNER = Path(__file__).with_name("_runner.py")

#: The prefix of the version message that a server writes to standard error when it refuses calls.
REFUSAL = "muster: the worker's Python is "
#: Starts an interpreter, or gives the answer by which a server refuses all calls (docs/internals/servers.md).
_FIND = rf"""command -v "$python" >/dev/null && exec "$python" "$@"
echo "{REFUSAL}missing" >&2; printf '\0\0\0\0\0\0\0\0\2' >&0; while read -r _; do :; done"""
#: Chooses the interpreter ``$1`` if it starts and has the right version, else ``$0``. Standard input is the worker's socket.
_PREFER = f"""python=$0
"$1" -c 'import sys; sys.exit("%d.%d" % sys.version_info[:2] != "{VERSION}")' </dev/null >/dev/null 2>&1 && python=$1
shift
"""
#: Starts an interpreter, or fails the call.
_START = f"""command -v "$python" >/dev/null && exec "$python" "$@"
echo "{REFUSAL}missing" >&2; exit 127"""
#: Refuses all calls if the version is wrong. Every Python version can parse this code.
_CHECK = rf"""import os, sys
own = "%d.%d" % sys.version_info[:2]
if own != "{VERSION}":
    sys.stderr.write("{REFUSAL}%s\n" % own)
    os.write(0, b"\0\0\0\0\0\0\0\0\2")
    while os.read(0, 4096):
        pass
    sys.exit(1)
"""
#: Exits if the interpreter is too old to report its version in a call's result.
_CHECK_AGE = f"""import sys
if sys.version_info < (3, 8):
    sys.exit("{REFUSAL}%d.%d" % sys.version_info[:2])
"""


def runner(interpreter: str, preferred: str | None = None) -> tuple[str, ...]:
    """Returns the command that starts a function server. If its Python version differs from ours,
    every call fails.

    :param preferred: Used instead of ``interpreter`` on workers where its version matches ours.
    """
    start = _shell(_START, interpreter, preferred) if preferred else (interpreter,)
    return (*start, "-u", "-c", _after(_CHECK_AGE), _pickler())


def refusing_runner(interpreter: str, preferred: str | None = None) -> tuple[str, ...]:
    """Like :func:`runner`, but if the interpreter is missing or has the wrong version, the server
    refuses the calls so that another worker gets them.
    """
    return (*_shell(_FIND, interpreter, preferred), "-u", "-c", _after(_CHECK), _pickler())


def if_visible(marker: str, server: tuple[str, ...], probe: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Returns the two server commands for in-place calls. On a worker that does not own ``marker``,
    the first command refuses calls and the second fails them.
    """
    check = '[ -O "$0" ] && exec "$@"; echo "in_place=True needs a worker of yours that sees the directory ${0%/*}" >&2; '
    refuse = r"printf '\0\0\0\0\0\0\0\0\2' >&0; while read -r _; do :; done"
    return ("/bin/sh", "-c", check + refuse, marker, *server), ("/bin/sh", "-c", check + "exit 1", marker, *probe)


def _shell(script: str, interpreter: str, preferred: str | None) -> tuple[str, ...]:
    """Returns the command that runs a script with the chosen interpreter in ``$python``."""
    if preferred:
        return "/bin/sh", "-c", _PREFER + script, interpreter, preferred
    return "/bin/sh", "-c", "python=$0\n" + script, interpreter


def _after(check: str) -> str:
    # Quoting the module delays parsing until after the check. Its source has no triple single
    # quotes.
    return f"{check}exec(r'''{_RUNNER.read_text()}''')"


@functools.lru_cache(maxsize=None)
def _pickler() -> str:
    """Returns the source of cloudpickle, for processes that may have another version or none."""
    sent = getattr(cloudpickle.cloudpickle, "__muster_text__", None)
    if sent is not None:
        # This process itself received cloudpickle from an executor.
        return str(sent)
    return base64.b64encode(zlib.compress(inspect.getsource(cloudpickle.cloudpickle).encode(), 9)).decode()


def wrong_version(theirs: str) -> WrongPython:
    """Returns the error of a call whose worker has another version of Python."""
    return WrongPython(f"this is Python {VERSION} and the worker's is {theirs}; choose a matching interpreter with Executor(python=...)")
