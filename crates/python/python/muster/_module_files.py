"""Finds the files of the script's own modules without importing them."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import sys
from typing import Iterable, Iterator, NamedTuple

from ._references import is_own_path, is_sent_by_value

#: Limits on the data files per package or module. A worker that cannot access the original files
#: writes copies before each call.
DATA_BYTES_MAX, DATA_FILES_MAX = 5_000_000, 200


class Location(NamedTuple):
    """Where a module is."""

    name: str
    #: ``None`` for a namespace package.
    file: str | None
    #: The package's directories, if the module is a package.
    directories: list[str]


def locate(name: str, parent: Location | None) -> Location | None:
    """Returns a module's location if it belongs to the script and workers should import it."""
    if is_sent_by_value(name):
        return None
    if parent is not None and name not in sys.modules:
        return _locate_in(name, parent.directories)
    try:
        # This imports nothing: the module is loaded, or has no parent.
        spec = importlib.util.find_spec(name)
    except (ImportError, ValueError, AttributeError):
        return None
    if spec is None or spec.origin is not None and not spec.has_location:
        return None
    directories = [os.path.abspath(path) for path in spec.submodule_search_locations or () if is_own_path(name, os.path.join(path, ""))]
    if spec.origin is None:
        return Location(name, None, directories) if directories else None
    return Location(name, os.path.abspath(spec.origin), directories) if is_own_path(name, spec.origin) else None


def _locate_in(name: str, directories: list[str]) -> Location | None:
    paths = [os.path.join(directory, name.rpartition(".")[2]) for directory in directories]
    for path in paths:
        if os.path.isfile(path + "/__init__.py"):
            return Location(name, path + "/__init__.py", [path])
        if os.path.isfile(path + ".py"):
            return Location(name, path + ".py", [])
    portions = [path for path in paths if os.path.isdir(path)]
    return Location(name, None, portions) if portions else None


def modules_in(directories: Iterable[str]) -> Iterator[str]:
    """Yields the names of the modules and regular packages in directories."""
    for entry in _entries(directories):
        name = entry.name.removesuffix(".py")
        if name.isidentifier() and name != "__init__" and (name != entry.name or os.path.isfile(entry.path + "/__init__.py")):
            yield name


def package_tree(top: Location) -> list[Location]:
    """Returns a module, or a regular package with all modules and regular packages in it."""
    tree, seen = [top], set()
    for package in tree:
        # A symbolic link may point back to a parent package.
        real = tuple(map(os.path.realpath, package.directories))
        if real not in seen:
            seen.add(real)
            found = (locate(f"{package.name}.{name}", package) for name in dict.fromkeys(modules_in(package.directories)))
            tree += [module for module in found if module is not None and module.file is not None]
    return tree


def has_compiled_code(module: Location) -> bool:
    """Whether a module is an extension, or a package with a shared library."""
    return any(path.endswith(".so") for path in (module.file or "", *(entry.name for entry in _entries(module.directories))))


def read_data(directory: str, paths: Iterable[str]) -> dict[str, bytes]:
    """Recursively reads the non-module files at the given paths in a directory. Returns no files if
    they exceed the limits.
    """
    files: list[str] = []
    waiting, size = list(paths), 0
    for path in waiting:
        whole = os.path.join(directory, path)
        if os.path.isdir(whole):
            names = [entry.name for entry in _entries([whole]) if not entry.name.startswith((".", "__pycache__"))]
            waiting += [os.path.join(path, name) for name in names if not name.endswith(".py")]
        elif os.path.isfile(whole) and os.access(whole, os.R_OK):
            files.append(path)
            size += os.path.getsize(whole)
        if size > DATA_BYTES_MAX or len(files) > DATA_FILES_MAX or len(waiting) > 10 * DATA_FILES_MAX:
            return {}
    return {path: read_file(os.path.join(directory, path)) for path in files}


def read_file(path: str) -> bytes:
    """Returns the contents of a file."""
    with open(path, "rb") as file:
        return file.read()


def _entries(directories: Iterable[str]) -> Iterator[os.DirEntry[str]]:
    for directory in directories:
        with contextlib.suppress(OSError), os.scandir(directory) as entries:
            yield from sorted(entries, key=lambda entry: entry.name)
