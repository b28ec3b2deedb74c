"""Synchronizes the script's globals with the processes that run its functions.

Pickling a call reveals which functions and classes it needs. :class:`Definitions` pickles each of
them separately, along with the globals that their code uses, and pickles a value again only when it
changes. Calls refer to these definitions by name. As a result, a large value is sent once, and
returned objects are instances of the script's own classes. Globals that share objects are sent as
one group.

The script is the only source of code and values. A process imports the script's other modules for
their side effects, and keeps from an import only its classes and the values that cannot be pickled.
"""

from __future__ import annotations

import builtins
import contextlib
import functools
import hashlib
import sys
import types
import uuid
import weakref
from typing import TYPE_CHECKING, Any, Iterable, Iterator

import cloudpickle

from ._groups import assignments, groups_of
from ._handles import Handle
from ._pickler import Dumper, Pickled, Reduced
from ._references import (
    ATOMS,
    CODE_TYPES,
    MISSING,
    Key,
    References,
    codes_in,
    functions_in,
    globals_used_by,
    is_own,
    is_sent_by_value,
    key_of,
    tracked_attributes,
    value_of,
)
from ._runner import GROUP, NOT_YET, RELOAD, imported_class, shape_of
from ._sentinels import keep_sentinel
from ._snapshot import SMALL_BYTES_MAX, Snapshot
from ._unsendable import unsendable

if TYPE_CHECKING:
    from ._digests import Digest

#: Maximum number of reference sets whose resolved dependencies are cached.
_NEEDS_MAX = 1_000


class Definition:
    """The pickled value of a global, for a process that lacks it.

    :param is_sent_by_value: The module is sent by value, so the process does not need to import it.
    """

    __slots__ = ("is_sent_by_value", "module", "name", "pickled", "handles", "basis", "_digest")

    def __init__(self, is_sent_by_value: bool, module: str, name: str, pickled: bytes) -> None:
        self.is_sent_by_value = is_sent_by_value
        self.module = module
        self.name = name
        self.pickled = pickled
        #: Handles whose files must be kept while this definition may still be loaded.
        self.handles: list[Handle] = []
        #: The digests of the definitions that it refers to. A process loads it again when they change.
        self.basis = ""
        self._digest: str | None = None

    @property
    def digest(self) -> str:
        """A digest that identifies the pickle and its basis."""
        if self._digest is None:
            hasher = hashlib.blake2b(self.basis.encode(), digest_size=16)
            hasher.update(self.pickled)
            self._digest = hasher.hexdigest()
        return self._digest


class _Global:
    """The state of one of the script's globals in the processes."""

    __slots__ = ("key", "snapshot", "definition", "references", "attributes", "attribute_names", "is_inherited", "is_unsendable", "was_there", "group", "digest")

    def __init__(self, key: Key, snapshot: Snapshot) -> None:
        self.key = key
        self.snapshot = snapshot
        #: ``None`` if the processes have the value from a fork or its class, or keep their own.
        self.definition: Definition | None = None
        #: What the definition needs.
        self.references = References()
        #: The number of attributes of a class.
        self.attributes = 0
        #: For a class, the attribute names that the processes may have.
        self.attribute_names = set(vars(snapshot.value)) if _is_class_of(key, snapshot.value) else set()
        #: Whether the processes inherited this value through the fork.
        self.is_inherited = False
        #: Whether the processes keep their own value, because the script's cannot be pickled.
        self.is_unsendable = False
        #: Whether the script has ever had a value under this name.
        self.was_there = snapshot.value is not MISSING
        #: The latest group that has set it.
        self.group: Definition | None = None
        #: Set by an executor that resumes.
        self.digest: Digest | None = None

    def is_current(self, is_thorough: bool) -> bool:
        return self.snapshot.is_current(value_of(self.key), is_thorough)


