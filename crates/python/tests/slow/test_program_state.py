"""A call sees the program as it is, however its functions are wrapped, in forks and at workers."""

import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

EXECUTORS = {
    "forks": "executor = muster.Executor(2)",
    "queue": "queue = muster.Federation.local(sites=0, workers=2); executor = queue.executor()",
}


@pytest.fixture(params=EXECUTORS)
def run(request):
    """Runs a script in which `at(function, *args)` is the result of a call."""

    def run_script(script):
        start = f"import muster\n{EXECUTORS[request.param]}\nat = lambda *call: executor.submit(*call).result(120)\n"
        Path("script.py").write_text(start + textwrap.dedent(script))
        ended = subprocess.run([sys.executable, "script.py"], capture_output=True, text=True, timeout=120)
        assert ended.returncode == 0, ended.stderr

    return run_script


def test_wrapped_functions_see_the_present_globals(run):
    run("""
        import functools, numpy

        class Wrapper:
            def __init__(self, function): self.parts = {"deep": [function]}
            def __call__(self, x): return self.parts["deep"][0](x)

        def cost(x): return x - TARGET
        vector = numpy.vectorize(cost)
        @numpy.vectorize
        def decorated(x): return cost(x)
        table = [abs] * 100 + [Wrapper(cost)]

        for TARGET in (1, 3):
            for function in (Wrapper(cost), functools.partial(Wrapper(cost)), vector, decorated, lambda x: vector(x), lambda x: table[100](x)):
                assert at(function, 5) == 5 - TARGET, function
            assert at(lambda holder: holder[0](5), [Wrapper(cost)]) == 5 - TARGET
        """)


def test_changes_in_place_are_seen(run):
    run("""
        import array, numpy

        class Settings:
            scale = [1]

        def make(box): return lambda: box[0]
        box = [0]
        small, nested, large, closure = array.array("i", [0]), {"a": {"b": [0]}}, numpy.zeros(1_000_000), make(box)
        def read(): return small[0], nested["a"]["b"][0], large[-1], closure(), Settings.scale[0], getattr(Settings, "late", 0)

        for value in range(3):
            small[0] = nested["a"]["b"][0] = large[-1] = box[0] = Settings.scale[0] = value
            if value:
                Settings.late = value
            assert at(read) == (value,) * 6, at(read)
        """)


def test_a_lambda_that_is_submitted_again_sees_changes_while_calls_are_pending(run):
    run("""
        import os, time

        def block(path):
            while not os.path.exists(path): time.sleep(0.05)
        def make(box): return lambda: box[0]
        box, names = [0], {"__name__": "other"}
        functions = [lambda: VALUE, make(box), lambda box=box: box[0], lambda *, box=box: box[0], eval("lambda: VALUE", names)]

        blocked, calls = executor.submit(block, os.path.abspath("go")), []
        for function in functions:
            for VALUE in range(3):
                box[0] = names["VALUE"] = VALUE
                calls.append(executor.submit(function))
        open("go", "w").close()
        assert [call.result(120) for call in calls] == [0, 1, 2] * len(functions)
        """)


def test_globals_that_share_an_object_share_it_in_calls(run):
    run("""
        class Model:
            def __init__(self, parameters): self.parameters = parameters

        def sweep(k):
            parameters["k"] = k
            return model.parameters["k"], optimizer[0]["k"]
        def read(): return parameters["k"]
        def train():
            optimizer[0]["k"] = -1
            return model.parameters["k"]

        for late in range(2):
            parameters = {"k": 1}
            model, optimizer, NOTHING = Model(parameters), [parameters], object()
            def is_default(x=NOTHING): return x is NOTHING
            def make(box): return lambda: box["k"]
            closure = make(parameters)
            for k in range(2, 8):
                assert at(sweep, k) == (k, k) and at(is_default) and at(train) == -1
                assert at(lambda: parameters.update(k=k) or closure()) == k
                if k % 2:
                    parameters["k"] = 10 * k
                    assert at(read) == 10 * k
                else:
                    model.name = k
        parameters = {"k": 1}
        model.parameters["k"] = 2
        assert at(sweep, 3) == (2, 2)
        """)


def test_sentinels_keep_their_identity(run):
    run("""
        import pathlib
        pathlib.Path("mine.py").write_text("UNSET = object()\\ndef is_unset(x): return x is UNSET")
        import mine

        EARLY = object()
        def is_early(x): return x is EARLY
        at(abs, 1)
        LATE = object()
        class Table:
            def get(self, early=EARLY, late=LATE, unset=mine.UNSET): return is_early(early), late is LATE, mine.is_unset(unset)

        assert at(Table().get) == at(Table().get, EARLY, LATE, mine.UNSET) == (True,) * 3
        assert at(Table().get, LATE, object(), EARLY) == (False,) * 3
        """)


