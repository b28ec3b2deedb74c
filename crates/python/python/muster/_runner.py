"""Runs Python functions, both on workers and in local processes.

This module's source is sent to workers as the function server, so it may import only the standard
library.

The task for a call has these arguments:

1. The function's name, for task listings.
2. :data:`UNLISTED`.
3. The caller's Python version.
4. The definitions of the script's globals.
5. The working directory and environment.
6. The function. A ``*`` prefix marks a batch, which maps a list of argument tuples to a list.
7. The function's arguments.
8. Optionally, an initializer that the process runs before its first call.

Arguments 4 to 7 are Base64 pickles, which a ``~`` marks as compressed, or ``<`` followed by a file
name in the sandbox. The pickled result is appended to standard output, between :data:`ANSWER_MARK`
and its length. A large result goes to the file :data:`ANSWER` instead. The id of the executor that
started the process follows the pickle, by which a restarted script recognises earlier results.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import importlib
import io
import mmap
import os
import pickle
import re
import socket
import struct
import sys
import traceback
import types
import zlib
from typing import IO, Any, Callable, Iterator, Optional, Tuple

#: The result of :func:`versions_of`.
Versions = Tuple[Optional[str], Optional[str]]

#: The number of functions that are kept from one call to the next.
FUNCTIONS_MAX = 64
#: Maximum size of a result in standard output. A larger result goes to a file.
ANSWER_BYTES_MAX = 3000
#: The prefix of Muster's own files in a sandbox.
HIDDEN = ".muster-"
#: The name of the file for a long result.
ANSWER = HIDDEN + "answer"
#: Separates printed output from a short result. Live output stops at this marker.
ANSWER_MARK = b"\0muster-answer\0"
#: The length field after a short result.
LENGTH = struct.Struct("<I")
#: The exit status of a call that lacked a module or a shared library. As for a missing program,
#: Muster then tries another host.
MISSING_SOFTWARE = 127
#: Task listings show only the arguments before this marker.
UNLISTED = "--data"
#: The parts of a stored object begin at multiples of this, as vector instructions prefer.
ALIGNMENT = 64
#: A special module name: the definition sets several globals that share objects.
GROUP = "*"
#: A special module name: the definition holds the script's modules and the source of
#: :mod:`muster._importer`.
MODULES = "+"
#: A special global name: the script has reloaded the module.
RELOAD = "__spec__"
#: A special pickle: the script's module lacks this function or class, even if its edited file has one.
NOT_YET = b"-"
#: The attributes in which Python and popular packages list the fields or members of a class.
_FIELD_LISTS = ("__slots__", "_fields", "_field_defaults", "_member_map_", "__dataclass_fields__", "__attrs_attrs__", "__pydantic_fields__")


# -- the script's modules


def module_of(name: str, is_sent_by_value: bool = False) -> types.ModuleType:
    """Returns one of the script's modules, creating it if it is sent by value."""
    module = sys.modules.get(name)
    if module is not None:
        return module
    if not is_sent_by_value:
        return importlib.import_module(name)
    module = sys.modules[name] = types.ModuleType(name)
    parent, _, last = name.rpartition(".")
    if parent:
        # Imports also need the parent package.
        above = module_of(parent, is_sent_by_value=True)
        above.__dict__.setdefault("__path__", [])
        setattr(above, last, module)
    return module


def define(is_sent_by_value: bool, module: str, name: str, pickled: bytes) -> None:
    """Sets a global or class attribute. Without a module, changes a process setting.

    An empty pickle deletes the name.
    """
    if not module:
        surround(*loads(pickled))
    elif module == GROUP:
        for is_along, its_module, its_name, value in loads(pickled):
            setattr(*_place_of(is_along, its_module, its_name), value)
    elif name == RELOAD:
        if module in sys.modules:
            importlib.invalidate_caches()
            importlib.reload(sys.modules[module])
    elif pickled == NOT_YET:
        names = vars(module_of(module))
        # Other values may come from an initializer.
        if isinstance(names.get(name), (type, types.FunctionType)) and names[name].__module__ == module:
            del names[name]
    elif pickled:
        setattr(*_place_of(is_sent_by_value, module, name), loads(pickled))
    else:
        with contextlib.suppress(AttributeError):
            delattr(*_place_of(is_sent_by_value, module, name))