class Needs:
    """The definitions that a process needs before it can use a pickle."""

    def __init__(self, found: list[_Global], groups: list[Definition]) -> None:
        self.found = found
        self._classes = [(known.snapshot.value, known.attributes) for known in found if known.attributes]
        #: In dependency order.
        self.definitions = [known.definition for known in found if known.definition is not None and not _is_set_by(groups, known)]
        self.definitions += groups
        self.handles: list[Handle] = [handle for definition in self.definitions for handle in definition.handles]

    def is_current(self, is_thorough: bool) -> bool:
        """Whether no name has changed."""
        for known in self.found:
            if not known.is_current(is_thorough):
                return False
        return all(len(vars(owner)) == count for owner, count in self._classes)


_NOTHING = Needs([], [])


class Definitions:
    """Tracks which globals must be sent to the processes.

    Forks inherit everything that exists in this process now. Other processes have nothing from
    ``__main__``, and import the other modules themselves.
    """

    def __init__(self, dumper: Dumper) -> None:
        self.dumper = dumper
        #: For forks: all definitions so far, with ``None`` in place of one that is no longer needed.
        self.entries: list[Definition | None] = []
        #: The newest entry for each global other than functions and classes, and the superseded
        #: entries.
        self._newest: dict[Key, int] = {}
        self._superseded: list[int] = []
        self._globals: dict[Key, _Global] = {}
        #: Weak references to values that the forks inherited, but that none of the script's
        #: functions used at the time of the fork.
        self._unused: dict[Key, weakref.ref[Any] | None] = {}
        self._needs: dict[tuple[Any, ...], Needs] = {}
        #: During a search, the globals that each module's code reads.
        self._read: dict[str, set[str]] = {}
        #: The modules registered for pickling by value, as of the last check.
        self._registered = cloudpickle.list_registry_pickle_by_value()
        if dumper.is_fork:
            for name, module in list(sys.modules.items()):
                if isinstance(module, types.ModuleType) and is_own(name):
                    self._inherit(name, module)

    def resolve(self, references: References, is_thorough: bool) -> Needs:
        """Updates the definitions of changed globals that a pickle needs, directly or transitively.

        :param is_thorough: The contents of large values are compared, too.
        :raises Unsendable: if something cannot be pickled.
        """
        if not references.names and not references.codes:
            return _NOTHING
        self._follow_registry()
        roots = (*references.names, *references.codes, references.reads_hints)
        needs = self._needs.get(roots)
        if needs is None or not needs.is_current(is_thorough):
            needs = self._search(references, is_thorough)
            if len(self._needs) >= _NEEDS_MAX:
                self._needs.clear()
            self._needs[roots] = needs
        return needs

    def drop_superseded(self) -> None:
        """Forgets old values of names, when no call waits for them."""
        for number in self._superseded:
            self.entries[number] = None
        self._superseded.clear()

    def _follow_registry(self) -> None:
        registered = cloudpickle.list_registry_pickle_by_value()
        if registered != self._registered and not self.dumper.is_fork:
            # A module that was imported is now sent, or the other way round.
            self._globals.clear()
            self._needs.clear()
        self._registered = registered

    def _inherit(self, name: str, module: types.ModuleType) -> None:
        used = _names_in_code(module)
        for attribute, value in list(vars(module).items()):
            key = name, attribute
            if type(value) is object:
                keep_sentinel(value)
            if attribute in used or attribute == RELOAD or isinstance(value, (*CODE_TYPES, types.ModuleType)) or _is_small_atom(value):
                self._globals[key] = _Global(key, Snapshot(key, value, is_quick=True))
                self._globals[key].is_inherited = True
                self._take_attributes(key, value)
            else:
                # Use a weak reference, because the script may delete the value.
                self._unused[key] = _weak(value)

    def _take_attributes(self, key: Key, value: Any) -> None:
        """Notes that the processes have the attributes of a class as they are now."""
        for inner in _attribute_keys(key, value):
            self._globals[inner] = _Global(inner, Snapshot(inner, value_of(inner), is_quick=True))
            self._take_attributes(inner, value_of(inner))

    def _search(self, references: References, is_thorough: bool) -> Needs:
        """A depth-first search. It has its own stack, since chains of functions may be long."""
        found: dict[Key, _Global] = {}
        self._read.clear()
        #: Names whose definitions wait for others.
        waiting: set[Key] = set()
        seen: set[Key] = set()
        stack: list[Iterator[Key]] = [iter([*references.names, *references.globals_read()])]
        # Insert at the bottom of the stack, so that annotations are searched last.
        stack.insert(0, _types_in_hints(references, found))
        while stack:
            key = next(stack[-1], None)
            if key is None:
                stack.pop()
            elif key not in seen:
                seen.add(key)
                stack.append(self._visit(key, is_thorough, waiting, found))
        groups = groups_of({key: known.snapshot for key, known in found.items()})
        together = (self._define_together([found[key] for key in group]) for group in groups)
        return Needs(list(found.values()), [definition for definition in together if definition is not None])

    def _define_together(self, members: list[_Global]) -> Definition | None:
        """Returns one definition of all members, unless the processes have them from a fork or an import."""
        name = " ".join(":".join(known.key) for known in members)
        last = members[0].group
        if last is not None and last.name == name and all(known.group is last for known in members):
            return last
        if all(known.definition is None and known.group is None for known in members):
            return None
        values = [
            (is_sent_by_value(known.key[0]), known.key[0], *assignment)
            for known in members
            for assignment in assignments(known.key, known.snapshot.value)
        ]
        try:
            data, references = self.dumper.dump_plainly(values, {(module, name) for _, module, name, _ in values})
        except Exception:
            # The process keeps its own value of a member.
            return None
        definition = Definition(False, GROUP, name, data)
        definition.handles += references.handles
        definition.basis = "".join(self._digest_of(known.key) for known in members)
        for known in members:
            known.group = definition
        self._needs.clear()
        self._add_entry((GROUP, name), definition, is_replaceable=True)
        return definition

    def _visit(self, key: Key, is_thorough: bool, waiting: set[Key], found: dict[Key, _Global]) -> Iterator[Key]:
        """Yields the names that must be set before this one, adds it to ``found``, and yields those that it needs later."""
        if key[1] != RELOAD and not is_sent_by_value(key[0]):
            yield key[0], RELOAD
        known = self._globals.get(key)
        is_new = known is None or not known.is_current(is_thorough) or self._must_send(known, waiting)
        if known is not None and not is_new:
            # What it refers to may get a new definition now.
            yield from self._before(known, waiting)
            is_new = self._has_old_basis(known)
        if known is None or is_new:
            known = self._renew(key, known, waiting)
            yield from self._before(known, waiting)
            self._commit(known)
        found[key] = known
        snapshot = known.snapshot
        snapshot.complete()
        attributes = _attribute_keys(key, snapshot.value)
        if _is_class_of(key, snapshot.value):
            present = vars(snapshot.value)
            known.attributes = len(present)
            known.attribute_names.update(present)
            deleted = sorted(known.attribute_names.difference(present))
            attributes += [(key[0], f"{key[1]}.{name}") for name in deleted]
        if isinstance(snapshot.value, CODE_TYPES) and snapshot.mutable_parts and not is_sent_by_value(key[0]):
            # Defaults may be the values of these globals.
            names = list(vars(sys.modules[key[0]]).items())
            attributes += [(key[0], name) for name, value in names if id(value) in snapshot.mutable_parts]
        yield from (*attributes, *snapshot.references.names, *snapshot.references.globals_read(), *known.references.globals_read())

    def _before(self, known: _Global, waiting: set[Key]) -> Iterator[Key]:
        """Yields the functions and classes that a value refers to by name."""
        if known.definition is None:
            yield from known.snapshot.references.names
            return
        waiting.add(known.key)
        yield from known.references.names
        waiting.discard(known.key)

    def _basis_of(self, known: _Global) -> str:
        """Returns the digests of the definitions that create the objects which a definition uses."""
        keys = [(known.key[0], RELOAD), _owner_of(known.key), *known.references.names, *map(_whole_key, known.references.named.values())]
        return "".join(self._digest_of(key) for key in keys if key != known.key)

    def _has_old_basis(self, known: _Global) -> bool:
        """Whether the processes' copy of an unchanged value holds a function or class that is not the script's any more."""
        value = known.snapshot.value
        if known.definition is not None:
            return _has_lost_name(known.references.named.values()) or known.definition.basis != self._basis_of(known)
        if not self.dumper.is_fork or known.key[1] == RELOAD or known.is_unsendable or known.snapshot.has_shared_memory:
            return False
        # The value came with the fork, or with its class. The attributes of a class are tracked separately.
        named = [part for part in known.snapshot.references.named.values() if _whole_key(part) != _owner_of(known.key)]
        named = [part for part in named if part in value.__bases__] if _is_class_of(known.key, value) else named
        return _has_lost_name(named) or any(self._digest_of(_whole_key(part)) for part in named)

    def _digest_of(self, key: Key) -> str:
        known = self._globals.get(key)
        return "" if known is None or known.definition is None else known.definition.digest

    def _must_send(self, known: _Global, waiting: set[Key]) -> bool:
        """Whether an unchanged value needs a new definition."""
        if known.is_inherited and known.snapshot.references.handles:
            # The fork has the handles, and not their objects.
            return True
        # The existing definition refers to a name that is waiting for it, so it cannot load first.
        return not self.dumper.is_fork and not waiting.isdisjoint(known.references.names)

    def _renew(self, key: Key, before: _Global | None, waiting: set[Key]) -> _Global:
        """Returns the present state of a name, with a definition if the processes need one."""
        module, name = key
        value = value_of(key)
        known = _Global(key, Snapshot(key, value))
        is_sent = is_sent_by_value(module)
        is_same = before is not None and before.snapshot.value is value
        known.was_there |= before is not None and before.was_there
        if before is not None and is_same:
            known.attribute_names |= before.attribute_names
        if name == RELOAD:
            known.definition = None if before is None or is_sent else Definition(False, module, name, uuid.uuid4().bytes)
            return known
        if value is MISSING:
            was_there = before is not None and before.was_there or "." in name or key in self._unused
            if was_there or self._may_be_in_file(key):
                known.definition = Definition(is_sent, module, name, b"" if was_there else NOT_YET)
            return known
        if self._is_in_fork(known):
            return known
        if name in ("__file__", "__path__") and not is_sent and not self.dumper.is_fork:
            # A worker may have the module at another place.
            return known
        by_value = {key, *waiting}
        try:
            if not is_sent and _is_class_of(key, value):
                data, known.references = self._dump_imported_class(key, value, by_value)
            else:
                data, known.references = self.dumper.dump_plainly(value, by_value, defined=key)
        except Exception as error:
            if not is_sent or self.dumper.is_fork and (before is not None and before.snapshot.value is not MISSING or key in self._unused):
                # The process keeps its own value.
                known.is_unsendable = True
                return known
            raise unsendable(value, error, lambda part: self.dumper.dump_plainly(part, by_value), f"the global {name}") from error
        known.definition = Definition(is_sent, module, name, data)
        known.definition.handles += known.references.handles
        return known

    def _may_be_in_file(self, key: Key) -> bool:
        """Whether a module's own code reads a global that the module lacks."""
        module, name = key
        if is_sent_by_value(module) or hasattr(builtins, name) or module not in sys.modules:
            return False
        if module not in self._read:
            self._read[module] = {name for code in _codes_of(sys.modules[module]) for name in globals_used_by(code)}
        return name in self._read[module]

    def _dump_imported_class(self, key: Key, kind: type, by_value: set[Key]) -> Pickled:
        whole, references = None, References()
        with contextlib.suppress(Exception):
            whole, references = self.dumper.dump_plainly(kind, by_value, defined=key)
        reduced = Reduced(imported_class, *key, kind.__bases__, shape_of(kind), list(vars(kind)), whole)
        pickled = self.dumper.dump_plainly(reduced, by_value)
        pickled.references.update(references)
        return pickled

    def _is_in_fork(self, known: _Global) -> bool:
        """Whether the forks can keep their inherited copy of a previously unused value. A small
        value is sent anyway, because it may have changed.
        """
        held, snapshot = self._unused.get(known.key), known.snapshot
        is_same = held is not None and held() is snapshot.value
        return is_same and not snapshot.references.handles and (snapshot.has_shared_memory or not snapshot.is_small)

    def _commit(self, known: _Global) -> None:
        key, value = known.key, known.snapshot.value
        self._globals[key] = known
        self._unused.pop(key, None)
        self._needs.clear()
        if known.definition is None:
            return
        known.definition.basis = self._basis_of(known)
        if key[1] == RELOAD:
            # Reloading resets the module's globals in the processes.
            self._globals = {other: value for other, value in self._globals.items() if other[0] != key[0] or other == key}
            self._unused = {other: value for other, value in self._unused.items() if other[0] != key[0]}
        if is_sent_by_value(key[0]):
            self._take_attributes(key, value)
        # Later entries may refer to a function or class.
        self._add_entry(key, known.definition, is_replaceable=not isinstance(value, CODE_TYPES) and key[1] != RELOAD)

    def _add_entry(self, key: Key, definition: Definition, is_replaceable: bool) -> None:
        if self.dumper.is_fork:
            if key in self._newest:
                self._superseded.append(self._newest.pop(key))
            if is_replaceable:
                self._newest[key] = len(self.entries)
            self.entries.append(definition)


