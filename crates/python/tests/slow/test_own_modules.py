"""Workers elsewhere get the program's own modules."""

import os
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

#: Defines `at(function, *args)`, the result of a call. The worker starts when the first call is submitted, and the program's directory is
#: out of its sight while a call runs, unless the file system is shared.
START = """
import atexit, importlib.util, os, pathlib, subprocess, sys, muster
sys.dont_write_bytecode = True
queue = muster.Queue(port=0)
executor = queue.executor()
top = pathlib.Path(os.environ["TOP"])

def at(*call):
    future = executor.submit(*call)
    if not IS_SHARED:
        (top / "project").rename(top / "away")
    words = os.environ["MUSTER_BIN"], "worker", f"127.0.0.1:{queue.port}", "--cores", "1", "--state-dir", top / "worker"
    with subprocess.Popen(words, cwd=top, stderr=subprocess.DEVNULL) as worker:
        try:
            return future.result(120)
        finally:
            worker.terminate()
            if not IS_SHARED:
                (top / "away").rename(top / "project")
"""


@pytest.fixture(params=["shared", "apart"])
def is_shared(request):
    return request.param == "shared"


def test_modules_are_sent_however_they_are_imported(is_shared):
    files = {
        "top.py": "import second\nclass Point: pass\ndef value(): return second.value()",
        "second.py": "def value():\n    from third import VALUE\n    return VALUE",
        "third.py": "VALUE = 1",
        "late.py": "try:\n    from optional import VALUE\nexcept ImportError:\n    VALUE = None",
        "optional.py": "# coding: latin-1\nVALUE = 2",
        "package/__init__.py": "",
        "package/inner/__init__.py": "from ..leaf import VALUE",
        "package/leaf.py": "VALUE = 3",
        "package/broken.py": "import (",
        "spread/deep/one.py": "VALUE = 4",
        "lib/spread/two.py": "VALUE = 5",
        "unrelated.py": "",
    }
    run(
        files,
        is_shared,
        """
        sys.path.append("lib")
        import top as module

        def work(point):
            import late, package.inner
            from spread.deep import one
            from spread import two
            values = module.value(), late.VALUE, package.inner.VALUE, one.VALUE, two.VALUE
            return values, point, importlib.util.find_spec("unrelated")

        values, point, unrelated = at(work, module.Point())
        assert (values, type(point), unrelated) == ((1, 2, 3, 4, 5), module.Point, None)
        assert "late" not in sys.modules
        """,
    )


def test_modules_with_computed_names_are_sent_and_listed(is_shared):
    files = {"model_a.py": "VALUE = 1", "plugins/__init__.py": "", "plugins/b.py": "VALUE = 2", "plugins/c.py": "VALUE = 3"}
    run(
        files,
        is_shared,
        """
        import pkgutil, plugins

        def work(letter):
            names = [f"model_{letter}", *(found.name for found in pkgutil.iter_modules(plugins.__path__, "plugins."))]
            return [importlib.import_module(name).VALUE for name in names]

        assert at(work, "a") == [1, 2, 3]
        """,
    )


def test_modules_read_their_data_files(is_shared):
    files = {
        "settings.py": "import pathlib\nHERE = pathlib.Path(__file__).parent\ndef read(): return (HERE / 'settings.txt').read_text()",
        "settings.txt": "beside",
        "package/__init__.py": "from importlib.resources import files\ndef read(): return (files(__name__) / 'data/a').read_text()",
        "package/data/a": "within",
    }
    run(
        files,
        is_shared,
        """
        import package, settings
        def read(): return settings.read(), package.read()
        later = executor.submit(read)
        assert at(read) == later.result(120) == ("beside", "within")
        assert (at(lambda: package.__file__) == package.__file__) == IS_SHARED
        """,
    )


def test_an_edit_is_seen_by_the_next_executor_and_after_a_reload(is_shared):
    run(
        {"edited.py": "def value(): return 1"},
        is_shared,
        """
        def work():
            import edited
            return edited.value()

        def edit(value):
            before = os.stat("edited.py")
            pathlib.Path("edited.py").write_text(f"def value(): return {value}")
            os.utime("edited.py", ns=(before.st_atime_ns, before.st_mtime_ns))

        assert at(work) == 1
        edit(2)
        assert at(work) == 1
        executor = queue.executor()
        import edited
        assert at(work) == 2
        edit(3)
        importlib.reload(edited)
        assert at(work) == 3
        """,
    )


def test_a_running_process_gets_new_and_reloaded_modules():
    run(
        {"first.py": "def value(): return 1"},
        True,
        """
        import first
        def work():
            import second
            return second.VALUE

        words = os.environ["MUSTER_BIN"], "worker", f"127.0.0.1:{queue.port}", "--cores", "1", "--state-dir", top / "worker"
        worker = subprocess.Popen(words, cwd=top, stderr=subprocess.DEVNULL)
        atexit.register(worker.terminate)
        assert executor.submit(first.value).result(120) == 1
        assert isinstance(executor.submit(work).exception(120), ModuleNotFoundError)
        pathlib.Path("second.py").write_text("VALUE = 5")
        importlib.invalidate_caches()
        assert executor.submit(work).result(120) == 5
        pathlib.Path("first.py").write_text("def value(): return 22")
        importlib.reload(first)
        assert executor.submit(first.value).result(120) == 22
        """,
    )


def test_an_interactive_program_sends_the_modules_of_its_directory():
    script = """
        os.chdir("notes")
        import helpers
        assert at(helpers.value) == 1
        """
    run({"notes/helpers.py": "def value(): return 1"}, False, script, start=["-c", "exec(open('main.py').read())"])


def test_a_main_module_in_a_package_imports_its_neighbours():
    script = """
        def work():
            from . import other
            return other.VALUE
        assert at(work) == 1
        """
    run({"tool/__init__.py": "", "tool/other.py": "VALUE = 1"}, False, script, main="tool/main.py", start=["-m", "tool.main"])


def test_a_module_that_is_not_sent_is_used_in_place_or_named_with_the_cause(is_shared):
    files = {"large.py": "#" * 50_000_001, "small.py": "", "fast/__init__.py": "", "fast/kernel.so": ""}
    run(
        files,
        is_shared,
        """
        def large(): import large
        def fast(): import fast
        def small(): import small

        for function, cause in (large, "the limit is 50 MB"), (fast, "compiled code"):
            try:
                at(function)
                assert IS_SHARED
            except ModuleNotFoundError as error:
                assert not IS_SHARED and error.name == function.__name__ and cause in str(error) and "software=" in str(error), error
        at(small)
        """,
    )


def test_a_missing_package_is_named_with_the_interpreter_and_the_remedy():
    run(
        {"site-packages/installed.py": "def value(): pass"},
        True,
        """
        sys.path.append("site-packages")
        import installed
        try:
            at(installed.value)
            sys.exit("it was sent")
        except ModuleNotFoundError as error:
            assert str(error).startswith(f"No module named 'installed' in the worker's {sys.executable}. "), error
            assert "python=" in str(error), error
        """,
    )


def run(files, is_shared, script, main="main.py", start=("main.py",)):
    """Runs a script in a directory with these files."""
    for name, text in {**files, main: f"IS_SHARED = {is_shared}\n{START}{textwrap.dedent(script)}"}.items():
        Path("project", name).parent.mkdir(parents=True, exist_ok=True)
        Path("project", name).write_text(text)
    variables = {**os.environ, "TOP": os.getcwd()}
    ended = subprocess.run([sys.executable, *start], cwd="project", env=variables, capture_output=True, text=True, timeout=120)
    assert ended.returncode == 0, ended.stderr
