"""Programs in C, Perl, Lua and R, against a package that is installed outside the checkout."""

import gzip
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent
BUILT = Path(os.environ["MUSTER_BIN"]).parent
EXAMPLES = "$PREFIX/share/doc/muster/examples"
#: The line of Work Queue's manual.
AS_WORK_QUEUE = "-I$PREFIX/include/cctools -L$PREFIX/lib -lwork_queue -ldttools -lm -lz"
SHARED = "-I$PREFIX/include/cctools $(pkg-config --cflags --libs muster) -ldttools"
STRICT = "-Wall -Werror -g -fsanitize=address"


@pytest.fixture(scope="session")
def prefix(tmp_path_factory):
    sys.path.insert(0, str(HERE.parents[1] / "python" / "build"))
    import libraries

    need("pkg-config")
    staged = tmp_path_factory.mktemp("staged")
    libraries.lay_out(BUILT, staged, "0.0.1", ["cc"])
    (staged / "bin").mkdir()
    (staged / "bin" / "muster").symlink_to(BUILT / "muster")
    moved = staged.rename(staged.with_name("prefix"))
    yield moved
    shutil.rmtree(moved)


@pytest.fixture(autouse=True)
def user(prefix, tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith(("MUSTER_", "XDG_", "WORK_QUEUE_", "TCP_", "LD_LIBRARY"))]:
        monkeypatch.delenv(name)
    # The library finds the program beside itself.
    monkeypatch.setenv("PATH", ":".join(place for place in os.get_exec_path() if not Path(place, "muster").exists()))
    for name, value in {"HOME": tmp_path, "PREFIX": prefix, "TESTS": HERE, "PKG_CONFIG_PATH": prefix / "lib" / "pkgconfig"}.items():
        monkeypatch.setenv(name, str(value))
    monkeypatch.chdir(tmp_path)
    Path("text").write_text("some text\n")


@pytest.fixture(scope="session", params=["perl", "lua"])
def language(request, prefix):
    """Installs a package. Returns the beginning of a line that runs a script, and the extension of scripts."""
    program, extension = {"perl": ("perl", "pl"), "lua": ("lua5.4", "lua")}[request.param]
    need(program)
    return f"{sh(f'{prefix}/share/muster/install-language {request.param}').stdout}exec {program}", extension


@pytest.mark.parametrize("options", [STRICT, ""])
def test_the_native_interface_prints_nothing_and_leaks_nothing(options):
    ended = sh(f"cc {options} $TESTS/native.c {SHARED} -pthread && ./a.out")
    assert ended.stdout + ended.stderr == ""


