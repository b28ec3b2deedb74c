"""Locates the per-user directories that this package shares with the ``muster`` command."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Sequence


def keys() -> Path:
    """The directory of the user's personal authority."""
    return _named("MUSTER_KEYS") or _base("XDG_CONFIG_HOME", ".config") / "muster"


def state() -> Path:
    """The directory for state that outlives a command."""
    return _named("MUSTER_STATE") or _base("XDG_STATE_HOME", ".local/state") / "muster"


def queues() -> Path:
    """Creates and returns the directory for the queues of this user, below ``MUSTER_SCRATCH`` if that is set."""
    scratch = _named("MUSTER_SCRATCH")
    if scratch is None:
        return _made(state() / "queues")
    scratch.mkdir(parents=True, exist_ok=True)
    own = _made(scratch.absolute() / f"muster-{os.geteuid()}")
    if own.is_symlink() or own.stat().st_uid != os.geteuid():
        raise PermissionError(
            f"cannot use {own}: it is a symbolic link, or belongs to another user; set MUSTER_SCRATCH to another directory"
        )
    return _made(own / "queues")


def master(project: str) -> Path:
    """Returns the state directory of a project's master, and creates its parent."""
    return _made(state() / "masters") / project


def project(name: str) -> Path:
    """Returns the file with the address of a project's master, and creates its directory."""
    return _made(state() / "projects") / name


def catalog(given: str | Sequence[str] | None) -> list[str]:
    """Returns the given catalog addresses, falling back to ``MUSTER_CATALOG``."""
    if given is None:
        given = os.environ.get("MUSTER_CATALOG", "")
    parts = given.split(",") if isinstance(given, str) else [str(part) for part in given]
    return [part.strip() for part in parts if part.strip()]


def _made(directory: Path) -> Path:
    """Creates a directory and its missing parents with mode 700. The extension closes an existing state directory."""
    if not directory.parent.exists():
        _made(directory.parent)
    directory.mkdir(exist_ok=True, mode=0o700)
    return directory


def _named(variable: str) -> Path | None:
    value = os.environ.get(variable)
    return Path(value) if value else None


def _base(variable: str, below_home: str) -> Path:
    base = _named(variable)
    if base is not None and base.is_absolute():
        return base
    return Path.home() / below_home
