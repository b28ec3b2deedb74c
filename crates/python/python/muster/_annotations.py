"""Pickles annotations without evaluating them, as Python 3.14 defers them (PEP 649).

An annotation may name something that does not exist at run time. So the ``__annotate__`` function is sent in the place of its result, and
the other process evaluates it on request. Before Python 3.14, only :func:`names_in_texts` has an effect.
"""

from __future__ import annotations

import copyreg
import gc
import importlib
import re
import sys
import types
import typing
from typing import Any, Callable, Iterator

from . import _runner

ARE_DEFERRED = sys.version_info >= (3, 14)
#: The free variable by which annotations in a class body see that body's namespace.
CLASS_NAMESPACE = "__classdict__"
#: The modules that make ``__annotate__`` functions for classes. These functions use the private globals of their module.
ANNOTATING_MODULES = ("dataclasses", "typing")
#: The classes of type parameters, with the prefix of their declarations.
_STARS = {"TypeVar": "", "TypeVarTuple": "*", "ParamSpec": "**"}

_annotationlib: Any = importlib.import_module("annotationlib") if ARE_DEFERRED else None


def split_function(function: Any) -> tuple[types.FunctionType, dict[str, Any]]:
    """Returns a function in a form that cloudpickle can take apart, and the attributes to set afterwards."""
    if not ARE_DEFERRED:
        return function, {}
    later = {"__type_params__": function.__type_params__} if function.__type_params__ else {}
    if function.__annotate__ is None or _are_edited(function):
        return (_copy(function) if CLASS_NAMESPACE in function.__code__.co_freevars else function), later
    return _copy(function), {**later, "__annotate__": _by_value(function.__annotate__)}


def add_to_class_state(kind: type, attributes: dict[str, Any]) -> None:
    """Adds a class's ``__annotate__`` function, which cloudpickle leaves out, to the attributes that are set in order."""
    annotate = vars(kind).get("__annotate_func__")
    if annotate is None:
        return
    attributes.pop("__annotate_func__", None)
    attributes["__annotate__"] = _by_value(annotate)
    if "__annotations_cache__" in attributes:
        # Setting the function clears the evaluated annotations.
        attributes["__annotations_cache__"] = attributes.pop("__annotations_cache__")


def is_forward_reference(value: Any) -> bool:
    """Whether a value is a ``ForwardRef`` of Python 3.14, which holds the namespaces in which it is evaluated."""
    return ARE_DEFERRED and type(value) is _annotationlib.ForwardRef


def reduce_forward_reference(reference: Any, reduce_globals: Callable[[dict[str, Any]], Any]) -> Any:
    """Reduces a ``ForwardRef``, with only those parts of its namespaces that it names.

    :param reduce_globals: Returns what stands for the globals of a module, or ``None``.
    """
    kind, names = type(reference), _identifiers(reference.__forward_arg__)
    slots = {name: getattr(reference, name) for name in kind.__slots__ if name != "__weakref__" and hasattr(reference, name)}
    slots.update(__arg__=reference.__forward_arg__, __ast_node__=None, __code__=None)
    if reference.__globals__ is not None:
        slots["__globals__"] = reduce_globals(reference.__globals__) or _select(reference.__globals__, names)
    if isinstance(owner := reference.__owner__, type):
        # A decorator that adds slots replaces the class.
        named = getattr(sys.modules.get(owner.__module__), owner.__qualname__, None)
        slots["__owner__"] = named if isinstance(named, type) else owner
    if isinstance(reference.__cell__, dict):
        slots["__cell__"] = _select(reference.__cell__, names)
    return copyreg.__newobj__, (kind,), (None, slots)  # type: ignore[attr-defined]


def is_alias(value: Any) -> bool:
    """Whether a value was made by a ``type`` statement at the top of a module, in Python 3.14."""
    if not ARE_DEFERRED or type(value).__name__ != "TypeAliasType" or type(value).__module__ != "typing":
        return False
    named = getattr(sys.modules.get(value.__module__), value.__name__, None)
    return isinstance(value.evaluate_value, types.FunctionType) and named is value


