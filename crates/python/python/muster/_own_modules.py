"""Collects the script's own modules for remote workers, where :mod:`muster._importer` imports them.

A module belongs to the script if it is outside the standard library and ``site-packages``. It is
uploaded if the script has loaded it or if uploaded code imports it. A regular package is uploaded
whole. Each file is read once, and again only when the script reloads its module, so all of an
executor's processes run the same code.
"""

from __future__ import annotations

import contextlib
import importlib.util
import os
import pickle
import sys
import types
import warnings
from pathlib import Path
from typing import Any, Iterable

from ._module_files import Location, has_compiled_code, locate, modules_in, package_tree, read_data, read_file
from ._program import Definition
from ._references import codes_in, imported_by, is_own_path
from ._runner import MODULES

#: Maximum total size of an executor's modules. Each process on a worker holds them in memory.
MODULES_BYTES_MAX = 50_000_000
#: Modules that might be imported dynamically are added only up to this total size, to leave space
#: for the modules that are certainly needed.
_GUESSED_BYTES_MAX = 10_000_000
_TOO_LARGE_TO_GUESS = f"no import statement names it, and the limit for such modules is {_GUESSED_BYTES_MAX / 1e6:.0f} MB"
#: Code with one of these names imports modules by computed names.
_IMPORTING_NAMES = frozenset(("import_module", "__import__"))
_IMPORTER = Path(__file__).with_name("_importer.py")


class OwnModules:
    """The modules that are uploaded with one executor's calls."""

    def __init__(self) -> None:
        #: The arguments of :meth:`muster._importer.Importer.update`.
        self._sources: dict[str, tuple[str, bytes, bool]] = {}
        self._data: dict[str, dict[str, bytes]] = {}
        self._namespaces: dict[str, list[str]] = {}
        self._unsent: dict[str, str] = {}
        #: Why a module was not sent, as a text that follows "because".
        self._reasons: dict[str, str] = {}
        self._bytes = 0
        self._locations: dict[str, Location] = {}
        #: The module names that code imports, and the names that have not been looked up yet.
        self._wanted: set[str] = set()
        self._waiting: list[str] = []
        #: The names that pickled functions import, and that were not found.
        self._missing: set[str] = set()
        self._has_computed_imports = False
        #: The specification of each loaded module when its file was read. A reload replaces it.
        self._specs: dict[str, Any] = {}
        self._codes_seen = 0
        self._state: tuple[int, list[str]] = 0, []
        self._definition: Definition | None = None
        self._is_changed = False

    def collect(self, codes: dict[types.CodeType, None], is_thorough: bool) -> Definition | None:
        """Returns the definition of all modules so far, if there are any. It is the same object while they are unchanged.

        :param codes: The code of all functions that were pickled, oldest first.
        :param is_thorough: Modules that were not found are looked for again.
        """
        has_new_codes = len(codes) > self._codes_seen
        if has_new_codes:
            new = list(codes)[self._codes_seen :]
            self._codes_seen += len(new)
            names = {name for code in new for name in self._imports_of(code, None)}
            self._want(names)
            self._missing.update(name for name in names if "." not in name and name not in sys.modules)
        if is_thorough:
            self._waiting += self._missing
        self._read_reloaded()
        if self._state != (len(sys.modules), sys.path):
            self._state = len(sys.modules), list(sys.path)
            self._waiting += [*self._wanted, *_loaded_modules()]
        if self._waiting or self._has_computed_imports and (is_thorough or has_new_codes):
            self._add_waiting()
        if self._is_changed:
            self._is_changed = False
            parts = self._sources, self._data, self._namespaces, self._unsent
            self._definition = Definition(False, MODULES, "", pickle.dumps((_IMPORTER.read_text(), parts)))
        return self._definition

    def files(self) -> list[tuple[str, bytes, list[tuple[bytes, bytes]]]]:
        """Returns each module's name, its source, and the paths and contents of its data files."""
        data = {name: sorted((os.fsencode(path), contents) for path, contents in files.items()) for name, files in self._data.items()}
        return [(name, source, data.get(name, [])) for name, (_, source, _) in self._sources.items()]

    def explain(self, error: ModuleNotFoundError, interpreter: str) -> None:
        """Adds the cause and the remedy to the error of a worker that lacks a module."""
        name = error.name or ""
        install = "install it on the worker, or choose an environment that has it with Executor(python=...) or Executor(software=...)"
        reasons = [f"{unsent} was not sent, because {why}" for unsent, why in list(self._reasons.items()) if _is_in(name, unsent)]
        if reasons:
            remedy = f"{reasons[0]}: {install}"
        else:
            remedy = f"If it is a package, {install}. If it is a module of your own, import it in your script before the call"
        error.msg = f"{error} in the worker's {interpreter}. {remedy}."
        error.args = (error.msg,)

    def _want(self, names: Iterable[str]) -> None:
        new = sorted(set(names) - self._wanted)
        self._wanted.update(new)
        self._waiting += new

    def _add_waiting(self) -> None:
        """Adds the pending modules and their imports, then the candidates for dynamic imports."""
        while self._waiting:
            self._add(self._waiting.pop(), MODULES_BYTES_MAX)
        self._missing.difference_update(self._locations)
        if self._has_computed_imports:
            directories = [os.path.abspath(path) for path in sys.path if isinstance(path, str)]
            self._waiting += modules_in(path for path in directories if is_own_path("", os.path.join(path, "")))
            while self._waiting:
                self._add(self._waiting.pop(), _GUESSED_BYTES_MAX)

    def _add(self, name: str, bytes_max: int) -> Location | None:
        """Adds a module and the packages above it. Returns its location if it is sent."""
        if name in self._locations:
            return self._locations[name]
        above = name.rpartition(".")[0]
        parent = self._add(above, bytes_max) if above else None
        if above and parent is None or name in self._unsent and self._reasons[name] != _TOO_LARGE_TO_GUESS:
            return None
        # The module may already have been added with its package.
        module = self._locations.get(name) or locate(name, parent)
        if module is None or name in self._locations:
            return module
        if module.file is None:
            self._namespaces[name], self._locations[name], self._is_changed = module.directories, module, True
            self._want(f"{name}.{inner}" for inner in modules_in(module.directories))
        elif name not in self._unsent or bytes_max == MODULES_BYTES_MAX:
            self._add_tree(module, bytes_max)
        return self._locations.get(name)

    def _add_tree(self, top: Location, bytes_max: int) -> None:
        """Adds a module or a regular package, whole or not at all."""
        assert top.file is not None
        self._is_changed = True
        tree = package_tree(top)
        reason = self._reason_against(tree, bytes_max)
        if reason is not None:
            self._unsent[top.name] = os.path.dirname(top.directories[0] if top.directories else top.file)
            self._reasons[top.name] = reason
            return
        self._unsent.pop(top.name, None)
        self._reasons.pop(top.name, None)
        for module in tree:
            self._read(module)
        if top.directories:
            self._add_data(top, [""])

    def _reason_against(self, tree: list[Location], bytes_max: int) -> str | None:
        if any(map(has_compiled_code, tree)):
            return "it has compiled code"
        files = [module.file or "" for module in tree]
        if not files[0].endswith(".py") or not os.access(files[0], os.R_OK):
            return f"{files[0]} is not a readable source file"
        total = self._bytes + sum(os.path.getsize(file) for file in files if os.path.isfile(file))
        if total <= bytes_max:
            return None
        if bytes_max < MODULES_BYTES_MAX:
            return _TOO_LARGE_TO_GUESS
        return f"the program's modules would have {total / 1e6:.1f} MB with it, and the limit is {bytes_max / 1e6:.0f} MB"

    def _read_reloaded(self) -> None:
        for name, spec in list(self._specs.items()):
            if _spec_of(name) is not spec:
                self._read(locate(name, self._locations.get(name.rpartition(".")[0])) or self._locations[name])
                self._specs[name] = _spec_of(name)

    def _read(self, module: Location) -> None:
        """Reads the source of a module, and notes what it imports. A file that cannot be read is left out."""
        if module.file is None or not module.file.endswith(".py"):
            return
        try:
            source = read_file(module.file)
        except OSError:
            return
        name = module.name
        self._bytes += len(source) - (len(self._sources[name][1]) if name in self._sources else 0)
        self._sources[name], self._locations[name] = (module.file, source, bool(module.directories)), module
        self._is_changed = True
        if name in sys.modules:
            self._specs[name] = _spec_of(name)
        code = _compile(source) if b"import" in source or b"__file__" in source else None
        if code is None:
            return
        self._want(self._imports_of(code, name if module.directories else name.rpartition(".")[0]))
        if "." not in name and not module.directories and b"__file__" in source:
            # The module may read neighbouring files whose names appear in its code.
            self._add_data(module, [text for text in _texts_in(code) if _is_plain_path(text)])

    def _add_data(self, module: Location, paths: list[str]) -> None:
        files = read_data(os.path.dirname(module.file or ""), paths)
        size = sum(map(len, files.values())) - sum(map(len, self._data.get(module.name, {}).values()))
        if files and module.name in self._sources and self._bytes + size <= MODULES_BYTES_MAX:
            self._data[module.name] = files
            self._bytes += size

    def _imports_of(self, code: types.CodeType, package: str | None) -> list[str]:
        """Returns the absolute names of the modules that a code object may import."""
        codes = list(codes_in(code))
        names = [name for inner in codes for name in imported_by(inner)]
        if any(not _IMPORTING_NAMES.isdisjoint(inner.co_names) for inner in codes):
            self._has_computed_imports = True
            names += [text.rstrip(".") for text in _texts_in(code) if text.replace(".", "").isidentifier()]
        absolute = []
        for name in names:
            with contextlib.suppress(ImportError):
                absolute.append(importlib.util.resolve_name(name, package))
        return absolute


