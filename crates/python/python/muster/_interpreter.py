"""The command that starts the Python of a worker, and what happens if that is the wrong one."""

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
#: The module :mod:`muster._runner`, which has no file at a worker.
_RUNNER = Path(__file__).with_name("_runner.py")

#: What a refusing server writes to standard error before its version. Workers of earlier releases fail the call with it.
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
#: Gives the refusing answer if the version is wrong. Any version of Python can parse it.
_CHECK = rf"""import os, sys
own = "%d.%d" % sys.version_info[:2]
if own != "{VERSION}":
    sys.stderr.write("{REFUSAL}%s\n" % own)
    os.write(0, b"\0\0\0\0\0\0\0\0\2")
    while os.read(0, 4096):
        pass
    sys.exit(1)
"""
#: Ends an interpreter that is too old to answer a call with its version.
_CHECK_AGE = f"""import sys
if sys.version_info < (3, 8):
    sys.exit("{REFUSAL}%d.%d" % sys.version_info[:2])
"""


def runner(interpreter: str, preferred: str | None = None) -> tuple[str, ...]:
    """Returns the command that starts a process for functions. With another version of Python, each call fails.

    :param preferred: Takes the place of ``interpreter`` at workers where it has this version of Python.
    """
    start = _shell(_START, interpreter, preferred) if preferred else (interpreter,)
    return (*start, "-u", "-c", _after(_CHECK_AGE), _pickler())


def refusing_runner(interpreter: str, preferred: str | None = None) -> tuple[str, ...]:
    """Returns the same for calls that another worker gets if this one lacks the interpreter, or has another version."""
    return (*_shell(_FIND, interpreter, preferred), "-u", "-c", _after(_CHECK), _pickler())


def if_visible(marker: str, server: tuple[str, ...], probe: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Returns the two commands for calls in place. At a worker that does not own ``marker``, the first refuses and the second fails."""
    check = '[ -O "$0" ] && exec "$@"; echo "in_place=True needs a worker of yours that sees the directory ${0%/*}" >&2; '
    refuse = r"printf '\0\0\0\0\0\0\0\0\2' >&0; while read -r _; do :; done"
    return ("/bin/sh", "-c", check + refuse, marker, *server), ("/bin/sh", "-c", check + "exit 1", marker, *probe)


def _shell(script: str, interpreter: str, preferred: str | None) -> tuple[str, ...]:
    """Returns the command that runs a script with the chosen interpreter in ``$python``."""
    if preferred:
        return "/bin/sh", "-c", _PREFER + script, interpreter, preferred
    return "/bin/sh", "-c", "python=$0\n" + script, interpreter


def _after(check: str) -> str:
    # As a text, the module is parsed only after the check. It has no such quotes.
    return f"{check}exec(r'''{_RUNNER.read_text()}''')"


@functools.lru_cache(maxsize=None)
def _pickler() -> str:
    """Returns the source of cloudpickle, for processes that may have another version or none."""
    sent = getattr(cloudpickle.cloudpickle, "__muster_text__", None)
    if sent is not None:
        # This process has it from an executor itself.
        return str(sent)
    return base64.b64encode(zlib.compress(inspect.getsource(cloudpickle.cloudpickle).encode(), 9)).decode()


def wrong_version(theirs: str) -> WrongPython:
    """Returns the error of a call whose worker has another version of Python."""
    return WrongPython(
        f"this is Python {VERSION} and the worker's is {theirs}; choose a matching interpreter with Executor(python=...)"
    )