def is_type_parameter(value: Any) -> bool:
    """Whether a value was declared in the brackets of a generic function or class, in Python 3.14."""
    if not ARE_DEFERRED or type(value).__name__ not in _STARS or type(value).__module__ != "typing":
        return False
    return value.__module__ == "typing" and getattr(typing, value.__name__, None) is not value


def reduce_alias(alias: Any) -> Any:
    """Reduces an alias to a ``type`` statement, which is the only way to defer its value."""
    parameters = f"[{', '.join(map(_declaration, alias.__type_params__))}]" if alias.__type_params__ else ""
    return _runner.type_alias, (alias.__module__, f"type {alias.__name__}{parameters} = {_text(alias.evaluate_value)}")


def reduce_type_parameter(parameter: Any) -> Any:
    """Reduces a type parameter to its declaration, which is the only way to defer its bound."""
    module = next((function.__module__ for function in deferred_parts(parameter)), "typing")
    return _runner.type_parameter, (module, _declaration(parameter))


def deferred_parts(value: Any) -> list[types.FunctionType]:
    """Returns the functions that evaluate the parts of an alias or a type parameter."""
    owners = value, *getattr(value, "__type_params__", ())
    parts = (getattr(owner, f"evaluate_{name}", None) for owner in owners for name in ("value", "bound", "constraints", "default"))
    return [part for part in parts if isinstance(part, types.FunctionType)]


def names_in_texts(owner: Any) -> Iterator[str]:
    """Yields the identifiers in the string annotations of a function or class, which
    ``get_type_hints`` evaluates.
    """
    try:
        if ARE_DEFERRED:
            annotations = _annotationlib.get_annotations(owner, format=_annotationlib.Format.STRING)
        else:
            annotations = vars(owner).get("__annotations__", {}) if isinstance(owner, type) else owner.__annotations__
        texts = [str(annotation) for annotation in annotations.values()]
    except Exception:
        # The call gets the same error if it reads the annotations.
        return
    for text in texts:
        yield from _identifiers(text)


def _declaration(parameter: Any) -> str:
    bound = getattr(parameter, "evaluate_bound", None) or getattr(parameter, "evaluate_constraints", None)
    text = _STARS[type(parameter).__name__] + str(parameter.__name__) + (f": {_text(bound)}" if bound else "")
    return f"{text} = {_text(parameter.evaluate_default)}" if parameter.has_default() else text


def _text(evaluate: Any) -> str:
    return str(_annotationlib.call_evaluate_function(evaluate, _annotationlib.Format.STRING))


def _are_edited(function: Any) -> bool:
    """Whether the script has evaluated a function's annotations and modified them in place."""
    others = (function.__globals__, function.__builtins__, function.__kwdefaults__, vars(function))
    # Reading `__annotations__` would evaluate them.
    cached = [part for part in gc.get_referents(function) if type(part) is dict and not any(part is other for other in others)]
    try:
        return bool(cached) and cached[0] != function.__annotate__(_annotationlib.Format.VALUE)
    except Exception:
        return True


def _by_value(annotate: Any) -> Any:
    """Copies an ``__annotate__`` function, because the original might be pickled by a name that
    refers to its owner.
    """
    return _copy(annotate) if isinstance(annotate, types.FunctionType) else annotate


def _copy(function: types.FunctionType) -> types.FunctionType:
    """Copies a function without its annotations, keeping only the class-body names that it uses."""
    code = function.__code__
    cells = dict(zip(code.co_freevars, function.__closure__ or ()))
    if CLASS_NAMESPACE in cells:
        cells[CLASS_NAMESPACE] = types.CellType(_select(cells[CLASS_NAMESPACE].cell_contents, [*code.co_names, *code.co_freevars]))
    copy = types.FunctionType(code, function.__globals__, function.__name__, function.__defaults__, tuple(cells.values()) or None)
    for name in ("__qualname__", "__module__", "__doc__", "__kwdefaults__", "__dict__"):
        setattr(copy, name, getattr(function, name))
    return copy


def _select(namespace: dict[str, Any], names: list[str]) -> dict[str, Any]:
    return {name: namespace[name] for name in names if name in namespace}


def _identifiers(text: str) -> list[str]:
    return re.findall(r"[^\W\d]\w*", text)