def _loaded_modules() -> list[str]:
    """Returns the names of the script's own modules that are loaded."""
    specs = ((name, _spec_of(name)) for name in list(sys.modules))
    return [name for name, spec in specs if getattr(spec, "has_location", False) and is_own_path(name, spec.origin)]


def _spec_of(name: str) -> Any:
    try:
        # A lazy module would be imported by an ordinary look-up.
        return object.__getattribute__(sys.modules.get(name), "__spec__")
    except AttributeError:
        return None


def _compile(source: bytes) -> types.CodeType | None:
    """Compiles a module to inspect it. Its errors and warnings are left to its import."""
    with warnings.catch_warnings(), contextlib.suppress(SyntaxError, ValueError, RecursionError):
        warnings.simplefilter("ignore")
        return compile(source, "<module>", "exec", dont_inherit=True)
    return None


def _texts_in(code: types.CodeType) -> list[str]:
    constants = [constant for inner in codes_in(code) for constant in inner.co_consts]
    constants += [part for constant in constants if isinstance(constant, tuple) for part in constant]
    return list(dict.fromkeys(constant for constant in constants if isinstance(constant, str)))


def _is_plain_path(text: str) -> bool:
    """Whether a string could be a non-hidden relative path that stays inside its directory."""
    return text.isprintable() and all(part and not part.startswith(".") for part in text.split("/"))


def _is_in(name: str, package: str) -> bool:
    return f"{name}.".startswith(f"{package}.")