def test_deletions_and_new_defaults_are_seen(run):
    run("""
        class Base:
            kind = "base"
            def name(self): return "base"
        class Derived(Base):
            kind = "derived"
            def name(self): return "derived"
        EXTRA = 1
        def read(x=1):
            try:
                return Derived().name(), Derived.kind, x, EXTRA
            except NameError:
                return Derived().name(), Derived.kind, x

        assert [at(read) for _ in range(4)] == [("derived", "derived", 1, 1)] * 4
        del Derived.name, Derived.kind, EXTRA
        read.__defaults__ = (2,)
        assert [at(read) for _ in range(4)] == [("base", "base", 2)] * 4
        """)


def test_own_modules_are_as_in_the_program_however_a_call_reaches_them(run):
    run("""
        import importlib, os, pathlib, sys
        sys.dont_write_bytecode = True
        at(abs, 1)
        os.mkdir("late")
        sys.path.append(os.path.abspath("late"))
        source = pathlib.Path("late/mine.py")
        source.write_text("K = 1; P = [0]\\ndef f(p=P): return K + p[0]")
        import mine

        def imports():
            from mine import f
            return f()
        def looks_up(): return getattr(mine, "f")()

        for mine.K, function in enumerate((imports, looks_up, mine.f), 5):
            assert at(function) == mine.K, function
        mine.P[0] = 10
        assert at(mine.f) == 17
        source.write_text("K = 1\\ndef f(): return 100 * K\\ndef new(): return -K")
        importlib.reload(mine)
        mine.K = 7
        assert list(executor.map(lambda _: (mine.f(), mine.new()), range(8))) == [(700, -7)] * 8
        """)


def test_values_of_own_modules_reach_lambdas_defaults_and_relative_imports(run):
    run("""
        import os, pathlib
        os.mkdir("pack")
        pathlib.Path("pack/__init__.py").touch()
        pathlib.Path("pack/settings.py").write_text("T = 1")
        pathlib.Path("pack/model.py").write_text('''if True:
            from pack import settings
            OPTIONS = {"T": 1}
            anonymous = lambda: settings.T
            def default(options=OPTIONS): return options["T"]
            class Model:
                def __init__(self, options=OPTIONS): self.T = options["T"]
            def relative():
                from .settings import T
                return T
            ''')
        from pack import model, settings

        for value, function in enumerate([lambda: model.Model().T, model.default, model.anonymous, model.relative] * 2, 2):
            settings.T = model.OPTIONS["T"] = value
            assert at(function) == value, function
        """)


def test_a_sweep_over_a_small_part_of_a_large_global_is_seen_while_calls_are_open(run):
    run("""
        import numpy

        class Model: pass
        model = Model()
        model.grid, model.parameters = numpy.zeros(50_000), {}
        futures = [executor.submit(lambda: model.parameters["T"]) for model.parameters["T"] in range(20)]
        assert [future.result(120) for future in futures] == list(range(20))
        """)


def test_methods_that_are_replaced_added_or_changed_in_place_are_seen(run):
    run("""
        import pathlib
        pathlib.Path("mine.py").write_text("def f(): return 1\\nclass Imported:\\n    def m(self): return 1")
        import mine

        class Own:
            def m(self): return 1
        mine.Imported.early = lambda self: 5
        own, imported = Own(), mine.Imported()
        def read(): return own.m(), imported.m(), mine.f()

        assert at(read) == (1, 1, 1) and at(lambda: imported.early()) == 5
        Own.m.__code__ = mine.Imported.m.__code__ = (lambda self: 2).__code__
        mine.f.__code__ = (lambda: 2).__code__
        assert [at(read) for _ in range(4)] == [(2, 2, 2)] * 4
        Own.m = mine.Imported.m = lambda self: 3
        Own.late = property(lambda self: 4)
        assert [at(read) for _ in range(4)] == [(3, 3, 2)] * 4 and at(lambda: own.late) == 4
        """)


