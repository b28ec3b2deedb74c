"""Detects changes to a global by comparing checksums of its pickle."""

from __future__ import annotations

import copyreg
import functools
import logging
import mmap
import operator
import pickle
import time
import types
import zlib
from collections import deque
from importlib.machinery import ModuleSpec
from typing import Any

from ._annotations import CLASS_NAMESPACE, is_forward_reference
from ._handles import Handle
from ._references import ATOMS, CODE_TYPES, MISSING, Key, References, functions_in, is_defined_by, is_own, key_of, tracked_attributes

#: Values whose pickles are at most this size are compared in full at each call.
SMALL_BYTES_MAX = 16 << 10
#: For larger containers with at most this many elements, each call compares the elements' ids.
_ELEMENTS_MAX = 64
#: Nested containers are compared in the same way, up to about this many elements in total.
_DEEP_ELEMENTS_MAX = 256
#: The time budget for comparing a large value: fixed seconds, and a share of the snapshot's age.
_FREE_SECONDS, _TIME_SHARE = 2.0, 0.1

#: Modules of random generators, whose state is private to each process.
_GENERATOR_MODULES = ("random", "numpy.random")


class Snapshot:
    """The state of a value. The snapshot keeps the value alive, so that its id is not reused.

    :param key: The value's name. A function or class with that name is scanned by value.
    :param is_quick: Stop early in a large value. :meth:`complete` scans the rest.
    """

    def __init__(self, key: Key, value: Any, is_quick: bool = False) -> None:
        self.value = value
        self._key = key
        #: The parts of functions that can be replaced in place, as IPython's autoreload does.
        self._functions = [(function, *_replaceable_parts(function)) for function in functions_in(value)]
        # A class that a reload has replaced has no tracked attributes, and autoreload still changes it.
        is_replaced = isinstance(value, type) and is_own(value.__module__) and key_of(value) is None
        self._is_fixed = _is_fixed(value) and not is_replaced or "." in key[1] and bool(self._functions)
        self._is_changed = False
        self._taken, self._spent = time.monotonic(), 0.0
        self._take(SMALL_BYTES_MAX if is_quick else None)

    def complete(self) -> None:
        """Reads the rest of a large value."""
        if self._is_cut:
            self._take(None)

    def is_current(self, value: Any, is_thorough: bool) -> bool:
        """Whether the value is unchanged since the snapshot.

        :param is_thorough: The contents of a large value are compared, too.
        """
        if value is not self.value:
            return False
        for function, code, defaults, keywords, count in self._functions:
            if function.__code__ is not code or function.__defaults__ is not defaults:
                return False
            if function.__kwdefaults__ is not keywords or len(function.__dict__) != count:
                return False
        if not self._is_fixed and not self._is_changed:
            self._is_changed = not self._has_same_contents(is_thorough)
        return not self._is_changed

    def _has_same_contents(self, is_thorough: bool) -> bool:
        if self.is_small:
            return _Scanner(self._key).scan(self.value, SMALL_BYTES_MAX) == self._checksum
        before, now = self._elements, _elements(self.value)
        if len(before) != len(now) or not all(map(operator.is_, before, now)):
            return False
        begun = time.monotonic()
        if not is_thorough or self._checksum is None or self._spent > _FREE_SECONDS + _TIME_SHARE * (begun - self._taken):
            return True
        checksum = _Scanner(self._key).scan(self.value, None)
        self._spent += time.monotonic() - begun
        return checksum == self._checksum

    def _take(self, bytes_max: int | None) -> None:
        scanner = _Scanner(self._key)
        self._checksum = (0, 0) if type(self.value) in (*ATOMS, ModuleSpec) else scanner.scan(self.value, bytes_max)
        self._is_cut = self._checksum is None and bytes_max is not None
        self._held = scanner.held
        #: The objects in the value whose identity matters, keyed by id.
        self.mutable_parts = {} if self._is_cut else scanner.mutable_parts()
        #: The functions and classes in the value.
        self.references = scanner.references
        self.is_small = self._checksum is not None and self._checksum[0] <= SMALL_BYTES_MAX
        self._elements = () if self.is_small else _elements(self.value)
        #: Whether a copy would differ from it, as with memory that processes share.
        self.has_shared_memory = scanner.has_shared_memory


class _Checksum:
    """A file that keeps the length and the CRC of what is written."""

    def __init__(self) -> None:
        self.length = self.crc = 0
        self.bytes_max: int | None = None

    def write(self, data: Any) -> None:
        view = data.raw() if type(data) is pickle.PickleBuffer else data
        self.length += len(view)
        if self.bytes_max is not None and self.length > self.bytes_max:
            raise OverflowError
        self.crc = zlib.crc32(view, self.crc)


