"""Gives each call of ``map`` its own output directory, and shows the newest files in ``muster-run``."""

from __future__ import annotations

import contextlib
import os
import shutil
import time
import uuid
import warnings
import weakref
from pathlib import Path
from typing import NamedTuple

#: Has a directory for each call. Results point there, so a later call cannot change their files.
CALLS_DIR = "muster-results"
#: Has hard links to the files of the newest call.
NEWEST_DIR = "muster-run"
#: Has hard links to the files of results that the script holds, and that a later call may replace.
EARLIER_DIR = ".muster-earlier"

#: For each directory, the start time of the ``map`` call whose files it shows.
_shown: dict[str, int] = {}


def new_call_dir() -> str:
    """Returns a path that no other call has."""
    return f"{CALLS_DIR}/{time.strftime('%Y%m%d-%H%M%S')}-{uuid.uuid4().hex[:8]}"


class NewestDir(NamedTuple):
    """One task's directory in ``muster-run``."""

    #: The task's own directory.
    source: str
    path: str
    created_ns: int

    def show(self) -> None:
        """Links the task's files here, unless a later call has done so."""
        if _shown.get(self.path, 0) > self.created_ns or not os.path.isdir(self.source) or self.source == self.path:
            return
        _shown[self.path] = self.created_ns
        try:
            _link_tree(self.source, self.path)
        except OSError as error:
            warnings.warn(f"the outputs in {self.source} could not be linked to {NEWEST_DIR}: {error}", stacklevel=2)


def link_aside(owner: object, path: str) -> Path | None:
    """Preserves a file under a second name while ``owner`` lives, because a later ``map`` call may
    replace the original.
    """
    kept = Path(EARLIER_DIR, uuid.uuid4().hex, os.path.basename(path)).absolute()
    weakref.finalize(owner, _remove, kept, os.getpid())
    try:
        kept.parent.mkdir(parents=True)
        _link(path, str(kept))
    except OSError:
        # The user has removed the file.
        return None
    return kept


def _remove(path: Path, pid: int) -> None:
    if pid == os.getpid():
        shutil.rmtree(path.parent, ignore_errors=True)
        with contextlib.suppress(OSError):
            path.parent.parent.rmdir()


def _link(source: str, target: str) -> None:
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError:
        # Some file systems have no hard links.
        shutil.copy2(source, target, follow_symlinks=False)


def _link_tree(source: str, target: str) -> None:
    os.makedirs(target, exist_ok=True)
    for entry in list(os.scandir(source)):
        place = os.path.join(target, entry.name)
        if entry.is_dir(follow_symlinks=False):
            # An earlier task may have returned a link to the files of its own call.
            if os.path.islink(place):
                os.unlink(place)
            _link_tree(entry.path, place)
            continue
        if os.path.lexists(place):
            os.unlink(place)
        _link(entry.path, place)