def test_a_method_that_is_added_stays_when_an_old_class_shares_data_with_its_class(run):
    run("""
        import pathlib
        pathlib.Path("mine.py").write_text("import dataclasses\\n@dataclasses.dataclass\\nclass Point:\\n    x: int = 1")
        import mine

        Old = type("Point", (), {"__module__": "mine", "__dataclass_fields__": mine.Point.__dataclass_fields__})
        assert at(lambda: mine.Point().x) == 1
        mine.Point.late = lambda self: 9
        for _ in range(4):
            assert at(lambda: Old and mine.Point().late()) == at(lambda: mine.Point().late()) == 9
        """)


def test_settings_beside_a_lock_computed_names_and_reloaded_sentinels_arrive(run):
    run("""
        import importlib, pathlib
        pathlib.Path("mine.py").write_text('''if True:
            import threading
            SETTINGS, K, UNSET = {"lock": threading.Lock(), "T": 1}, 1, object()
            def is_unset(x=UNSET): return x is UNSET
            ''')
        import mine

        assert at(mine.is_unset)
        importlib.reload(mine)
        mine.SETTINGS["T"] = mine.K = 5
        assert at(mine.is_unset) and at(lambda: mine.SETTINGS["T"]) == at(lambda name: getattr(mine, name), "K") == 5
        """)


def test_a_module_that_goes_along_is_as_in_the_program(run):
    run("""
        import cloudpickle, importlib, pathlib, sys
        sys.dont_write_bytecode = True
        pathlib.Path("mine.py").write_text("K = 1\\ndef f(): return K")
        import mine
        cloudpickle.register_pickle_by_value(mine)
        assert at(lambda: mine.f()) == 1
        pathlib.Path("mine.py").write_text("K = 20\\ndef f(): return K + 2")
        importlib.reload(mine)
        pathlib.Path("mine.py").unlink()
        assert at(lambda: mine.f()) == at(lambda module: module.f(), mine) == 22
        """)


def test_enumerations_registries_and_names_in_expressions_arrive(run):
    run("""
        import enum
        at(abs, 1)

        class Planet(enum.Enum):
            EARTH = HOME = (5.97, 6.37)
            def __init__(self, mass, radius): self.mass = mass
        UNITS = {}
        class Length:
            def __init_subclass__(cls, unit): cls.unit, UNITS[unit] = unit, cls
        class Distance(Length, unit="km"): pass

        assert at(lambda: (Planet["HOME"].mass, Planet.HOME)) == (5.97, Planet.EARTH)
        assert at(lambda: (Distance().unit, UNITS["km"] is Distance)) == ("km", True)
        for LIMIT in (1, 2):
            assert at(lambda: eval("LIMIT + 1")) == LIMIT + 1
        """)


def test_an_initializer_gets_the_objects_of_handles(run):
    run("""
        import os
        def begin(table, more): os.environ["GOT"] = repr((table, more))
        handle = executor.put([1])
        executor = muster.Executor(globals().get("queue"), initializer=begin, initargs=(handle, {"a": handle}))
        assert at(os.getenv, "GOT") == "([1], {'a': [1]})"
        """)


def test_each_process_has_its_own_random_numbers(run):
    run("""
        import os, time, numpy
        from random import random
        from numpy.random import rand

        numpy.random.seed(1)
        def draw(_):
            open(f"seen-{os.getpid()}", "w").close()
            while sum(name.startswith("seen-") for name in os.listdir()) < 2:
                time.sleep(0.01)
            return random(), rand(), numpy.random.normal()

        assert len({number for numbers in executor.map(draw, range(2), timeout=120) for number in numbers}) == 6
        assert at(lambda given: given.random(), numpy.random.default_rng(5)) == numpy.random.default_rng(5).random()
        """)


def test_classes_may_refer_to_each_other_and_be_defined_again(run):
    run("""
        import enum
        at(abs, 1)

        class Base:
            registry = {}
            def kinds(self): return sorted(Base.registry), DEFAULT.size
        class Sub(Base):
            def __init__(self, size): self.size = size
        Base.registry["sub"], DEFAULT = Sub, Sub(3)
        assert at(lambda: Sub(1).kinds()) == (["sub"], 3) and type(at(Sub, 2)) is Sub

        for number in (1, 2):
            class Colour(enum.Enum):
                RED = number
            assert at(lambda: Colour.RED.value) == number
        """)


def test_only_what_a_call_needs_can_fail_it_and_that_fails_every_time(run):
    run("""
        import threading
        at(abs, 1)

        lock = threading.Lock()
        def log(): return lock
        def log_likelihood(x): return x
        assert at(lambda function: function(2), log_likelihood) == 2

        class Unloadable:
            def __reduce__(self): return __import__, ("no_such_module",)
        broken = Unloadable()
        for _ in range(4):
            assert "the global lock" in str(executor.submit(log).exception(120))
            assert "no_such_module" in str(executor.submit(lambda: bool(broken)).exception(120))
            assert at(log_likelihood, 1) == 1
        """)