def _place_of(is_sent_by_value: bool, module: str, name: str) -> tuple[Any, str]:
    *path, last = name.split(".")
    return functools.reduce(getattr, path, module_of(module, is_sent_by_value)), last


def names_set_by(module: str, name: str) -> list[tuple[str, str]]:
    """Returns the modules and names that a definition sets."""
    members = (member.partition(":") for member in name.split(" "))
    return [(its_module, its_name) for its_module, _, its_name in members] if module == GROUP else [(module, name)]


def surround(directory: str | None, path: list[str] | None, variables: dict[str, str | None]) -> None:
    """Changes the directory, the search path of modules, and environment variables."""
    if directory is not None:
        os.chdir(directory)
    if path is not None:
        sys.path[:] = path
    set_variables(variables)


def set_variables(variables: dict[str, str | None]) -> None:
    """Sets environment variables; those without a value are removed."""
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


def globals_of(module: str) -> dict[str, Any]:
    """Unpickles a reference to a module's globals."""
    return module_of(module, is_sent_by_value=module == "__main__").__dict__


def attribute_of(module: str, name: str) -> Any:
    """Unpickles a reference to a per-process object."""
    return getattr(importlib.import_module(module), name)


#: The script's global ``object()`` instances, keyed by their ids in the script.
sentinels: dict[int, object] = {}


def sentinel(number: int, key: tuple[str, str] | None) -> object:
    """Unpickles a sentinel. ``key`` is its module and name, if this process may import it."""
    if key is not None:
        with contextlib.suppress(ImportError, AttributeError):
            return attribute_of(*key)
    return sentinels.setdefault(number, object())


def new_class(make: Callable[..., type], bases: tuple[type, ...], arguments: tuple[Any, ...]) -> type:
    """Makes an empty class. An ``__init_subclass__`` that fails is left out: its effects are sent with the class and the globals."""
    try:
        made = make(*arguments)
        if made.__bases__ != bases:
            # This process already has the class, and one of its bases has been replaced since.
            with contextlib.suppress(TypeError):
                made.__bases__ = bases
        return made
    except Exception:
        above = {owner: vars(owner).get("__init_subclass__") for base in bases for owner in base.__mro__}
        hooks = {owner: hook for owner, hook in above.items() if isinstance(hook, classmethod)}
    try:
        for owner in hooks:
            delattr(owner, "__init_subclass__")
        return make(*arguments)
    finally:
        for owner, hook in hooks.items():
            type.__setattr__(owner, "__init_subclass__", hook)


def shape_of(kind: type) -> str:
    """Describes the parts of a class that cannot be changed in place."""
    parts = [type(kind).__qualname__, sorted(getattr(kind, "__abstractmethods__", ())), *map(vars(kind).get, _FIELD_LISTS)]
    # Addresses and the order of sets differ between processes.
    return re.sub(r"\{([^{}:]*)\}", lambda found: str(sorted(found[1].split(", "))), re.sub(r" at 0x\w+", "", repr(parts)))


def imported_class(module: str, name: str, bases: tuple[type, ...], shape: str, attributes: list[str], whole: bytes | None) -> Any:
    """Returns the class that an import has made, so that the import's objects are its instances. Its attributes are defined separately.

    :param whole: A pickle of the script's class, for the case that the module's file has another kind of class by now.
    """
    kind = getattr(*_place_of(False, module, name), None)
    is_class = isinstance(kind, type) and (kind.__module__, kind.__qualname__) == (module, name)
    # A class that came from a pickle stands for one class of the script, which may have lost its name since.
    is_class = is_class and kind not in sys.modules["cloudpickle.cloudpickle"]._DYNAMIC_CLASS_TRACKER_BY_CLASS
    if whole is not None and not (is_class and kind.__bases__ == bases and shape_of(kind) == shape):  # type: ignore[union-attr,arg-type]
        return loads(whole)
    for added in vars(kind).keys() - attributes:
        with contextlib.suppress(AttributeError, TypeError):
            delattr(kind, added)
    return kind


