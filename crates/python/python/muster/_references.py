"""Finds the script's globals that a pickle refers to."""

from __future__ import annotations

import contextlib
import dis
import enum
import functools
import importlib.util
import re
import sys
import sysconfig
import types
from typing import TYPE_CHECKING, Any, Iterator

import cloudpickle

from ._annotations import names_in_texts
from ._runner import RELOAD

if TYPE_CHECKING:
    from ._handles import Handle

#: A module name and a name in that module. A dotted name refers to a class attribute.
Key = tuple[str, str]

#: Types whose values are pickled by name.
CODE_TYPES = (type, types.FunctionType, functools._lru_cache_wrapper)

#: The types of methods and cached functions, with the attributes that hold their functions.
_WRAPPERS: dict[type, tuple[str, ...]] = {
    staticmethod: ("__func__",),
    classmethod: ("__func__",),
    property: ("fget", "fset", "fdel"),
    functools.cached_property: ("func",),
    functools.partialmethod: ("func",),
    functools._lru_cache_wrapper: ("__wrapped__",),
}

#: Types whose values cannot change, and refer to nothing.
ATOMS = frozenset((type(None), bool, int, float, complex, str, bytes))

#: Functions that evaluate string annotations.
HINT_READERS = frozenset(("get_type_hints", "get_annotations", "signature"))

#: The instructions that use a global. The last is for annotations in a class body.
_GLOBAL_STEPS = ("LOAD_GLOBAL", "LOAD_NAME", "STORE_GLOBAL", "LOAD_FROM_DICT_OR_GLOBALS")

#: The value of a name that is not defined.
MISSING: Any = object()


class References:
    """The references found while pickling. The dictionaries are used as ordered sets."""

    __slots__ = ("names", "named", "codes", "handles", "annotated", "reads_hints")

    def __init__(self) -> None:
        #: Functions and classes that were pickled by name. They must exist when the pickle is loaded.
        self.names: dict[Key, None] = {}
        #: The objects that have these names, by their ids.
        self.named: dict[int, Any] = {}
        #: The code of functions that were pickled by value, with the module whose globals it reads when it runs.
        self.codes: dict[tuple[str, types.CodeType], None] = {}
        self.handles: dict[Handle, None] = {}
        #: Functions and classes that were pickled by value, and whether anything may evaluate their annotations.
        self.annotated: list[Any] = []
        self.reads_hints = False

    def add_name(self, key: Key, value: Any) -> None:
        """Records a function or class, unless it belongs to an installed package."""
        if is_own(key[0]) or is_sent_by_value(key[0]):
            self.names[key] = None
            self.named[id(value)] = value

    def add_code(self, function: types.FunctionType) -> None:
        """Notes that a function may run."""
        module = module_of_globals(function.__globals__)
        if module is not None and (is_own(module) or is_sent_by_value(module)):
            self.codes[module, function.__code__] = None
            self.reads_hints |= not HINT_READERS.isdisjoint(_used_by(function.__code__)[1])

    def update(self, other: References) -> None:
        """Adds the references that another pickler found."""
        self.names.update(other.names)
        self.named.update(other.named)
        self.codes.update(other.codes)
        self.handles.update(other.handles)
        self.annotated += other.annotated
        self.reads_hints |= other.reads_hints

    def types_named(self) -> Iterator[Key]:
        """Yields the globals that string annotations may name: classes, modules and ``typing``
        objects.
        """
        for owner in self.annotated:
            for key in ((owner.__module__, name) for name in names_in_texts(owner)):
                value = value_of(key)
                if isinstance(value, (type, types.ModuleType)) or type(value).__module__ in ("typing", "types", "collections.abc"):
                    yield key

    def globals_read(self) -> Iterator[Key]:
        """Yields the globals that the functions use. If a global is one of the script's modules,
        also yields the module attributes that the functions may use.
        """
        for module, code in self.codes:
            names, attributes, imports = _used_by(code)
            imported = [name for name in _absolute(imports, module) if name != module and is_own(name)]
            waiting, seen = [(module, name) for name in names], {module, *imported}
            waiting += [(other, name) for other in imported for name in attributes]
            while waiting:
                key = waiting.pop()
                yield key
                value = value_of(key)
                if (
                    isinstance(value, types.ModuleType)
                    and value.__name__ not in seen
                    and (is_own(value.__name__) or is_sent_by_value(value.__name__))
                ):
                    seen.add(value.__name__)
                    waiting += [(value.__name__, name) for name in attributes]
                    if not {"getattr", "vars"}.isdisjoint(names) and not is_sent_by_value(value.__name__):
                        # The code may compute the name.
                        waiting += [(value.__name__, name) for name in list(vars(value)) if not name.startswith("__")]


def _absolute(imports: tuple[str, ...], module: str) -> Iterator[str]:
    """Yields the absolute names of a module's imports and of their top-level packages."""
    for name in imports:
        with contextlib.suppress(ImportError):
            name = importlib.util.resolve_name(name, getattr(sys.modules.get(module), "__package__", None))
            yield from (name, name.partition(".")[0])