def test_a_long_chain_of_functions_is_sent(run):
    run("""
        at(abs, 1)
        for number in range(2_000):
            exec(f"def f{number}(go=False): return f{number + 1}() if go else {number}")
        assert at(f0, True) == 1
        """)


def test_an_object_that_was_put_is_loaded_once_and_its_arrays_are_read_only(run):
    run("""
        import gc, os, numpy

        class Table:
            def __init__(self): self.rows, self.columns = numpy.arange(100_000.0), numpy.ones((50, 50))[::2, ::2]
            def total(self): return self.rows.sum() * FACTOR
        FACTOR = 2
        table = Table()
        handle = executor.put(table)
        table.rows[:] = 0

        def look(table): return os.getpid(), id(table), table.total(), table.rows.flags.writeable or table.columns.flags.writeable
        seen = set(executor.map(look, [handle] * 20))
        assert len(seen) == len({pid for pid, *_ in seen}) and {rest[2:] for rest in seen} == {(9_999_900_000, False)}
        assert at(lambda nested: nested["a"][0].total(), {"a": [handle]}) == at(lambda: handle.total()) == 9_999_900_000
        assert at(lambda array: array.flags.writeable, numpy.ones(100_000))

        def mapped(_): return open("/proc/self/maps").read().count("(deleted)")
        counts = [at(mapped, executor.put(numpy.ones(10_000) * number)) for number in range(30)]
        assert max(counts) < counts[0] + 10, counts

        future = executor.submit(len, executor.put([1, 2]))
        gc.collect()
        assert future.result(120) == 2
        """)


def test_numbers_of_numpy_are_options(run):
    run("""
        import numpy
        two = numpy.int64(2)
        assert list(executor.map(abs, [-1, -2, -3], chunksize=two, buffersize=two)) == [1, 2, 3]
        assert muster.Executor(two, retries=two, time_limit=numpy.float32(60)).submit(abs, -1).result() == 1
        with muster.Federation.local(workers=two, cores=two) as other:
            assert other.wait_for(other.submit("echo $CORES", cores=two, memory=numpy.int64(1 << 30), priority=two)).stdout == "2\\n"
        """)


def test_joblib_runs_its_batches_as_calls(run):
    run("""
        import os, joblib, numpy

        def work(array, at): return os.getpid(), array[at], array.flags.writeable
        array = numpy.arange(200_000.0)
        with joblib.parallel_config(backend="muster"):
            results = joblib.Parallel()(joblib.delayed(work)(array, at) for at in range(50))
            assert [rest for _, *rest in results] == [[at, False] for at in range(50)] and os.getpid() not in {pid for pid, *_ in results}
            try:
                joblib.Parallel()(joblib.delayed(divmod)(1, by) for by in (1, 0, 1))
            except ZeroDivisionError:
                assert joblib.Parallel(n_jobs=2)([joblib.delayed(abs)(-1)]) == [1]
            else:
                raise AssertionError("the error is lost")
        """)


def test_joblib_shares_mapped_files_and_obeys_its_options_for_arrays(run):
    run("""
        import joblib, numpy

        def write(parts, at): parts[0][at] = at + 1
        mapped = numpy.memmap("table", float, "w+", offset=16, shape=(4, 3))
        with joblib.parallel_config(backend="muster"):
            joblib.Parallel()(joblib.delayed(write)([mapped[::-1, 1]], at) for at in range(4))
            assert mapped.tolist() == [[0, value, 0] for value in (4, 3, 2, 1)]
            is_writable = joblib.delayed(lambda array: array.flags.writeable)(numpy.ones(200_000))
            for options in ({}, {"max_nbytes": None}, {"mmap_mode": "c"}):
                assert joblib.Parallel(**options)([is_writable]) == [bool(options)]
        """)


def test_memory_that_forks_share_stays_shared():
    script = """
import multiprocessing, muster, numpy
shared = numpy.frombuffer(multiprocessing.RawArray("d", 4))
def fill(at): shared[at] = 1
with muster.Executor(2) as executor:
    for at in range(4):
        executor.submit(fill, at).result()
print(shared.sum())
"""
    assert subprocess.check_output([sys.executable, "-c", script], text=True, timeout=120) == "4.0\n"
