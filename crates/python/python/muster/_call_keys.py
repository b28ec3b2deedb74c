"""Gives calls the task keys by which a restarted script finds them."""

from __future__ import annotations

import ast
import hashlib
import sys
import threading
import weakref
from collections import Counter
from typing import TYPE_CHECKING, Any, Sequence

from ._digests import Digest
from ._own_modules import OwnModules
from ._references import MISSING
from ._runner import RELOAD

if TYPE_CHECKING:
    from ._pickler import Dumper
    from ._program import Needs
    from ._queue import Queue

#: How many calls with each digest this process has submitted, and the queues that hold their keys.
_counts: Counter[str] = Counter()
_queues: weakref.WeakSet[Queue] = weakref.WeakSet()
_lock = threading.Lock()


class CallKeys:
    """Computes the keys of one executor's calls.

    :param settings: The executor's options that affect results.
    :param modules: The modules that are sent with the calls, if any are.
    """

    def __init__(self, queue: Queue, settings: Any, dumper: Dumper, modules: OwnModules | None) -> None:
        self._dumper = dumper
        self._modules = modules or OwnModules()
        self._settings = Digest(settings, dumper).bytes
        #: The digest of the globals and modules that the latest call has reached, and what it depends on.
        self._reached: tuple[Any, bytes] = None, b""
        with _lock:
            if not any(other._end.alive for other in _queues):
                _counts.clear()
            _queues.add(queue)

    def digest(self, value: Any) -> Digest:
        """Returns the digest of a function, of arguments, or of a stored object."""
        return Digest(value, self._dumper)

    def key(self, parts: Sequence[Digest], needs: Needs) -> str:
        """Returns the key of the next call that consists of these parts, and needs these globals."""
        is_open_ended, imports = any(part.is_open_ended for part in parts), {name for part in parts for name in part.imports}
        basis = needs, self._modules.collect(self._dumper.codes, False), is_open_ended, imports
        if self._reached[0] != basis:
            self._reached = basis, self._digest_reached(needs, is_open_ended, imports)
        digest = _hash(self._settings, self._reached[1], *(part.bytes for part in parts)).hex()
        with _lock:
            _counts[digest] += 1
            return f"{digest}-{_counts[digest]}"

    def _digest_reached(self, needs: Needs, is_open_ended: bool, imports: set[str]) -> bytes:
        """Returns the digest of the globals, and of the parts of their modules that only an import runs."""
        digests: list[bytes] = []
        imports, packages = set(imports), set()
        for known in sorted(needs.found, key=lambda known: known.key):
            packages.add(known.key[0].partition(".")[0])
            if known.key[1] != RELOAD and known.snapshot.value is not MISSING:
                known.digest = known.digest or Digest(known.snapshot.value, self._dumper, known.key)
                is_open_ended |= known.digest.is_open_ended
                imports |= known.digest.imports
                digests += repr(known.key).encode(), known.digest.bytes
        files = sorted(self._modules.files())
        # The script knows nothing about a module that only the call imports.
        is_open_ended |= any(name not in sys.modules and name.rpartition(".")[2] in imports for name, _, _ in files)
        for name, source, data in files:
            if is_open_ended or name.partition(".")[0] in packages and name in sys.modules:
                digests += name.encode(), source if is_open_ended else _side_effects(source), *(part for file in data for part in file)
        return _hash(*digests)


def _side_effects(source: bytes) -> bytes:
    """Returns a module's statements, except those that only give names to functions, classes and literals."""
    try:
        statements = ast.parse(source).body
    except (SyntaxError, ValueError):
        return source
    return "\n".join(ast.dump(statement) for statement in statements if not _is_plain(statement)).encode()


def _is_plain(statement: ast.stmt) -> bool:
    if isinstance(statement, ast.If):
        return ast.unparse(statement.test) == "__name__ == '__main__'" and not statement.orelse
    if isinstance(statement, ast.Assign) and all(isinstance(target, ast.Name) for target in statement.targets):
        return not any(isinstance(node, ast.Call) for node in ast.walk(statement.value))
    is_docstring = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)
    return is_docstring or isinstance(statement, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef))


def _hash(*parts: bytes) -> bytes:
    return hashlib.blake2b(b"".join(b"%d:%b" % (len(part), part) for part in parts), digest_size=16).digest()
