"""Imports the script's own modules on a worker, from sources that :mod:`muster._own_modules`
collected.

This module's source is uploaded with them, so it may import only the standard library.

A worker always runs the uploaded code. A module keeps its original ``__file__`` if the worker can
access that file. Otherwise ``__file__`` points into ``TMPDIR``, where only the module's data files
exist.
"""

from __future__ import annotations

import os
import shutil
import sys
import uuid
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from pathlib import PosixPath
from typing import Any, Iterator, Sequence


class Importer:
    """A finder of ``sys.meta_path`` for the modules that were sent."""

    def __init__(self) -> None:
        self._directory = os.path.join(os.environ.get("TMPDIR") or os.environ["MUSTER_SANDBOX"], f".muster-modules-{uuid.uuid4().hex[:8]}")
        self._sources: dict[str, tuple[str, bytes, bool]] = {}
        self._namespaces: dict[str, list[str]] = {}
        self._unsent: dict[str, str] = {}
        self._data: dict[str, bytes] = {}
        sys.meta_path.insert(0, self)

    def update(
        self,
        sources: dict[str, tuple[str, bytes, bool]],
        data: dict[str, dict[str, bytes]],
        namespaces: dict[str, list[str]],
        unsent: dict[str, str],
    ) -> None:
        """Replaces the modules. Each argument maps names of modules.

        :param sources: The original path, the source, and whether it is a package.
        :param data: Data files, by their paths from the module's directory.
        :param namespaces: The original directories of a namespace package.
        :param unsent: The original directory that holds a module which was not sent.
        """
        self._sources, self._namespaces, self._unsent = sources, namespaces, unsent
        self._data = {
            os.path.join(os.path.dirname(self._path_of(name)), path): contents
            for name, files in data.items()
            if self._path_of(name) != sources[name][0]
            for path, contents in files.items()
        }
        for directory, _, _ in os.walk(self._directory):
            os.chmod(directory, 0o700)
        shutil.rmtree(self._directory, ignore_errors=True)
        self.write_data()

    def names(self) -> list[str]:
        """Returns the names of the modules that were sent."""
        return list(self._sources)

    def write_data(self) -> None:
        """Writes the data files. The worker empties ``TMPDIR`` before each call."""
        if not self._data or os.path.exists(self._directory):
            return
        for path, contents in self._data.items():
            os.makedirs(os.path.dirname(path), exist_ok=True)
            with open(path, "wb") as file:
                file.write(contents)
            os.chmod(path, 0o500)
        # Files that a call wrote to these directories would be silently lost.
        for directory, _, _ in os.walk(self._directory):
            os.chmod(directory, 0o500)

    def redirect_path(self, module: str, name: str) -> None:
        """If a global holds the path of a data file or directory, points it to the worker's copy."""
        if not self._data or module not in self._sources:
            return
        value = getattr(sys.modules.get(module), name, None)
        if type(value) in (str, PosixPath) and os.path.isabs(str(value)):
            relative = os.path.relpath(str(value), os.path.dirname(self._sources[module][0]))
            copy = os.path.normpath(os.path.join(os.path.dirname(self._path_of(module)), relative))
            if copy.startswith(self._directory) and os.path.exists(copy):
                copy += "/" if str(value).endswith("/") else ""
                setattr(sys.modules[module], name, copy if isinstance(value, str) else PosixPath(copy))

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: Any = None) -> ModuleSpec | None:
        """Returns the import spec of one of the script's modules."""
        if name in self._sources:
            _, source, is_package = self._sources[name]
            file = self._path_of(name)
            locations = [self._list(name, os.path.dirname(file))] if is_package else None
            return spec_from_file_location(name, file, loader=_Loader(name, file, source), submodule_search_locations=locations)
        if name in self._namespaces:
            return self._find_namespace(name, path)
        if name in self._unsent:
            return PathFinder.find_spec(name, [*(sys.path if path is None else path), self._unsent[name]])
        return None

    def _find_namespace(self, name: str, path: Sequence[str] | None) -> ModuleSpec:
        installed = PathFinder.find_spec(name, path)
        if installed is not None and installed.origin is not None:
            # As in any import, a module or a regular package takes precedence.
            return installed
        visible = [directory for directory in self._namespaces[name] if os.path.isdir(directory)]
        own = visible or [self._list(name, os.path.join(self._directory, *name.split(".")))]
        spec = ModuleSpec(name, None, is_package=True)
        spec.submodule_search_locations = [*own, *(installed and installed.submodule_search_locations or ())]
        return spec

    def _path_of(self, name: str) -> str:
        original, _, is_package = self._sources[name]
        if os.access(original, os.R_OK):
            return original
        return os.path.join(self._directory, *name.split(".")) + ("/__init__.py" if is_package else ".py")

    def _list(self, package: str, directory: str) -> str:
        """Lets ``pkgutil`` list the modules of a package whose directory lacks them. Returns the directory."""
        if directory.startswith(self._directory):
            names = {name.rpartition(".")[2]: entry[2] for name, entry in self._sources.items() if name.rpartition(".")[0] == package}
            sys.path_importer_cache[directory] = _Listing(self, names)
        return directory


class _Loader(SourceFileLoader):
    """Loads a module from a source in memory."""

    def __init__(self, name: str, path: str, source: bytes) -> None:
        super().__init__(name, path)
        self._source = source

    def get_data(self, path: str) -> bytes:
        return self._source if path == self.path else super().get_data(path)

    def path_stats(self, path: str) -> Any:
        # With this error, cached bytecode is neither read nor written. It may be of another version of the file.
        raise OSError


class _Listing:
    """A path entry finder that lists the modules of a package, and whether each is a package."""

    def __init__(self, importer: Importer, names: dict[str, bool]) -> None:
        self._importer = importer
        self._names = names

    def find_spec(self, name: str, target: Any = None) -> ModuleSpec | None:
        # `pkgutil` hands this finder to its callers. An import asks it only for a module that the importer has not found.
        return self._importer.find_spec(name) if name.rpartition(".")[2] in self._names else None

    def iter_modules(self, prefix: str = "") -> Iterator[tuple[str, bool]]:
        return ((prefix + name, is_package) for name, is_package in sorted(self._names.items()))
