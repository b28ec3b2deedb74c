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
#: Starts an interpreter, or gives the answer by which a server refuses all calls (docs/servers.md).
_FIND = rf"""command -v "$0" >/dev/null && exec "$0" "$@"
echo "{REFUSAL}missing" >&2; printf '\0\0\0\0\0\0\0\0\2' >&0; while read -r _; do :; done"""
#: Gives that answer if the version is wrong. Any version of Python can parse it.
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


def runner(interpreter: str) -> tuple[str, ...]:
    """Returns the command that starts a process for functions. With another version of Python, each call fails."""
    return (interpreter, "-u", "-c", _after(_CHECK_AGE), _pickler())


def refusing_runner(interpreter: str) -> tuple[str, ...]:
    """Returns the same for calls that another worker gets if this one lacks the interpreter, or has another version."""
    return ("/bin/sh", "-c", _FIND, interpreter, "-u", "-c", _after(_CHECK), _pickler())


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
        f"this is Python {VERSION} and the worker's is {theirs}; name another interpreter by Executor(python=...)"
    )
