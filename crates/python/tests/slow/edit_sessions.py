"""Random sessions in a notebook: edits of cells and modules, each followed by calls. The right answer is the plain call.

Usage: edit_sessions.py forks|federation|project FIRST_SEED COUNT
"""

import importlib
import random
import re
import statistics
import sys
import types
from pathlib import Path

import muster

#: `?` is a number, and `<a|b>` a choice. An edit draws some of them again.
HELPERS = """
import threading
LOCK = threading.Lock()
OFFSET = ?
def shift(x, by=?, *, more=?):
    with LOCK:
        return x + by + more + OFFSET + ?
"""
MODEL = """
import collections, dataclasses, enum, functools, statistics
import helpers
from helpers import shift
from math import <floor|ceil> as rounded
import <math|cmath> as maths
SCALE, OPTIONS, ESTIMATOR = ?, {"k": ?}, statistics.<mean|median>
<|def extra(x): return x * ?>
def energy(x, power=?): return shift(x) * SCALE + helpers.shift(x) + power + ?
def pressure(x, options=OPTIONS): return rounded(x / 7) + options["k"] + ESTIMATOR([0, 1, x]) + maths.sqrt(?)
def optional(x): return extra(x)
@functools.lru_cache
def cached(x): return x * ?
def doubled(function):
    @functools.wraps(function)
    def wrapper(x): return ? * function(x)
    return wrapper
@doubled
def decorated(x): return x + SCALE + ?
def make(factor): return lambda x: x * factor + shift(SCALE) + ?
class Base:
    rate, kind = ?, <int|float>
    def value(self, x): return self.kind(x * self.rate + ?)
    def name(self): return ?
class Other:
    def value(self, x): return ?
    def name(self): return ?
class Model(<Base|Base|Other>):
    def __init__(self, size=?): self.size = size
    def value(self, x, more=?): return super().value(x) + self.size + more + SCALE + ?
    <pass|def name(self): return -?>
    @staticmethod
    def static(x): return x + ?
    @classmethod
    def made(cls): return cls(?)
    @property
    def area(self): return self.size * ?
    @functools.cached_property
    def volume(self): return self.size * ?
    class Inner:
        def value(self): return ?
@dataclasses.dataclass
class Point:
    x: int = ?
    <pass|y: int = ?>
class Kind(enum.Enum):
    A = ?
    def value_of(self): return self.value + ?
Pair = collections.namedtuple("Pair", "<a b|b a>")
TABLE, DEFAULT = {"energy": energy, "static": Model.static, "cached": cached}, Model()
"""
CELLS = [
    "from model import energy, Model, cached",
    "FACTOR = ?",
    "def scale(x, by=?): return x * FACTOR + by + energy(x) + ?",
    "class Cell(model.Model):\n    def value(self, x): return super().value(x) + FACTOR + ?",
    "class Plain:\n    def value(self, x): return scale(x) + ?",
    "table, alias = [scale, model.energy, Plain.value], scale",
    "instance, cell, plain = Model(), Cell(), Plain()",
    "closure = model.make(?)",
]
CHANGES = [
    "model.SCALE = ?",
    "helpers.OFFSET = ?",
    "model.OPTIONS['k'] = ?",
    "model.ESTIMATOR = statistics.<mean|median>",
    "model.energy.__defaults__ = (?,)",
    "helpers.shift.__kwdefaults__['more'] = ?",
    "scale.__defaults__ = (?,)",
    "helpers.shift = lambda x, *, more=0: x + FACTOR + more + ?",
    "model.Base.rate, model.Base.kind = ?, <int|float>",
    "model.Base.name = lambda self: ?",
    "model.Model.static = staticmethod(lambda x: ?)",
    "Plain.value = lambda self, x: ?",
]
CALLS = [
    "model.energy", "model.pressure", "model.optional", "model.cached", "model.decorated", "model.Model.static", "model.DEFAULT.value",
    "model.make(3)", "energy", "cached", "scale", "alias", "closure", "instance.value", "cell.value", "plain.value",
    "lambda x: (model.Model().value(x), model.Model().name(), Model().value(x), Cell().value(x))",
    "lambda x: (model.Model.made().area, model.Model().volume, model.Model.Inner().value())",
    "lambda x: (instance.value(x), cell.value(x), plain.value(x), instance.name())",
    "lambda x: (isinstance(instance, model.Model), isinstance(model.DEFAULT, model.Base), isinstance(plain, Plain))",
    "lambda x: [function(x) for function in (*model.TABLE.values(), *table[:2], alias, cached, closure)] + [table[2](plain, x)]",
    "lambda x: (model.dataclasses.asdict(model.Point()), model.Kind.A.value_of(), model.Pair(1, 2).a)",
    "lambda x: model.Point(x)",
]  # fmt: skip


