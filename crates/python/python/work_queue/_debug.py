"""Debug messages, by the functions that the C library of Work Queue has for them."""

from __future__ import annotations

import logging
import logging.handlers
import os
from typing import Any

#: Bytes after which a log begins anew, and the former one is kept as ``NAME.old``.
_BYTES_MAX = 10 << 20

_log = logging.getLogger("work_queue")
_log.propagate = False
_log.setLevel(logging.CRITICAL + 1)
_settings: dict[str, Any] = {"name": "work_queue", "file": None, "bytes": _BYTES_MAX}


def _begin() -> None:
    """Writes to the file that was named, or to standard error."""
    for handler in list(_log.handlers):
        _log.removeHandler(handler)
        handler.close()
    handler = logging.StreamHandler()
    if _settings["file"] is not None:
        rotating = logging.handlers.RotatingFileHandler(_settings["file"], maxBytes=_settings["bytes"], backupCount=1)
        rotating.namer = lambda name: name.removesuffix(".1") + ".old" if hasattr(name, "removesuffix") else name
        handler = rotating
    handler.setFormatter(logging.Formatter(f"%(asctime)s {_settings['name']}[{os.getpid()}] %(message)s"))
    _log.addHandler(handler)


def say(message: str, *parts: object) -> None:
    """Writes a message, if messages are enabled."""
    _log.debug(message, *parts)


def cctools_debug_flags_set(flag: str) -> int:
    """Writes messages from now on; ``"clear"`` ends that. Subsystems have no flags of their own here."""
    if flag == "clear":
        cctools_debug_flags_clear()
    else:
        _log.setLevel(logging.DEBUG)
        if not _log.handlers:
            _begin()
    return 1


def cctools_debug_flags_clear() -> None:
    """Writes no more messages."""
    _log.setLevel(logging.CRITICAL + 1)


def cctools_debug_flags_print(stream: Any = None) -> None:
    """Writes the flags that there are."""
    print("clear all", file=stream)


def cctools_debug_config(name: str) -> None:
    """Names the program in messages."""
    _settings["name"] = name
    _begin()


def cctools_debug_config_file(path: str | None) -> None:
    """Writes messages to a file; without one, to standard error."""
    _settings["file"] = None if path is None else os.fspath(path)
    _begin()


def cctools_debug_config_file_size(size: int) -> None:
    """Bytes after which the file begins anew; 0: never."""
    _settings["bytes"] = int(size)
    _begin()


def cctools_debug(flags: int, message: str, *parts: object) -> None:
    """Writes a message of the program's own."""
    say(message, *parts)


__all__ = [name for name in globals() if name.startswith("cctools_debug")]
