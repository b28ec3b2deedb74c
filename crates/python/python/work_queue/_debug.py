"""The debug logging functions of Work Queue's C library."""

from __future__ import annotations

import logging
import logging.handlers
import os
from typing import Any

#: The size at which the log is rotated to ``NAME.old``.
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
    """Enables debug messages, or disables them if given ``"clear"``. Muster has no separate flags
    for subsystems.
    """
    if flag == "clear":
        cctools_debug_flags_clear()
    else:
        _log.setLevel(logging.DEBUG)
        if not _log.handlers:
            _begin()
    return 1


def cctools_debug_flags_clear() -> None:
    """Disables debug messages."""
    _log.setLevel(logging.CRITICAL + 1)


def cctools_debug_flags_print(stream: Any = None) -> None:
    """Prints the available debug flags."""
    print("clear all", file=stream)


def cctools_debug_config(name: str) -> None:
    """Sets the application name shown in debug messages."""
    _settings["name"] = name
    _begin()


def cctools_debug_config_file(path: str | None) -> None:
    """Writes debug messages to a file, or to standard error if no file is given."""
    _settings["file"] = None if path is None else os.fspath(path)
    _begin()


def cctools_debug_config_file_size(size: int) -> None:
    """Sets the size in bytes at which the log is rotated. 0 disables rotation."""
    _settings["bytes"] = int(size)
    _begin()


def cctools_debug(flags: int, message: str, *parts: object) -> None:
    """Writes your own message to the debug log."""
    say(message, *parts)


__all__ = [name for name in globals() if name.startswith("cctools_debug")]