def test_a_program_of_work_queue_is_built_as_its_manual_says(prefix):
    sh(f"cc {STRICT} $TESTS/work_queue.c {AS_WORK_QUEUE}; echo secret > password")
    with subprocess.Popen("./a.out", stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as program:
        port = program.stdout.readline().strip()
        with subprocess.Popen([prefix / "bin" / "muster", "work_queue_worker", "-P", "password", "127.0.0.1", port]) as worker:
            try:
                errors = program.communicate(timeout=120)[1]
            finally:
                program.kill()
                worker.terminate()
    assert program.returncode == 0, errors
    named = [line.split(":")[0] for line in errors.splitlines()]
    assert named == ["work_queue_specify_debug_path", "work_queue_create", "work_queue_task_specify_coprocess"]
    assert gzip.decompress(Path("text.gz").read_bytes()) == b"some text\n"
    assert "TASK 3 DONE INPUT_MISS -1" in Path("transactions").read_text()


@pytest.mark.parametrize("libraries", [SHARED, AS_WORK_QUEUE], ids=["shared", "static"])
@pytest.mark.parametrize("count", ["list_size(cancelled)", "cancelled ? -1 : 2"], ids=["with_lists", "without_lists"])
def test_all_tasks_are_cancelled_however_a_program_is_linked(libraries, count):
    Path("cancel.c").write_text(f"""#include "work_queue.h"
        int main(void) {{
            struct work_queue *queue = work_queue_create(0);
            for (int round = 0; round < 2; round++) work_queue_submit(queue, work_queue_task_create("true"));
            struct list *cancelled = work_queue_cancel_all_tasks(queue);
            printf("%d %d", {count}, work_queue_empty(queue));
            work_queue_delete(queue);
        }}""")
    assert sh(f"cc cancel.c {libraries} && ./a.out").stdout == "2 1"


def test_the_shared_library_has_each_call_of_its_headers(prefix):
    headers = "".join((prefix / "include" / name).read_text() for name in ["muster.h", "cctools/work_queue.h"])
    declared = set(re.findall(r"^\w.*?\b((?:muster|work_queue)_\w+)\(", headers, re.MULTILINE))
    assert len(declared) > 130
    assert declared <= set(sh("nm -D --defined-only -j $PREFIX/lib/libmuster.so").stdout.split())


@pytest.mark.parametrize("seed", [1, 2])
def test_no_order_of_calls_crashes(seed):
    ended = sh(f"cc {STRICT} $TESTS/random_calls.c {SHARED} && ./a.out {seed}")
    assert "defect" not in ended.stderr
    assert all(int(results) > 0 for results in ended.stdout.split())


@pytest.mark.parametrize(
    "line",
    [
        f"cc {EXAMPLES}/gzip.c $(pkg-config --cflags --libs muster) && ./a.out",
        f"Rscript {EXAMPLES}/gzip.R $PREFIX/lib/libmuster.so",
        f"julia {EXAMPLES}/gzip.jl $PREFIX/lib/libmuster.so",
    ],
    ids=["c", "r", "julia"],
)
def test_the_example_compresses(line):
    need(line.split()[0])
    sh(f"{line} text")
    assert gzip.decompress(Path("text.gz").read_bytes()) == b"some text\n"


def test_the_tests_of_a_package_pass(language):
    run, extension = language
    for script in {"pl": ["perl/Muster/t/queue.t", "perl/Work_Queue/t/queue.t"], "lua": ["lua/test.lua"]}[extension]:
        sh(f"PATH=$PREFIX/bin:$PATH; {run} $PREFIX/share/muster/{script}")
    assert list(Path(".local/state/muster/queues").iterdir()) == []


def test_fifty_pictures_are_converted_and_a_damaged_one_is_reported(language):
    need("convert")
    for number in range(50):
        Path(f"it's {number}.ppm").write_text(f"P3 1 1 255 {number} 0 0\n")
    Path("damaged.ppm").write_text("no picture")
    ended = sh(f"{language[0]} {EXAMPLES}/convert.{language[1]} png *.ppm", code=1)
    assert ended.stdout == "50 converted, 1 failed\n" and ended.stderr.startswith("damaged.ppm failed (exit 1): convert")
    assert [picture.read_bytes()[1:4] for picture in Path().glob("*.png")] == [b"PNG"] * 50


def test_ctrl_c_ends_a_wait(language):
    scripts = {
        "pl": 'use Muster; $| = 1; $SIG{INT} = sub { exit 1 }; $q = Muster->new; $q->submit("sleep 1000"); print "\\n"; $q->wait',
        "lua": 'q = require("muster").new(); q:submit("sleep 1000"); print(); q:wait()',
    }
    with subprocess.Popen(f"{language[0]} -e '{scripts[language[1]]}'", shell=True, stdout=subprocess.PIPE) as program:
        assert program.stdout.readline() == b"\n"
        program.send_signal(signal.SIGINT)
        try:
            assert program.wait(30) == 1
        finally:
            program.kill()


def need(program):
    if not shutil.which(program):
        pytest.skip(f"{program} is not installed")


def sh(line, code=0):
    ended = subprocess.run(["sh", "-ec", line], capture_output=True, text=True, errors="replace", timeout=240)
    assert ended.returncode == code, ended.stdout[-3000:] + ended.stderr[-6000:]
    return ended