def set_enum_state(kind: Any, parts: tuple[Any, Any, dict[str, dict[str, Any]]]) -> None:
    """Sets the attributes of an enumeration, and those of its members."""
    set_state, state, members = parts
    set_state(kind, state)
    for name, attributes in members.items():
        vars(kind[name]).update(attributes)


def type_alias(module: str, statement: str) -> Any:
    """Runs a ``type`` statement with the globals of a module, and returns the alias."""
    made: dict[str, Any] = {}
    exec(statement, globals_of(module), made)
    return made.popitem()[1]


def type_parameter(module: str, declaration: str) -> Any:
    """Makes a type parameter from its declaration, such as ``T: int``."""
    return type_alias(module, f"type Generic[{declaration}] = None").__type_params__[0]


def cached(function: Callable[..., Any], maxsize: int | None, typed: bool) -> Any:
    """Makes a function with ``functools.lru_cache`` on it."""
    return functools.lru_cache(maxsize, typed)(function)


def cached_attribute(function: Callable[..., Any], name: str | None) -> Any:
    """Makes a ``functools.cached_property``."""
    made = functools.cached_property(function)
    made.attrname = name
    return made


def mapped_array(path: str, mode: str, shape: Any, dtype: Any, offset: int, strides: Any) -> Any:
    """Makes a ``numpy.memmap`` of a part of a file."""
    numpy = importlib.import_module("numpy")
    return numpy.ndarray.__new__(numpy.memmap, shape, dtype, numpy.memmap(path, "u1", mode), offset, strides)


def dispatching(registry: list[tuple[type, Callable[..., Any]]]) -> Any:
    """Makes a function of ``functools.singledispatch``."""
    made = functools.singledispatch(dict(registry)[object])
    for kind, function in registry:
        if kind is not object:
            made.register(kind, function)
    return made


def call(function: Callable[..., Any], is_many: bool, args: Any, kwargs: Any) -> Any:
    """Calls a function once, or once per argument tuple in a batch."""
    return [function(*item) for item in args[0]] if is_many else function(*args, **kwargs)


# -- stored objects

#: The objects that this process has loaded, by the names of their handles. A name ends with a number.
_stored: dict[str, Any] = {}


def write_parts(file: IO[bytes], parts: list[memoryview]) -> None:
    """Writes a pickle and its buffers: their number, their lengths, and each at an aligned place."""
    file.write(struct.pack(f"<{len(parts) + 1}Q", len(parts), *map(len, parts)))
    for part in parts:
        file.write(bytes(-file.tell() % ALIGNMENT))
        file.write(part)


def map_parts(path: str) -> list[memoryview]:
    """Maps what :func:`write_parts` has written, read-only. The mapping outlives the file's name."""
    with open(path, "rb") as file:
        whole = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
    (count,) = struct.unpack_from("<Q", whole)
    parts, at = [], 8 * (count + 1)
    for length in struct.unpack_from(f"<{count}Q", whole, 8):
        at += -at % ALIGNMENT
        parts.append(whole[at : at + length])
        at += length
    return parts


def stored(name: str, path: str | None, releases: tuple[int, list[int]] | None) -> Any:
    """Unpickles a handle. Without a path, its file is in the sandbox.

    :param releases: Handles with a number below the first value, or in the list, are deleted.
    """
    if name not in _stored:
        least, released = releases or (0, [])
        for other in list(_stored):
            number = int(other.rpartition("-")[2])
            if number < least or number in released:
                del _stored[other]
        data, *buffers = map_parts(path or in_sandbox(name))
        _stored[name] = _Unpickler(io.BytesIO(data), buffers=buffers).load()
    return _stored[name]


# -- results


def returned(value: Any) -> bytes:
    """Pickles a returned value."""
    try:
        return pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
    except Exception as plain:
        try:
            return _by_value(value)
        except Exception:
            raise plain from None


#: Unnamed classes created by this process. All other classes pickled by value are the script's.
_made_here: set[str] = set()