def value_of(key: Key) -> Any:
    """Returns the present value of a name, or :data:`MISSING`."""
    module, name = key
    try:
        found = sys.modules[module]
        if "." not in name:
            return found.__dict__.get(name, MISSING)
        for part in name.split("."):
            found = vars(found)[part]
        return found
    except (KeyError, AttributeError, TypeError):
        return MISSING


def key_of(value: Any) -> Key | None:
    """Returns the module and the first part of the name under which a function or class is found."""
    module, name = getattr(value, "__module__", None), getattr(value, "__qualname__", None)
    if not isinstance(module, str) or not isinstance(name, str) or "<" in name:
        return None
    found: Any = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, part, None)
    return (module, name.partition(".")[0]) if found is value else None


def is_defined_by(definition: Key, key: Key, value: Any) -> bool:
    """Whether a function or class that is found under ``key`` is part of the value of the name ``definition``.

    The definition of a method has the method's function, but refers to its class by name.
    """
    if "." not in definition[1]:
        return key == definition
    is_inside = key == (definition[0], definition[1].partition(".")[0])
    return is_inside and (not isinstance(value, type) or f"{value.__qualname__}.".startswith(f"{definition[1]}."))


def module_of_globals(names: dict[str, Any]) -> str | None:
    """Returns the name of the module that owns these globals, if any."""
    module = str(names.get("__name__"))
    return module if getattr(sys.modules.get(module), "__dict__", None) is names else None


def tracked_attributes(owner: type) -> list[str]:
    """Returns the names of a class's own methods and data, without those that Python or a library manages."""

    def is_data(name: str, value: Any) -> bool:
        is_descriptor = hasattr(type(value), "__get__") and not is_own(type(value).__module__)
        return not name.startswith("__") and name != "_abc_impl" and not is_descriptor and not issubclass(owner, enum.Enum)

    return [name for name, value in list(vars(owner).items()) if functions_in(value) or is_data(name, value)]


def functions_in(value: Any) -> list[types.FunctionType]:
    """Returns the plain functions of a function or a method, or none for any other value."""
    kind = type(value)
    if kind is types.FunctionType:
        return [value]
    return [function for part in _WRAPPERS.get(kind, ()) for function in functions_in(getattr(value, part))]


def is_sent_by_value(module: str) -> bool:
    """Whether a module's functions and classes are sent by value, so that it need not be imported."""
    return module in ("__main__", "__mp_main__") or any(
        module == name or module.startswith(name + ".") for name in cloudpickle.list_registry_pickle_by_value()
    )


def is_own(name: str) -> bool:
    """Whether a module belongs to the script rather than to an installed package."""
    if name == "builtins":
        return False
    return is_own_path(name, getattr(sys.modules.get(name), "__file__", None))


@functools.lru_cache(maxsize=10_000)
def is_own_path(name: str, file: str | None) -> bool:
    """Whether a module at this path belongs to the script. A directory path must end with a slash."""
    if name.partition(".")[0] in ("muster", "work_queue", "cloudpickle"):
        return False
    if name in ("__main__", "__mp_main__"):
        return True
    if file is None or "site-packages" in file or "dist-packages" in file:
        return False
    return not file.startswith((sysconfig.get_path("stdlib") + "/", sysconfig.get_path("platstdlib") + "/"))


def codes_in(code: types.CodeType) -> Iterator[types.CodeType]:
    """Yields a code object and the code objects of its nested functions and classes."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from codes_in(constant)


def imported_by(code: types.CodeType) -> list[str]:
    """Returns the modules that a code object imports directly, including ``a.b`` for ``from a
    import b``. Relative names keep their leading dots.
    """
    if dis.opmap["IMPORT_NAME"] not in code.co_code[::2]:
        return []
    steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    names = []
    # The two instructions before an import load its level and the names after `import`.
    for level, members, step in zip(steps, steps[1:], steps[2:]):
        if step.opname == "IMPORT_NAME":
            module = "." * level.argval + step.argval
            prefix = module + "." if step.argval else module
            names += [module, *(prefix + member for member in members.argval or () if member != "*")]
    return names


def globals_used_by(code: types.CodeType) -> tuple[str, ...]:
    """Returns the globals that a code object and its nested functions use."""
    return _used_by(code)[0]


@functools.lru_cache(maxsize=10_000)
def _used_by(code: types.CodeType) -> tuple[tuple[str, ...], tuple[str, ...], tuple[str, ...]]:
    """Returns the globals, possible attribute names and imports of a code object and its nested
    functions.
    """
    names = [step.argval for step in dis.get_instructions(code) if step.opname in _GLOBAL_STEPS]
    imports = imported_by(code)
    if any(name.startswith(".") for name in imports):
        names.append("__package__")
    attributes = list(code.co_names)
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            for outer, inner in zip((names, attributes, imports), _used_by(constant)):
                outer += inner
        elif isinstance(constant, str) and "getattr" in names and constant.isidentifier():
            attributes.append(constant)
        elif isinstance(constant, str) and not {"eval", "query"}.isdisjoint(code.co_names):
            # The methods of pandas mark a variable by `@`.
            names += re.findall(r"[^\W\d]\w*" if "eval" in names else r"(?<=@)\w+", constant)
    attributes = [name for name in attributes if name != RELOAD]
    return tuple(dict.fromkeys(names)), tuple(dict.fromkeys(attributes)), tuple(dict.fromkeys(imports))