def _types_in_hints(references: References, found: dict[Key, _Global]) -> Iterator[Key]:
    """Yields the globals named in string annotations, if the call may evaluate them. ``found``
    grows during the iteration.
    """
    parts, done = [references], 0
    while parts or done < len(found):
        for known in list(found.values())[done:]:
            parts += known.references, known.snapshot.references
        if not done and not any(part.reads_hints for part in parts):
            return
        done = len(found)
        while parts:
            yield from parts.pop().types_named()


def _is_set_by(groups: list[Definition], known: _Global) -> bool:
    """Whether one of the groups already defines the name. Functions and classes still need their
    own definitions, because other pickles may refer to them.
    """
    return known.group in groups and not (isinstance(known.snapshot.value, type) or functions_in(known.snapshot.value))


def _is_class_of(key: Key, value: Any) -> bool:
    return isinstance(value, type) and (value.__module__, value.__qualname__) == key


def _attribute_keys(key: Key, value: Any) -> list[Key]:
    """Returns the names of the data and the methods of a class."""
    return [(key[0], f"{key[1]}.{name}") for name in tracked_attributes(value)] if _is_class_of(key, value) else []


def _has_lost_name(values: Iterable[Any]) -> bool:
    """Whether one of these functions and classes has been replaced under its name, for example by a reload."""
    return any(isinstance(value, CODE_TYPES) and key_of(value) is None for value in values)