def _by_value(value: Any) -> bytes:
    """Pickles with cloudpickle, but refers to the script's classes and functions by name."""
    from cloudpickle import cloudpickle

    tracked = cloudpickle._DYNAMIC_CLASS_TRACKER_BY_CLASS
    before = set(tracked.values())
    of_program = before - _made_here

    class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
        def persistent_id(self, thing: Any) -> str | None:
            number = tracked.get(thing) if isinstance(thing, type) else None
            return number if number in of_program else None

        def reducer_override(self, thing: Any) -> Any:
            if isinstance(thing, (type, types.FunctionType)) and _is_found(thing):
                return NotImplemented
            return super().reducer_override(thing)

    file = io.BytesIO()
    Pickler(file, protocol=pickle.HIGHEST_PROTOCOL).dump(value)
    _made_here.update(set(tracked.values()) - before)
    return file.getvalue()


def _is_found(thing: Any) -> bool:
    found: Any = sys.modules.get(thing.__module__ or "")
    for part in thing.__qualname__.split("."):
        found = getattr(found, part, None)
    return found is thing


def raised(error: BaseException) -> bytes:
    """Pickles an exception, or the parts from which it can be rebuilt, with its traceback."""
    trace = error.__traceback__
    # Without the frame of this module.
    text = "".join(traceback.format_exception(type(error), error, trace.tb_next if trace else None))
    error.__traceback__ = None
    try:
        pickled = returned(error)
        again = loads(pickled)
        if type(again) is type(error) and again.args == error.args:
            return returned((pickled, None, None, None, text))
    except BaseException:
        # The constructor cannot rebuild this exception.
        pass
    state = {}
    for name, part in vars(error).items():
        with contextlib.suppress(Exception):
            returned(part)
            state[name] = part
    try:
        return returned((None, type(error), error.args, state, text))
    except Exception:
        plain = RuntimeError(f"{type(error).__name__}: {error}")
        return returned((None, RuntimeError, plain.args, {}, text))


class _Unpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        # An import would need the package above this module, which a worker may lack.
        return globals()[name] if module == "muster._runner" else super().find_class(module, name)

    def persistent_load(self, number: str) -> Any:
        from cloudpickle import cloudpickle

        return cloudpickle._DYNAMIC_CLASS_TRACKER_BY_ID[number]


def loads(pickled: bytes) -> Any:
    """Loads a pickle from the script or from :func:`returned`."""
    if pickle.BINPERSID not in pickled and b"muster._runner" not in pickled:
        # This is faster for the short pickles of most calls.
        return pickle.loads(pickled)
    return _Unpickler(io.BytesIO(pickled)).load()


def load_file(path: str) -> Any:
    """Loads a pickle from a file. Arrays are read straight into their memory."""
    with open(path, "rb") as file:
        return _Unpickler(file).load()


# -- the server at a worker


def load(word: str) -> Any:
    """Decodes an argument."""
    if word.startswith("<"):
        return load_file(in_sandbox(word[1:]))
    if word.startswith("~"):
        return loads(zlib.decompress(base64.b64decode(word[1:])))
    return loads(base64.b64decode(word))


def in_sandbox(name: str) -> str:
    """Returns the path of a file that was sent with the call."""
    return os.path.join(os.environ["MUSTER_SANDBOX"], name)


def versions_of(package: str) -> Versions:
    """Returns a package's ``__version__`` if it is loaded, and the version of the distribution with its name."""
    stated = getattr(sys.modules.get(package), "__dict__", {}).get("__version__")
    stated = stated if isinstance(stated, str) else None
    # Importing `importlib.metadata` would delay the first call of every process.
    for place in sys.path:
        with contextlib.suppress(OSError):
            for name in os.listdir(place):
                if name.lower().startswith(package.lower() + "-") and name.endswith(".dist-info"):
                    return stated, name[len(package) + 1 : -len(".dist-info")]
    return stated, None