class Text:
    """A text with the present value of each of its numbers and choices."""

    def __init__(self, template, draws):
        self.parts, self.draws = re.split(r"(<[^<>\n]*\|[^<>\n]*>|\?)", template), draws
        self.values = list(self.parts)
        self.edit(len(self.parts))

    def edit(self, count):
        places = range(1, len(self.parts), 2)
        for at in self.draws.sample(places, min(count, len(places))):
            self.values[at] = self.draws.choice(self.parts[at].strip("<>").split("|")).replace("?", str(self.draws.randrange(1, 1000)))
        return "".join(self.values)


def patch(old, new):
    """Changes functions in place, as IPython's autoreload does. Returns whether `old` is kept."""
    if isinstance(old, type) and isinstance(new, type):
        for name in vars(old).keys() & vars(new).keys():
            if not name.startswith("_") and isinstance(vars(old)[name], (type, types.FunctionType, staticmethod, classmethod, property)):
                patch(vars(old)[name], vars(new)[name])
    elif type(old) is type(new) and isinstance(old, (staticmethod, classmethod, property)):
        patch(*(getattr(part, "__func__", None) or part.fget for part in (old, new)))
    elif type(old) is type(new) is types.FunctionType and old.__code__.co_freevars == new.__code__.co_freevars:
        old.__code__ = new.__code__


def outcome(result):
    try:
        return result()
    except (NameError, AttributeError, TypeError) as error:
        return type(error)


def session(seed, new_executor):
    draws, log, checks = random.Random(seed), [], []
    files = {"helpers": Text(HELPERS, draws), "model": Text(MODEL, draws)}

    def execute(code):
        log.append(code)
        exec(code, globals())

    def edit(name):
        log.append(f"# edit {name}")
        Path(f"{name}.py").write_text(files[name].edit(draws.choice([1, 3, 30])))

    def autoreload(name):
        log.append(f"# autoreload {name}")
        edited, names = {"__name__": name}, vars(sys.modules[name])
        exec(compile(Path(f"{name}.py").read_text(), names["__file__"], "exec"), edited)
        for key, value in edited.items():
            if getattr(value, "__module__", None) != name:
                continue
            if key in names:
                patch(names[key], value)
            else:
                names[key] = types.FunctionType(value.__code__, names)

    for name in files:
        edit(name)
        sys.modules.pop(name, None)
    importlib.invalidate_caches()
    for cell in ["import helpers, model", *CELLS]:
        execute(Text(cell, draws).edit(0))
    executors = [new_executor()]
    for _ in range(14):
        name, step = draws.choice(list(files)), draws.choice(["edit", "reload", "autoreload", "cell", "cell", "change", "change", "open"])
        if step in ("edit", "reload", "autoreload"):
            edit(name)
        if step == "reload":
            execute(f"importlib.reload({name})")
        elif step == "autoreload":
            autoreload(name)
        elif step == "open":
            log.append("# new executor")
            executors.append(new_executor())
        elif step != "edit":
            execute(Text(draws.choice(CELLS if step == "cell" else CHANGES), draws).edit(0))
        for call in draws.sample(CALLS, draws.choice([0, 2, 6])):
            function = eval(call, globals())
            log.append(f"# call {call}")
            checks.append((len(log), executors[-1].submit(function, 5), outcome(lambda: function(5))))  # noqa: B023
        # A file is edited, and a result's class is reloaded, only when no call is pending.
        for count, future, expected in checks:
            got = outcome(lambda: future.result(120))  # noqa: B023
            assert got == expected, "\n".join([f"seed {seed}: {got} instead of {expected} ({future.exception()!r}) after", *log[:count]])
        checks.clear()
    for executor in executors:
        executor.shutdown()


if __name__ == "__main__":
    sys.dont_write_bytecode = True
    sys.path.insert(0, str(Path.cwd()))
    assert statistics
    backend, first, count = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
    queue = {"forks": lambda: None, "federation": lambda: muster.Federation.local(0, 2), "project": lambda: muster.connect("lab")}[backend]()
    for seed in range(first, first + count):
        session(seed, lambda: muster.Executor(queue, max_workers=2))
