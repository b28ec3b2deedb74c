"""Pickles values with cloudpickle, and records which of the script's globals they need."""

from __future__ import annotations

import contextlib
import contextvars
import dataclasses
import enum
import functools
import io
import marshal
import pickle
import sys
import threading
import types
from typing import Any, Callable, Container, NamedTuple

import cloudpickle

from . import _annotations, _runner
from ._handles import Handle, releases
from ._references import (
    ATOMS,
    CODE_TYPES,
    HINT_READERS,
    Key,
    References,
    globals_used_by,
    is_defined_by,
    is_own,
    is_sent_by_value,
    key_of,
    module_of_globals,
    value_of,
)
from ._sentinels import reduce_sentinel
from ._unsendable import unsendable

#: The process-wide random generators: maps each class name to the instance's module and name.
_GENERATORS = {"Random": ("random", "_inst"), "RandomState": ("numpy.random.mtrand", "_rand")}
_LOCKS = {type(make()): make for make in (threading.Lock, threading.RLock)}
_NO_REFERENCES = References()
#: The attributes of a module that describe its import.
_OF_IMPORT = ("__builtins__", "__cached__", "__loader__", "__spec__")

#: Overrides the default pickling of ``numpy.memmap``, which copies the data.
reduce_memmap: contextvars.ContextVar[Callable[[Any], Any] | None] = contextvars.ContextVar("reduce_memmap", default=None)


class Pickled(NamedTuple):
    """A pickle, and what it needs."""

    data: bytes
    references: References