class Server:
    """The state that the process keeps from one call to the next."""

    def __init__(self) -> None:
        self.functions: dict[str, Any] = {}
        #: The defined names, with the argument or file that defined each.
        self.defined: dict[tuple[str, str], str] = {}
        #: The classes whose attributes have been defined.
        self.classes: set[tuple[str, str]] = set()
        #: The last argument of each kind, and the present environment.
        self.learnt = ""
        self.call_context = ""
        self.parts: Any = None
        self.is_begun = False
        #: The importer for the script's own modules, if any were sent.
        self.importer: Any = None
        #: The modules whose versions need no report.
        self.reported = set(sys.modules)

    def new_versions(self) -> dict[str, Versions]:
        """Returns the versions of the packages that have been imported since the last call."""
        if len(self.reported) == len(sys.modules):
            return {}
        new, sent = set(sys.modules) - self.reported, () if self.importer is None else self.importer.names()
        stdlib = os.path.dirname(os.__file__)
        files = {name: getattr(sys.modules[name], "__dict__", {}).get("__file__") for name in new if "." not in name and name not in sent}
        found = [name for name, file in files.items() if isinstance(file, str) and ("-packages/" in file or not file.startswith(stdlib))]
        versions = {name: versions_of(name) for name in found}
        self.reported = set(sys.modules)
        return versions

    def learn(self, word: str) -> None:
        """Sets the script's new or changed globals."""
        if word == self.learnt:
            return
        self.learnt = ""
        is_complete = True
        for is_sent_by_value, module, name, digest, pickled in load(word):
            keys = names_set_by(module, name)
            if all(self.defined.get(key) == digest for key in keys):
                continue
            if pickled is None:
                with open(in_sandbox(HIDDEN + digest), "rb") as file:
                    pickled = file.read()
            try:
                if module == MODULES:
                    self.take_modules(*loads(pickled))
                else:
                    define(is_sent_by_value, module, name, pickled)
            except ModuleNotFoundError as error:
                if not (module + ".").startswith(f"{error.name}."):
                    raise
                # A call that needs the module fails when it imports it.
                is_complete = False
                continue
            if self.importer is not None:
                self.importer.redirect_path(module, name)
            if name == RELOAD:
                self.defined = {key: known for key, known in self.defined.items() if key[0] != module}
            if (module, name) in self.classes:
                # Defining a class resets its attributes.
                self.defined = {key: known for key, known in self.defined.items() if key[0] != module or not key[1].startswith(name + ".")}
            self.classes.add((module, name.rpartition(".")[0]))
            self.defined.update(dict.fromkeys(keys, digest))
            # A cached name may now refer to a different function.
            self.functions.clear()
        # Set last, so that a failed import is retried and each call gets its own error.
        self.learnt = word if is_complete else ""

    def take_modules(self, text: str, parts: tuple[Any, ...]) -> None:
        """Makes the script's own modules importable."""
        if self.importer is None:
            names: dict[str, Any] = {"__name__": "muster._importer"}
            exec(compile(text, "<muster._importer>", "exec"), names)
            self.importer = names["Importer"]()
        self.importer.update(*parts)

    def surround(self, word: str) -> dict[str, str]:
        """Applies the directory and environment of a call; returns the variables that only this call has."""
        if word != self.call_context:
            self.parts = load(word)
            self.call_context = word
            _, path, variables, _, authkey = self.parts
            surround(None, path, variables)
            if authkey:
                import multiprocessing

                multiprocessing.current_process().authkey = authkey
        directory, _, _, own, _ = self.parts
        if directory is not None:
            os.chdir(directory)
        return own  # type: ignore[no-any-return]

    def begin(self, word: str) -> None:
        """Calls the initializer, once."""
        if not self.is_begun:
            load(word)()
            self.is_begun = True

    def function_of(self, word: str) -> Any:
        """Unpickles a function, and caches it if it is stateless."""
        if word.startswith("<"):
            # Another call may have another function in a file of the same name.
            return load(word)
        function = self.functions.get(word)
        if function is None:
            function = load(word)
            if is_stateless(function):
                if len(self.functions) >= FUNCTIONS_MAX:
                    self.functions.clear()
                self.functions[word] = function
        return function


def is_stateless(function: Any) -> bool:
    """Whether a callable is a plain function in which a call cannot leave anything for the next."""
    if type(function) is not types.FunctionType:
        return False
    return not (function.__closure__ or function.__defaults__ or function.__kwdefaults__ or vars(function))


@contextlib.contextmanager
def variables_set(variables: dict[str, str]) -> Iterator[None]:
    """Sets variables of the environment for one call."""
    before = {name: os.environ.get(name) for name in variables}
    os.environ.update(variables)
    try:
        yield
    finally:
        set_variables(before)


