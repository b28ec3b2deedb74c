"""A call sees annotations as the program does, also the deferred ones of Python 3.14."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import cloudpickle
import muster
import pytest

#: The executor has processes before anything is defined, so that forks are sent the definitions too.
START = """
import abc, dataclasses, enum, functools, inspect, typing, muster
if typing.TYPE_CHECKING:
    from decimal import Decimal
executor = EXECUTOR
executor.submit(abs, 1).result(120)

def attempt(function, *args):
    try:
        return repr(function(*args))
    except NameError as error:
        return repr(error)

def compare(function, *args):
    there = executor.submit(attempt, function, *args).result(120)
    assert there == attempt(function, *args), (args, there, attempt(function, *args))

def hints(thing): return typing.get_type_hints(thing)
"""
EXECUTORS = {"forks": "muster.Executor(1)", "queue": "muster.Federation.local(sites=0, workers=1).executor()"}

DEFERRED = """
import annotationlib

def unknown(value: Decimal, other: list[Later]) -> Decimal | None: return value
def known(value: Later, *rest: int) -> list[Later]: return value
def generic[T: Later](value: T) -> T: return value
def edited(value: int): pass
edited.__annotations__["value"] = str

def decorate(function):
    @functools.wraps(function)
    def wrapper(*args): return function(*args)
    return wrapper
@decorate
def wrapped(value: Decimal): return value
@functools.cache
def cached(value: Decimal): return value
@functools.singledispatch
def dispatched(value: Decimal): return "any"
@dispatched.register
def _(value: int): return "int"

@dataclasses.dataclass
class Tree:
    left: Tree | None = None
    right: typing.Optional[Later] = None
    count: typing.ClassVar[int] = 0
@dataclasses.dataclass(slots=True, frozen=True)
class Priced:
    price: Decimal
    more: list[Decimal] = dataclasses.field(default_factory=list)
@dataclasses.dataclass
class Branch(Tree):
    weight: float = 0
class Shape(abc.ABC):
    Unit = float
    size: Unit
    def scale(self, by: Unit) -> Shape: return self
    @classmethod
    def make(cls, price: Decimal) -> typing.Self: return cls()
    @property
    def area(self) -> Decimal: return 1
class Row(typing.NamedTuple):
    next: Row | None
    price: Decimal = 0
class Record(typing.TypedDict):
    child: typing.NotRequired[Record]
    later: Later
class Sized(typing.Protocol):
    size: Decimal
class Colour(enum.Enum):
    RED = 1
    def mix(self, other: Colour) -> Decimal: return 2
class Box[T: Box, U: (int, str) = int]:
    item: T
    def get[V: Decimal, **P, *Rest](self, default: V) -> T | V: return default
type Nested[T] = T | list[Nested[T]] | Later
def aliased(value: Nested[int]): pass
class Later: pass

def make_local():
    def local(value: Inner, price: Decimal): return value
    @dataclasses.dataclass
    class Inner:
        parent: Inner | None = None
        other: Later | None = None
    return local, Inner

def annotations(thing, format): return annotationlib.get_annotations(thing, format=format)

functions = unknown, known, generic, wrapped, cached, aliased, Shape.scale, Shape.make, Colour.mix, Box.get
functions += Tree.__init__, Priced.__init__
for thing in (*functions, Tree, Priced, Branch, Shape, Row, Record, Sized, Box, *make_local()):
    for format in annotationlib.Format.STRING, annotationlib.Format.FORWARDREF, annotationlib.Format.VALUE:
        compare(lambda *args: {name: typing._type_repr(hint).split(", owner=")[0] for name, hint in annotations(*args).items()}, thing, format)
    compare(hints, thing)
compare(hints, edited)
compare(lambda: (unknown(1, 2), wrapped(1), cached(1), dispatched(1), Shape.make(1).area, Colour.RED.mix(1), Row(None), Record(later=1)))
compare(lambda: (Branch(Tree()), dataclasses.asdict(Priced(3)), Nested.__value__, generic.__type_params__))
compare(lambda: (Box[int]().get(1), Box.__type_params__[0].__bound__, Box.__type_params__[1].__constraints__))
compare(lambda: dataclasses.fields(Tree)[0].type.evaluate())
compare(lambda: dataclasses.fields(Priced)[0].default is dataclasses.MISSING)
assert executor.submit(Branch, Tree()).result(120) == Branch(Tree())

evaluated = []
def lazy(value: evaluated.append(1)): return evaluated
assert executor.submit(lazy, 1).result(120) == evaluated == []
"""

QUOTED = """
import threading
lock = threading.Lock()
class Unsendable:
    def use(self): return lock
def plain(value: "Unsendable"): return value
assert executor.submit(plain, 1).result(120) == 1

def quoted(value: "typing.List[Later]", lock: "int") -> typing.Optional["Holder"]: pass
@dataclasses.dataclass
class Holder:
    part: "Last"
class Later: pass
class Last: pass
compare(lambda: hints(hints(quoted)["return"].__args__[0]))
compare(hints, quoted)
"""


@pytest.mark.parametrize("executor", EXECUTORS)
@pytest.mark.parametrize("script", [DEFERRED, QUOTED], ids=["deferred", "quoted"])
def test_annotations_of_python_3_14_are_the_same_in_calls(executor, script):
    python = sys.executable if sys.version_info >= (3, 14) else shutil.which("python3.14")
    if python is None or subprocess.run([python, "-c", ""], capture_output=True).returncode != 0:
        pytest.skip("python3.14 is not installed")
    run(python, executor, script)


def test_types_in_quotes_are_sent_to_calls_that_ask_for_them():
    run(sys.executable, "queue", QUOTED)


def run(python, executor, script):
    """Runs a script in any Python. The extension has the stable ABI, so that Python can use the packages of this one."""
    Path("site-packages").mkdir()
    for package in muster, cloudpickle:
        Path("site-packages", package.__name__).symlink_to(package.__path__[0])
    Path("script.py").write_text(START.replace("EXECUTOR", EXECUTORS[executor]) + script)
    variables = {**os.environ, "PYTHONPATH": os.path.abspath("site-packages"), "PYTHONDONTWRITEBYTECODE": "1"}
    ended = subprocess.run([python, "script.py"], env=variables, capture_output=True, text=True, timeout=120)
    assert ended.returncode == 0, ended.stderr