def _owner_of(key: Key) -> Key:
    """Returns the name of the class that has this attribute. For a global, nothing has the returned name."""
    return key[0], key[1].rpartition(".")[0]


def _whole_key(value: Any) -> Key:
    """Returns the name of a function or class, with that of its class if it has one."""
    return value.__module__, getattr(value, "__qualname__", value.__name__)


def _is_small_atom(value: Any) -> bool:
    return type(value) in ATOMS and sys.getsizeof(value) <= SMALL_BYTES_MAX


def _weak(value: Any) -> weakref.ref[Any] | None:
    try:
        return weakref.ref(value)
    except TypeError:
        return None


def _names_in_code(module: types.ModuleType) -> set[str]:
    """Returns a superset of the names that a module's functions read."""
    return {name for code in _codes_of(module) for inner in codes_in(code) for name in inner.co_names}


def _codes_of(module: types.ModuleType) -> Iterator[types.CodeType]:
    """Yields the code of a module's functions and methods."""
    waiting: list[Any] = list(vars(module).values())
    while waiting:
        thing = waiting.pop()
        if isinstance(thing, type):
            waiting += vars(thing).values() if thing.__module__ == module.__name__ else ()
        elif isinstance(thing, (types.FunctionType, staticmethod, classmethod, functools._lru_cache_wrapper, property)):
            function: Any = thing.fget if isinstance(thing, property) else getattr(thing, "__wrapped__", thing)
            if isinstance(code := getattr(function, "__code__", None), types.CodeType):
                yield code