def run(words: list[str], known: Server) -> tuple[int, bytes]:
    """Runs one call, and returns its exit status and its result."""
    own = "%d.%d" % sys.version_info[:2]
    if words[0] != own:
        return 0, returned(("version", own, sys.executable, {}))
    if len(words) == 1:
        return 0, returned(("value", own, "", {}))
    failure, versions = "raised", {}
    try:
        variables = known.surround(words[2])
        if known.importer is not None:
            known.importer.write_data()
        known.learn(words[1])
        failure = "broken"
        for initializer in words[5:]:
            known.begin(initializer)
        failure = "raised"
        is_many = words[3].startswith("*")
        function = known.function_of(words[3][is_many:])
        with variables_set(variables) if variables else contextlib.nullcontext():
            value = call(function, is_many, *load(words[4]))
        versions = known.new_versions()
        return 0, returned(("value", value, "", versions))
    except BaseException as error:
        status = MISSING_SOFTWARE if lacks_software(error) else 0
        return status, returned((failure, raised(error), sys.executable, versions or known.new_versions()))


def lacks_software(error: BaseException) -> bool:
    """Whether an exception says that this host lacks a module or a shared library."""
    # Packages such as pandas and NumPy wrap the original error in an ImportError.
    causes = [error, error.__context__] if isinstance(error, ImportError) else [error]
    return any(
        isinstance(cause, ModuleNotFoundError)
        or (isinstance(cause, (ImportError, OSError)) and "cannot open shared object file" in repr(cause.args))
        for cause in causes
    )


def read(link: socket.socket, count: int) -> bytes:
    """Reads an exact number of bytes, or exits at the end of the stream."""
    got = bytearray()
    while len(got) < count:
        more = link.recv(count - len(got))
        if not more:
            os._exit(0)
        got += more
    return bytes(got)


def childless() -> bool:
    """Whether the call left no child process behind."""
    try:
        return os.waitpid(-1, os.WNOHANG) is None
    except ChildProcessError:
        return True


def bring_cloudpickle(source: str) -> None:
    """Creates the module cloudpickle from the sent source, so that its version matches."""
    package: Any = types.ModuleType("cloudpickle")
    package.__path__ = []
    module: Any = types.ModuleType("cloudpickle.cloudpickle")
    module.__file__ = "<cloudpickle>"
    # For executors that are made here.
    module.__muster_text__ = source
    sys.modules["cloudpickle"], sys.modules["cloudpickle.cloudpickle"] = package, module
    exec(compile(zlib.decompress(base64.b64decode(source)), module.__file__, "exec"), module.__dict__)
    package.__dict__.update((name, value) for name, value in module.__dict__.items() if not name.startswith("__"))
    package.cloudpickle = module


def main() -> None:
    """Answers calls until the worker closes the socket."""
    bring_cloudpickle(sys.argv[1])
    # Free the name `__main__` for the script's definitions.
    this = sys.modules["muster._runner"] = sys.modules.pop("__main__")
    this.__name__ = "muster._runner"
    module_of("__main__", is_sent_by_value=True)
    sys.argv[:] = [""]
    link = socket.socket(fileno=os.dup(0))
    nothing = os.open(os.devnull, os.O_RDONLY)
    os.dup2(nothing, 0)
    home, own = os.environ["MUSTER_SANDBOX"], os.getpid()
    known, executor = Server(), os.environ.get("MUSTER_EXECUTOR", "").encode()
    while True:
        number, length = struct.unpack("<II", read(link, 8))
        words = read(link, length).decode().split("\0")[2:]
        os.chdir(home)
        status, answer = run(words, known)
        if os.getpid() != own:
            # A forked child of the function has returned here.
            os._exit(0)
        sys.stdout.flush()
        sys.stderr.flush()
        if len(answer) <= ANSWER_BYTES_MAX:
            os.write(1, ANSWER_MARK + answer + executor + LENGTH.pack(len(answer) + len(executor)))
        else:
            os.chdir(home)
            with open(ANSWER, "wb") as file:
                file.writelines((answer, executor))
        link.sendall(struct.pack("<IiB", number, status, childless()))


if __name__ == "__main__":
    main()