class _Scanner(pickle.Pickler):
    """Walks a value as ``pickle`` does. Named and unpicklable objects are compared by identity."""

    def __init__(self, key: Key) -> None:
        self._file = _Checksum()
        super().__init__(self._file, pickle.HIGHEST_PROTOCOL, buffer_callback=self._file.write)
        self._key = key
        self.references = References()
        #: The objects that are compared by identity.
        self.held: list[Any] = []
        self.has_shared_memory = False

    def scan(self, value: Any, bytes_max: int | None) -> tuple[int, int] | None:
        """Returns the length and the checksum; ``None`` if the value is too long or too deep."""
        self._file.bytes_max = bytes_max
        try:
            self.dump(value)
        except Exception:
            return None
        return self._file.length, self._file.crc

    def mutable_parts(self) -> dict[int, Any]:
        """Returns the objects that it has read and whose identity may matter."""
        named = {id(part) for part in self.held if not _is_generator(type(part))}
        parts = self.memo.copy().items()
        return {number: part for number, (_, part) in parts if _has_identity(type(part)) and number not in named}

    def reducer_override(self, value: Any) -> Any:
        if value is id:
            return NotImplemented
        try:
            parts = self._parts(value)
            if parts is None:
                reduce = copyreg.dispatch_table.get(type(value))
                reduced = reduce(value) if reduce else value.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
                if not isinstance(reduced, str):
                    return reduced
                parts = (getattr(value, "__wrapped__", None),)
        except RecursionError:
            raise
        except Exception:
            parts = ()
        self.held.append(value)
        # The parts are the state, so that they may refer to the value. Nothing loads this pickle.
        return id, (id(value),), parts

    def _parts(self, value: Any) -> tuple[Any, ...] | None:
        """Returns the parts of a value that ``pickle`` would not read, or must not."""
        kind = type(value)
        if issubclass(kind, CODE_TYPES):
            return self._parts_of_code(value)
        if kind is Handle:
            self.references.handles[value] = None
            return ()
        if kind in (staticmethod, classmethod):
            return (value.__func__,)
        if is_forward_reference(value):
            return ()
        if kind is property:
            return value.fget, value.fset, value.fdel
        if kind is functools.cached_property:
            return (value.func,)
        if _is_shared_memory(value):
            self.has_shared_memory = True
            return ()
        return () if _is_generator(kind) else None

    def _parts_of_code(self, value: Any) -> tuple[Any, ...]:
        key = key_of(value)
        if key is not None and not is_defined_by(self._key, key, value):
            self.references.add_name(key, value)
            return ()
        if isinstance(value, type):
            if not is_own(value.__module__) and key is None and "<locals>" not in value.__qualname__:
                return ()
            # The attributes of a named class are tracked as separate globals.
            apart = tracked_attributes(value) if (value.__module__, value.__qualname__) == self._key else ()
            return type(value), value.__bases__, [part for name, part in vars(value).items() if name not in apart]
        if not isinstance(value, types.FunctionType):
            return (value.__wrapped__,)
        self.references.add_code(value)
        if hasattr(value, "registry") and hasattr(value, "dispatch"):
            return (list(value.registry.items()),)
        cells = zip(value.__code__.co_freevars, value.__closure__ or ())
        self.held.append(value.__code__)
        contents = [cell_contents(cell) for name, cell in cells if name != CLASS_NAMESPACE]
        return id(value.__code__), contents, value.__defaults__, value.__kwdefaults__, vars(value)


def _replaceable_parts(function: types.FunctionType) -> tuple[Any, ...]:
    return function.__code__, function.__defaults__, function.__kwdefaults__, len(function.__dict__)


def _is_generator(kind: type) -> bool:
    return kind.__module__ == _GENERATOR_MODULES[0] or kind.__module__.startswith(_GENERATOR_MODULES[1])


def _has_identity(kind: type) -> bool:
    """Whether two equal instances may behave differently. Immutable types define their own hash."""
    if kind in ATOMS or kind is object or issubclass(kind, (logging.Logger, pickle.PickleBuffer, types.BuiltinFunctionType)):
        return False
    return kind.__hash__ in (None, object.__hash__) or kind.__module__.startswith("torch")


def cell_contents(cell: Any) -> Any:
    """Returns the value of a closure's variable, or ``None`` if it is unset."""
    try:
        return cell.cell_contents
    except ValueError:
        return None


def _is_fixed(value: Any) -> bool:
    """Whether the identity of a value is enough to compare it."""
    kind = type(value)
    if kind is types.FunctionType:
        has_state = value.__closure__ or vars(value) or value.__kwdefaults__ or not ATOMS.issuperset(map(type, value.__defaults__ or ()))
        return not has_state or not is_own(value.__module__ or "builtins") and key_of(value) is not None
    return kind in ATOMS or value is MISSING or issubclass(kind, (type, types.ModuleType, ModuleSpec, types.BuiltinFunctionType))


def _is_shared_memory(value: Any) -> bool:
    """Whether a value is a view of memory that a fork may write to."""
    kind = type(value)
    if kind.__module__.startswith("torch") and hasattr(kind, "is_shared"):
        return bool(value.is_shared())
    while hasattr(type(value), "__array_interface__") or type(value) is memoryview:
        value = value.obj if type(value) is memoryview else getattr(value, "base", None)
    return isinstance(value, mmap.mmap) or hasattr(type(value), "_b_needsfree_")


def _elements(value: Any) -> tuple[Any, ...]:
    """Returns the elements of the small containers in a value, the outer ones first."""
    found = list(_own_elements(value))
    for part in found:
        if len(found) >= _DEEP_ELEMENTS_MAX:
            break
        if type(part) not in ATOMS:
            found += _own_elements(part)
    return tuple(found)


def _own_elements(value: Any) -> tuple[Any, ...]:
    kind = type(value)
    if kind in (list, tuple, set, deque):
        return tuple(value) if len(value) <= _ELEMENTS_MAX else ()
    has_attributes = kind is types.SimpleNamespace or is_own(kind.__module__) and not isinstance(value, type)
    inner = value if isinstance(value, dict) else getattr(value, "__dict__", {}) if has_attributes else {}
    return (*inner, *inner.values()) if len(inner) <= _ELEMENTS_MAX else ()
