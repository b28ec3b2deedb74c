"""Digests of values and code that are equal in every process.

Pickles are not: they depend on the order of sets, and contain ids of classes and the file names of
notebook cells.
"""

from __future__ import annotations

import hashlib
import marshal
import os
import pickle
import types
from collections import ChainMap
from typing import Any, Iterable, MutableMapping

from ._annotations import ARE_DEFERRED, CLASS_NAMESPACE
from ._handles import Handle
from ._pickler import Dumper
from ._references import (
    ATOMS,
    CODE_TYPES,
    Key,
    globals_used_by,
    imported_by,
    is_defined_by,
    is_own,
    key_of,
    module_of_globals,
    tracked_attributes,
)
from ._runner import shape_of
from ._sentinels import names_of_sentinel
from ._snapshot import cell_contents

#: Code with one of these names may reach a function that it does not name.
_DYNAMIC_NAMES = frozenset(("getattr", "globals", "vars", "eval", "exec", "import_module", "__import__", "__subclasses__", "modules"))
#: The parts of a code object that determine what it does. File names and line numbers do not.
_CODE_PARTS = (
    "co_code", "co_consts", "co_names", "co_varnames", "co_freevars", "co_cellvars", "co_argcount", "co_posonlyargcount",
    "co_kwonlyargcount", "co_flags", "co_exceptiontable",
)  # fmt: skip
#: The most objects that are read inside sets. A graph of sets could otherwise take exponential time.
_SET_STEPS_MAX = 1_000_000
#: The last version of marshal whose output does not depend on which strings are the same object.
_MARSHAL_VERSION = 2


class Digest:
    """The digest of a value. It is random if the value is too deep or too tangled to read.

    :param defined: The name whose value this is. Other named functions and classes count by their names.
    """

    def __init__(self, value: Any, dumper: Dumper, defined: Key = ("", "")) -> None:
        self._reduce, self._defined, self._root, self._steps_left = dumper.reducer(), defined, value, _SET_STEPS_MAX
        #: Whether the value may reach code that neither it nor the globals that it names contain.
        self.is_open_ended = False
        #: The parts of the names of the modules that its code imports.
        self.imports: set[str] = set()
        try:
            self.bytes = self._digest_of(value, {})
        except RecursionError:
            self.bytes = os.urandom(16)

    def _digest_of(self, value: Any, seen: MutableMapping[int, tuple[int, Any]]) -> bytes:
        hasher = hashlib.blake2b(digest_size=16)
        self._write(value, hasher, seen)
        return hasher.digest()

    def _write(self, value: Any, hasher: Any, seen: MutableMapping[int, tuple[int, Any]]) -> None:
        kind = type(value)
        if kind in ATOMS or kind is tuple and ATOMS.issuperset(map(type, value)):
            hasher.update(marshal.dumps(value, _MARSHAL_VERSION))
            return
        if kind is pickle.PickleBuffer:
            hasher.update(b"buffer%d:" % value.raw().nbytes)
            hasher.update(value.raw())
            return
        if isinstance(seen, ChainMap):
            self._steps_left -= 1
            if self._steps_left < 0:
                raise RecursionError
        if id(value) in seen:
            hasher.update(b"again%d:" % seen[id(value)][0])
            return
        if kind not in (tuple, frozenset, types.CodeType):
            # The value is kept alive, so that its id is not reused.
            seen[id(value)] = sum(map(len, getattr(seen, "maps", [seen]))), value
        parts = tuple(self._parts(value, seen))
        hasher.update(f"{kind.__qualname__}{len(parts)}:".encode())
        for part in [parts] if ATOMS.issuperset(map(type, parts)) else parts:
            self._write(part, hasher, seen)

    def _parts(self, value: Any, seen: MutableMapping[int, tuple[int, Any]]) -> Iterable[Any]:
        kind = type(value)
        if kind in (list, tuple):
            return value  # type: ignore[no-any-return]
        if kind is dict:
            return (part for item in value.items() for part in item)
        if isinstance(value, (set, frozenset)):
            members = sorted(self._digest_of(member, ChainMap({}, *getattr(seen, "maps", [seen]))) for member in value)
            return members if kind in (set, frozenset) else (kind, members, getattr(value, "__dict__", None))
        if kind is bytearray:
            return (bytes(value),)
        if kind is types.CodeType:
            self.is_open_ended |= not _DYNAMIC_NAMES.isdisjoint(value.co_names)
            self.imports.update(part for name in imported_by(value) for part in name.split("."))
            return (getattr(value, name, None) for name in _CODE_PARTS)
        if isinstance(value, types.ModuleType):
            self.is_open_ended |= value is not self._root and is_own(value.__name__)
            return (value.__name__,)
        if kind is Handle:
            # Only an executor that resumes has read the object.
            self.is_open_ended |= value._digest is None or value._digest.is_open_ended
            self.imports.update(() if value._digest is None else value._digest.imports)
            return (value._name if value._digest is None else value._digest.bytes,)
        if kind is object:
            return names_of_sentinel(value)
        if issubclass(kind, CODE_TYPES):
            return self._parts_of_code(value)
        try:
            reduced = self._reduce(value)
        except RecursionError:
            raise
        except Exception:
            # It stays as its module's import makes it.
            self.is_open_ended |= kind.__module__ != "_thread"
            return ()
        if isinstance(reduced, str):
            return (getattr(value, "__module__", None), reduced)
        # The fourth and fifth parts are iterators over the items.
        return (list(part) if at in (3, 4) and part is not None else part for at, part in enumerate(reduced))

    def _parts_of_code(self, value: Any) -> Iterable[Any]:
        key, name = key_of(value), (getattr(value, "__module__", None), getattr(value, "__qualname__", None))
        if key is not None and not is_defined_by(self._defined, key, value):
            return name
        if isinstance(value, type):
            if value.__module__ == "builtins":
                return name
            attributes = {attribute: vars(value)[attribute] for attribute in sorted(tracked_attributes(value))}
            return (*name, type(value), value.__bases__, shape_of(value), attributes)
        if not isinstance(value, types.FunctionType):
            return (value.__wrapped__,)
        if hasattr(value, "registry") and hasattr(value, "dispatch"):
            return list(value.registry.items())
        code, module = value.__code__, module_of_globals(value.__globals__)
        cells = [cell_contents(cell) for name, cell in zip(code.co_freevars, value.__closure__ or ()) if name != CLASS_NAMESPACE]
        # The globals of the script's modules have their own digests.
        names = [] if module is not None else [name for name in globals_used_by(code) if name in value.__globals__]
        annotations = None if ARE_DEFERRED else value.__annotations__
        used = {name: value.__globals__[name] for name in names}
        return (*name, module, code, cells, used, value.__defaults__, value.__kwdefaults__, vars(value), annotations)