class Dumper:
    """Makes the pickles for the processes of one executor.

    :param is_fork: The processes are forks of this one.
    """

    def __init__(self, is_fork: bool) -> None:
        self.is_fork = is_fork
        #: Classes that were sent by value. They are kept alive so that returned instances can be
        #: unpickled as the same classes.
        self.classes: set[type] = set()
        #: The code of the functions that were sent by value, oldest first.
        self.codes: dict[types.CodeType, None] = {}

    def dump(self, value: Any, buffers: Callable[[pickle.PickleBuffer], object] | None = None) -> Pickled:
        """Pickles a function or arguments.

        :param buffers: Receives the memory of arrays, which is then not part of the pickle.
        :raises Unsendable: if something cannot be pickled.
        """
        try:
            return self.dump_plainly(value, (), buffers)
        except (pickle.PicklingError, TypeError, AttributeError, NotImplementedError, RecursionError) as error:
            # Any other error comes from the script's own code.
            if buffers is None:
                # A function may use a global of its module, such as a lock, that only an import can make.
                with contextlib.suppress(Exception):
                    return self.dump_plainly(value, defined=("__main__", ""))
            raise unsendable(value, error, self.dump_plainly) from error

    def dump_arguments(self, args: Any, kwargs: Any) -> Pickled:
        """Pickles the arguments of a call, with the errors of :meth:`dump`."""
        if not kwargs and ATOMS.issuperset(map(type, args)):
            return Pickled(pickle.dumps((args, kwargs), pickle.HIGHEST_PROTOCOL), _NO_REFERENCES)
        return self.dump((args, kwargs))

    def dump_plainly(
        self,
        value: Any,
        by_value: Container[Key] = (),
        buffers: Callable[[pickle.PickleBuffer], object] | None = None,
        defined: Key | None = None,
    ) -> Pickled:
        """Pickles a value, with the errors of ``pickle``.

        :param by_value: Names that the other process does not have yet.
        :param defined: The name whose value this is.
        """
        file = io.BytesIO()
        pickler = _Pickler(file, self, by_value, buffers, defined)
        pickler.dump(value)
        return Pickled(file.getvalue(), pickler.references)

    def reducer(self) -> Callable[[Any], Any]:
        """Returns a function that takes an object apart as its pickle would."""
        pickler = _Pickler(io.BytesIO(), self, (), None, None)

        def reduce(value: Any) -> Any:
            if (reduced := pickler.reducer_override(value)) is not NotImplemented:
                return reduced
            special = pickler.dispatch_table.get(type(value))
            return special(value) if special else value.__reduce_ex__(pickle.HIGHEST_PROTOCOL)

        return reduce


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Pickles objects by name if they have a name in the script, and otherwise by value."""

    def __init__(self, file: io.BytesIO, dumper: Dumper, by_value: Container[Key], buffers: Any, defined: Key | None) -> None:
        super().__init__(file, pickle.HIGHEST_PROTOCOL, buffers)
        self._dumper = dumper
        self._by_value = by_value
        self._defined = defined
        self._renews_locks = defined is not None and not is_sent_by_value(defined[0])
        self._root = None if defined is None else value_of(defined)
        self._has_buffers = buffers is not None
        self.references = References()

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if issubclass(kind, CODE_TYPES):
            return self._reduce_code(value)
        if kind is Handle:
            self.references.handles[value] = None
            self.references.update(value._references)
            return _runner.stored, (value._name, value._path if self._dumper.is_fork else None, releases())
        if kind is types.ModuleType and is_sent_by_value(value.__name__) and not value.__name__.startswith("__"):
            self.references.names.update(dict.fromkeys((value.__name__, name) for name in vars(value) if name not in _OF_IMPORT))
            return _runner.module_of, (value.__name__, True)
        if kind in _LOCKS and self._renews_locks and value is not self._root:
            # Otherwise the script's other values in an object with a lock would be lost.
            return _LOCKS[kind], ()
        if kind is object:
            return reduce_sentinel(value)
        if kind is types.CodeType:
            if not self._dumper.is_fork:
                self._dumper.codes[value] = None
            # marshal keeps the file name, which tracebacks show and cloudpickle omits.
            return marshal.loads, (marshal.dumps(value),)
        if value is dataclasses.MISSING:
            return _runner.attribute_of, ("dataclasses", "MISSING")
        if _annotations.ARE_DEFERRED and kind.__module__ in ("typing", "annotationlib"):
            return self._reduce_annotation(value)
        if kind is functools.cached_property:
            return _runner.cached_attribute, (value.func, value.attrname)
        if kind.__name__ in _GENERATORS:
            module, name = _GENERATORS[kind.__name__]
            if value is getattr(sys.modules.get(module), name, None):
                return _runner.attribute_of, (module, name)
        if kind.__name__ == "memmap" and (reduce := reduce_memmap.get()) is not None:
            return reduce(value)
        if self._has_buffers and kind.__name__ == "ndarray" and kind.__module__ == "numpy" and not value.flags.forc:
            # Only contiguous memory can be mapped.
            return value.copy().__reduce_ex__(pickle.HIGHEST_PROTOCOL)
        return NotImplemented

    def _reduce_annotation(self, value: Any) -> Any:
        """Reduces the objects of Python 3.14 that evaluate an expression on request."""
        if _annotations.is_forward_reference(value):
            return _annotations.reduce_forward_reference(value, self._reduce_globals)
        if _annotations.is_type_parameter(value):
            reduced = _annotations.reduce_type_parameter(value)
        elif not _annotations.is_alias(value):
            return NotImplemented
        elif (key := (value.__module__, value.__name__)) in self._by_value:
            reduced = _annotations.reduce_alias(value)
        else:
            self.references.add_name(key, value)
            return NotImplemented
        for function in _annotations.deferred_parts(value):
            self.references.add_code(function)
        return reduced

    def _reduce_code(self, value: Any) -> Any:
        key = key_of(value)
        if key is not None and key not in self._by_value and not (self._defined and is_defined_by(self._defined, key, value)):
            self.references.add_name(key, value)
            self.references.reads_hints |= key[1] in HINT_READERS
            return NotImplemented
        if isinstance(value, type) and value is getattr(sys.modules.get(value.__module__), "_TypedDict", None):
            # Its name is that of a function. The annotations of a `TypedDict` refer to it.
            return _runner.attribute_of, (value.__module__, "_TypedDict")
        if is_sent_by_value(str(value.__module__)):
            self.references.annotated.append(value)
        if isinstance(value, type) and value.__module__ not in ("builtins", "types"):
            self._dumper.classes.add(value)
        if isinstance(value, functools._lru_cache_wrapper):
            return _runner.cached, (value.__wrapped__, *value.cache_parameters().values())
        if isinstance(value, types.FunctionType) and hasattr(value, "registry") and hasattr(value, "dispatch"):
            return _runner.dispatching, (list(value.registry.items()),)
        if key is None:
            reduced = super().reducer_override(value)
        elif isinstance(value, type):
            # cloudpickle would refer to it by its name.
            reduced = cloudpickle.cloudpickle._dynamic_class_reduce(value)
        else:
            reduced = self._dynamic_function_reduce(value)
        has_slots = isinstance(value, type) and "__slots__" in vars(value) and not issubclass(value, tuple)
        if has_slots and reduced is not NotImplemented:
            # Without the slots, instances would have a `__dict__` only in the other process. Named
            # tuples define their own slots.
            _, (_, _, _, namespace, *_), *_ = reduced
            namespace["__slots__"] = vars(value)["__slots__"]
        if reduced is NotImplemented or not isinstance(value, type) or len(reduced) <= 2:
            return reduced
        _, _, (attributes, _), *_ = reduced
        attributes["__qualname__"] = value.__qualname__
        _annotations.add_to_class_state(value, attributes)
        if issubclass(value, enum.Enum):
            return _with_whole_members(value, reduced)
        make, arguments, *more = reduced
        return _runner.new_class, (make, value.__bases__, arguments), *more

    def _dynamic_function_reduce(self, function: types.FunctionType) -> Any:
        """As in cloudpickle, but the function uses the globals of its module in the other process, if that is sure to have the module."""
        plain, annotations = _annotations.split_function(function)
        make, (code, names, *rest), (state, slots), *more = super()._dynamic_function_reduce(plain)
        slots.update(annotations)
        self.references.add_code(function)
        shared = self._reduce_globals(function.__globals__, "<" in function.__qualname__)
        if shared is not None:
            names, slots["__globals__"] = shared, {}
        elif _annotations.CLASS_NAMESPACE in code.co_freevars:
            # cloudpickle does not know the instruction by which a class body's annotations read globals.
            used = [name for name in globals_used_by(code) if name in function.__globals__]
            slots["__globals__"].update((name, function.__globals__[name]) for name in used)
        return make, (code, names, *rest), (state, slots), *more

    def _reduce_globals(self, names: dict[str, Any], is_local: bool = True) -> Reduced | None:
        """Returns a placeholder for a module's globals, if the other process is sure to have the
        module.
        """
        module = module_of_globals(names)
        if module is None:
            return None
        # A call's own lambda gets copies of its globals, so that the worker need not have what its module imports.
        is_imported = is_own(module) and (self._defined is not None or not is_local)
        # A module that is imported brings along the packages whose decorators it uses.
        is_imported |= self._defined is not None and not is_sent_by_value(self._defined[0])
        if self._dumper.is_fork or is_imported or is_sent_by_value(module) or module in _annotations.ANNOTATING_MODULES:
            return Reduced(_runner.globals_of, module)
        return None


def _with_whole_members(kind: type[enum.Enum], reduced: tuple[Any, ...]) -> tuple[Any, ...]:
    """Adds an enum's aliases and member attributes to its reduction, because cloudpickle omits
    them.
    """
    make, (bases, name, qualname, _, *rest), (state, slots), *_, set_state = reduced
    members = kind.__members__
    values = {label: member.value for label, member in members.items()}
    state = {label: part for label, part in state.items() if label not in members}
    own = {label: {key: part for key, part in vars(member).items() if not key.endswith("_")} for label, member in members.items()}
    return make, (bases, name, qualname, values, *rest), (set_state, (state, slots), own), None, None, _runner.set_enum_state


class Reduced:
    """A placeholder that unpickles as the result of a function call in the other process."""

    def __init__(self, function: Callable[..., Any], *args: Any) -> None:
        self._reduced = function, args

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduced
