"""Converts calls to task arguments and inputs. :mod:`muster._runner` documents the format."""

from __future__ import annotations

import binascii
import functools
import multiprocessing
import os
import pickle
import threading
import types
import zlib
from pathlib import Path
from typing import TYPE_CHECKING, Any, Callable, NamedTuple

from . import _runner, _starters
from ._files import CallFiles
from ._handles import Handle, mark_as_final
from ._interpreter import VERSION
from ._own_modules import OwnModules
from ._pickler import Dumper
from ._program import Definition, Definitions, Needs
from ._references import Key, References, is_sent_by_value, key_of, module_of_globals

if TYPE_CHECKING:
    from ._call_keys import CallKeys
    from ._digests import Digest

#: Maximum size of a pickle that is sent as an argument. Larger pickles are sent as files, which are
#: transferred once per site.
_WORD_BYTES_MAX = 16 << 10
#: Maximum length of a function's name in task listings.
_NAME_CHARS_MAX = 200


class Prepared(NamedTuple):
    """A pickled function, for any number of calls."""

    name: str
    word: str
    files: list[Any]
    references: References
    #: Set if the calls get keys.
    digest: Digest | None


class Words(NamedTuple):
    """The arguments and input files of the task that runs a call."""

    arguments: list[str]
    #: Contents or path, name, and kind.
    files: list[Any]
    #: Handles whose files must be kept until the master has the task.
    handles: list[Handle]
    key: str | None


class Packer:
    """Converts functions and their arguments to task arguments.

    :param directory: Stores large values as files, so that each value is read and sent once.
    :param modules: Collects the script's own modules, if they are uploaded with the calls.
    """

    def __init__(self, directory: str, modules: OwnModules | None = None) -> None:
        self._modules = modules
        self._directory = directory
        self.dumper = Dumper(is_fork=False)
        self._definitions = Definitions(self.dumper)
        self._lock = threading.RLock()
        #: Caches the latest task argument that carried definitions, with its sources and files.
        self._defined: tuple[Needs | None, Definition | None, str, list[Any]] = None, None, "", []
        #: The last function whose pickle can be reused, with its cache key and its pickle.
        self._cached: tuple[Any, Key | types.CodeType | None, Prepared | None] = None, None, None
        #: Whether the next call compares the contents of large globals.
        self.is_thorough = True
        #: Set if the calls get keys.
        self.keys: CallKeys | None = None

    def prepare(self, function: Callable[..., Any], role: str = "function") -> Prepared:
        """Pickles a function.

        :raises Unsendable: if something cannot be pickled.
        """
        key = _cache_key(function)
        last, last_key, prepared = self._cached
        if prepared is not None and function is last and key == last_key and not self.is_thorough:
            return prepared
        data, references = self.dumper.dump(function)
        files: list[Any] = []
        word = _compressed(data) if isinstance(key, types.CodeType) and len(data) <= _WORD_BYTES_MAX else _word(data, role, files)
        prepared = Prepared(_name_of(function), word, files, references, self.digest(function))
        if key is not None:
            self._cached = function, key, prepared
        return prepared

    def digest(self, value: Any) -> Digest | None:
        """Returns the digest of a part of a call, if calls get keys."""
        return None if self.keys is None else self.keys.digest(value)

    def words(
        self,
        function: Prepared,
        args: Any,
        kwargs: Any,
        call_context: str,
        is_many: bool = False,
        initializer: Prepared | None = None,
        setting: Any = None,
    ) -> Words:
        """Returns the task of a call.

        :param initializer: Called by each process before its first call.
        :param setting: What else the call's key covers.
        :raises Unsendable: if something cannot be pickled.
        """
        data, of_arguments = self.dumper.dump_arguments(args, kwargs)
        references = function.references
        if initializer is not None or of_arguments.names or of_arguments.codes or of_arguments.handles or of_arguments.reads_hints:
            references = References()
            for part in (function.references, of_arguments, *([] if initializer is None else [initializer.references])):
                references.update(part)
        with self._lock:
            needs = self._definitions.resolve(references, self.is_thorough)
            modules = None if self._modules is None else self._modules.collect(self.dumper.codes, self.is_thorough)
            self.is_thorough = False
            if self._defined[0] is not needs or self._defined[1] is not modules:
                more: list[Any] = []
                # Modules come first, since other definitions import them.
                entries = [self._entry(definition, more) for definition in (modules, *needs.definitions) if definition is not None]
                self._defined = needs, modules, self._lasting_word(pickle.dumps(entries), more), more
            _, _, defined, files = self._defined
            key = None
            if self.keys is not None:
                digests = (function.digest, initializer and initializer.digest, self.keys.digest((is_many, args, kwargs, setting)))
                key = self.keys.key([digest for digest in digests if digest], needs)
        handles, files = [*references.handles, *needs.handles], files + function.files
        for handle in handles:
            files.append((handle._path, handle._name, "data"))
        words = [function.name, _runner.UNLISTED, VERSION, defined, call_context, "*" * is_many + function.word]
        words.append(_word(data, "arguments", files))
        if initializer is not None:
            words.append(initializer.word)
            files += initializer.files
        return Words(words, files, handles, key)

    def _entry(self, definition: Definition, files: list[Any]) -> tuple[Any, ...]:
        """Converts a definition for :meth:`muster._runner.Server.learn`. Large definitions and
        uploaded modules become files.
        """
        told = definition.is_sent_by_value, definition.module, definition.name, definition.digest
        if len(definition.pickled) <= _WORD_BYTES_MAX and definition.module != _runner.MODULES:
            return *told, definition.pickled
        self._store(definition, files)
        return *told, None

    def _lasting_word(self, pickled: bytes, files: list[Any]) -> str:
        """Returns an argument that changes whenever the pickle changes, because a process skips
        definitions that it has already seen.
        """
        if len(pickled) <= _WORD_BYTES_MAX:
            return _compressed(pickled)
        return "<" + self._store(Definition(False, "", "", pickled), files)

    def _store(self, definition: Definition, files: list[Any]) -> str:
        path, name = os.path.join(self._directory, definition.digest), _runner.HIDDEN + definition.digest
        if not os.path.exists(path):
            Path(path + ".new").write_bytes(definition.pickled)
            mark_as_final(path + ".new")
            os.rename(path + ".new", path)
        files.append((path, name, "data"))
        return name


def _cache_key(function: Any) -> Key | types.CodeType | None:
    """Returns what a function's pickle depends on, or ``None`` if the pickle contains values that may change.

    A named function is pickled by its name. A lambda such as ``lambda x: x * FACTOR`` is pickled as
    its code, and ``FACTOR`` is sent separately with the script's other globals.
    """
    if type(function) is not types.FunctionType:
        return None
    if (key := key_of(function)) is not None:
        return key
    # The globals of an importable module are copied into the pickle.
    module = module_of_globals(function.__globals__)
    is_shared = module is not None and is_sent_by_value(module)
    return function.__code__ if is_shared and _runner.is_stateless(function) else None


def _word(pickled: bytes, name: str, files: list[Any]) -> str:
    if len(pickled) <= _WORD_BYTES_MAX:
        return _base64(pickled)
    files.append((pickled, _runner.HIDDEN + name, "data"))
    return "<" + _runner.HIDDEN + name


def _name_of(function: Any) -> str:
    """Returns the name that listings show for a function."""
    while isinstance(function, functools.partial) and not hasattr(function, "__qualname__"):
        function = function.func
    name = getattr(function, "__qualname__", None) or getattr(function, "__name__", None)
    text = name if isinstance(name, str) else type(function).__qualname__
    return text[:_NAME_CHARS_MAX] if text.isprintable() and text != _runner.UNLISTED else "function"


class CallContext:
    """Encodes a call's working directory and environment as a task argument.

    :param is_here: Calls run on this host, in the script's directory and environment. Otherwise
        they use the worker's directory and environment.
    :param in_place: Calls run in the script's directory even on other hosts.
    """

    def __init__(self, is_here: bool, in_place: bool = False) -> None:
        self._in_place = in_place
        self._is_here = is_here
        self._before = self._last = _starters.call_context()
        self._word = ""

    def setting(self, files: CallFiles | None) -> Any:
        """Returns the parts of a call's directory and environment that can affect its result."""
        now = _starters.call_context()
        variables = sorted(_starters.changes(self._before, now)[2].items()) if self._is_here else None
        return now[0] if self._is_here or self._in_place else None, variables, files and (files.inputs, list(files.outputs), files.env)

    def word(self, files: CallFiles | None = None) -> str:
        """Returns the task argument for the current directory and environment.

        :param files: The call's files and variables, if it runs in a sandbox.
        """
        own = {} if files is None else files.env
        if not self._is_here and self._in_place and files is None:
            return _base64(pickle.dumps((os.getcwd(), None, {}, {}, b"")))
        if not self._is_here:
            return ELSEWHERE if not own else _base64(pickle.dumps((None, None, {}, own, b"")))
        now = _starters.call_context()
        if files is None and now == self._last and self._word:
            return self._word
        _, _, variables = _starters.changes(self._before, now)
        directory, path, _ = now
        authkey = bytes(multiprocessing.current_process().authkey)
        told = (directory if files is None else None, [os.path.abspath(place) for place in path], variables, own, authkey)
        word = _base64(pickle.dumps(told))
        if files is None:
            self._last, self._word = now, word
        return word


def _compressed(pickled: bytes) -> str:
    """Encodes a pickle that many calls repeat, because the master journals and forwards each copy."""
    return "~" + _base64(zlib.compress(pickled))


def _base64(pickled: bytes) -> str:
    return binascii.b2a_base64(pickled, newline=False).decode()


#: The environment of a call that runs in a directory of its own.
ELSEWHERE = _base64(pickle.dumps((None, None, {}, {}, b"")))
