"""Four ordinary jobs leave the files that GNU parallel leaves, with and without file options, and at the first attempt."""

import contextlib
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import muster
import pytest
from conftest import python, require, running_site, shell, until

PYTHON = {
    "run.py": "import sys, model\nopen(f'results/{sys.argv[1]}.txt', 'w').write(str(model.solve(int(sys.argv[1]))))\n",
    "model/__init__.py": """import configparser
def solve(x):
    config = configparser.ConfigParser()
    config.read("config.ini")
    return x * config.getfloat("model", "gamma", fallback=0.1) * int(open("data/base").read())
""",
    "config.ini": "[model]\ngamma = 0.25\n",
    "data/base": "7",
}
R = {
    "fit.R": 'source("R/tools.R"); n <- commandArgs(TRUE); dir.create("out", FALSE); cat(scaled(n), file=file.path("out", n))\n',
    "R/tools.R": 'scaled <- function(n) as.numeric(n) * getOption("scale", 1)\n',
    ".Rprofile": "options(scale=25)\n",
}
FORTRAN = {
    "heat.f90": "open(1, file='deck'); read(1, *) x; write(7, *) 2 * x; end\n",
    **{f"cases/{name}/deck": f"25{name}\n" for name in "123"},
}
IMAGES = {f"photos/{name}.pgm": f"P2 2 1 99 25 {len(name)}\n" for name in ("a", "b c")}
#: The needed program, the files, their preparation, the command, its arguments, and an input with a 25 in it.
JOBS = {
    "python": ("python3", PYTHON, "mkdir results", "python3 run.py {}", ["1", "2", "3"], "config.ini"),
    "r": ("Rscript", R, "true", "Rscript fit.R {}", ["1", "2", "3"], ".Rprofile"),
    "fortran": ("gfortran", FORTRAN, "gfortran -o heat heat.f90", "cd {} && ../../heat", ["cases/1", "cases/2", "cases/3"], "cases/2/deck"),
    "images": ("convert", IMAGES, "true", "convert {} -negate {.}.bmp", list(IMAGES), "photos/a.pgm"),
}
WHOLE = "--input . --output ."
KEYWORDS = {"": {}, "--in-place": {"in_place": True}, WHOLE: {"input": ".", "output": "."}}


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def files_of(directory):
    paths = [path for path in Path(directory).rglob("*") if path.is_file()]
    paths = [path for path in paths if path.suffix != ".pyc" and not any(part.startswith(".muster") for part in path.parts)]
    return {str(path.relative_to(directory)): path.read_bytes() for path in paths}


class Job:
    def __init__(self, name):
        program, files, prepare, self.command, self.arguments, self.input = JOBS[name]
        require(program, "parallel")
        write(files)
        shell(prepare)
        shutil.copytree(".", "../reference")
        self.line = shlex.join([self.command, ":::", *self.arguments])

    def edit(self):
        for path in Path(self.input), Path("../reference", self.input):
            path.write_text(path.read_text().replace("25", "31"))

    def check(self):
        shell(f"parallel {self.line}", cwd="../reference")
        assert files_of(".") == files_of("../reference")


@pytest.mark.parametrize("front_end", ["command", "python"])
@pytest.mark.parametrize("project", [None, "lab"])
@pytest.mark.parametrize("recipe", KEYWORDS)
@pytest.mark.parametrize("name", JOBS)
def test_each_recipe_is_right_at_the_first_attempt(name, recipe, project, front_end):
    job = Job(name)
    line = f"muster run {recipe} {'--on lab' if project else ''} {job.line}"
    if front_end == "python":
        command = job.command.replace("{}", "{x}").replace("{.}", "{x.}")
        script = f"import muster; muster.map({command!r}, on={project!r}, x={job.arguments}, **{KEYWORDS[recipe]})"
        line = shlex.join([sys.executable, "-c", script])

    with running_site(os.getcwd() if recipe != "--in-place" else None) if project else contextlib.nullcontext():
        said = shell(line).stderr

    job.check()
    assert len([line for line in said.splitlines() if "running" not in line]) <= 3 and "arning" not in said, said


@pytest.mark.parametrize("name", JOBS)
def test_the_whole_directory_survives_a_rerun_and_an_edit(name):
    job = Job(name)
    resume = f"muster run {WHOLE} --resume-changed {job.line}"

    for _ in range(2):
        shell(f"muster run {WHOLE} {job.line}")
        assert re.fullmatch(r" 0 rows to run, \d kept\n.*all tasks are done.*\n", shell(resume).stderr)
    job.edit()
    shell(resume)

    job.check()
    assert "all tasks are done" in shell(resume).stderr


def test_excluded_paths_are_neither_sent_nor_written():
    write({".git/HEAD": "mine", ".env": "secret", "a/x.tmp": "mine"})
    options = f"{WHOLE} --exclude-input .git --exclude-input .env --exclude-input '*.tmp'"
    write({"go": "find . -type f; mkdir .git; echo task | tee .git/HEAD .env a/x.tmp > .new"})

    done = shell(f"muster run {options} sh go")

    assert done.stdout == "./go\n"
    assert [Path(name).read_text() for name in (".git/HEAD", ".env", "a/x.tmp", ".new")] == ["mine", "secret", "mine", "task\n"]
    shell(f"muster run {WHOLE} 'echo task > .git/HEAD'")
    assert Path(".git/HEAD").read_text() == "mine"


def test_by_products_of_one_name_are_all_kept_and_fail_the_command():
    shell(f"muster run -q {WHOLE} 'echo {{}} > Rplots.pdf' ::: 1 2", 1)

    assert sorted(path.read_text() for path in Path().glob("Rplots.pdf*")) == ["1\n", "2\n"]


def test_libraries_send_the_present_variables(monkeypatch):
    monkeypatch.setenv("DT", "1")
    with running_site(), muster.connect("lab") as queue:
        for value in "2", "3":
            monkeypatch.setenv("DT", value)
            assert queue.wait_for(queue.submit("echo $DT")).stdout == f"{value}\n"
            assert [result.stdout for result in muster.map("echo $DT {x}", x=["a"], on="lab")] == [f"{value} a\n"]


def test_the_files_of_calls_arrive_from_sandboxes_and_in_place():
    with running_site(), muster.connect("lab") as queue:
        for name, in_place in ("returned", False), ("written", True):
            with queue.executor(in_place=in_place) as executor:
                executor.submit(Path(name).write_text, "x").result()

    assert sorted(os.listdir()) == ["returned", "written"]


def test_calls_in_place_fail_if_no_worker_sees_the_directory():
    with running_site(os.getcwd()), muster.connect("lab") as queue, queue.executor(in_place=True) as executor:
        assert "sees the directory" in str(executor.submit(abs, 1).exception())


def test_a_library_says_why_its_task_cannot_start():
    with running_site(), python("import muster; q = muster.connect('lab'); q.submit('true', cores=8); q.wait(100)") as program:
        said = next((line for line in program.stderr if "large enough" in line), "")
        program.kill()

    assert said.startswith("muster: task 1 waits")


def test_results_of_map_keep_their_files_and_an_idle_keyword_is_named():
    first = muster.map("echo {t} > out", t=[1, 2], output="out")
    with pytest.warns(UserWarning, match="progress= has no effect"):
        muster.map("echo {t} > out", t=[30, 40], output="out", progress=True)

    assert (first[0].outputs["out"].read_text(), Path("muster-run/1/out").read_text()) == ("1\n", "30\n")


def test_an_interrupt_prints_the_command_that_resumes():
    line = "echo {} >> log; test {} = 1 -o -e go || { touch go; sleep 100; }"
    words = [os.environ.get("MUSTER_BIN", "muster"), "run", "--in-place", "-j1", line, ":::", "1", "2"]
    with subprocess.Popen(words, stderr=subprocess.PIPE, text=True, preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL)) as run:
        until("the second task runs", Path("go").exists)
        run.send_signal(signal.SIGINT)
        said = run.stderr.read()

    shell(re.search("to continue: (.*)", said)[1])

    assert Path("log").read_text().split() == ["1", "2", "2"]


@pytest.mark.parametrize("output", ["out", ".", "o*"])
def test_a_result_keeps_its_file_when_a_later_map_takes_the_path(output):
    first, second = (muster.map("echo {t} > out", t=[t], output=output)[0] for t in (1, 2))

    assert [path.read_text() for path in (first.outputs["out"], second.outputs["out"], Path("out"))] == ["1\n", "2\n", "2\n"]


def test_an_edited_file_that_an_earlier_run_has_generated_is_an_input():
    line = f"{WHOLE} '[ -f cfg ] || echo 1 > cfg; cat cfg > o{{}}' ::: 1 2"

    shell(f"muster run {line}; muster run {line}; echo 7 > cfg; muster run --resume-changed {line}")

    assert Path("o1").read_text() == Path("o2").read_text() == "7\n"


def test_a_retry_of_the_whole_directory_gets_a_file_that_was_added():
    write({"go": "cp config out"})
    with running_site():
        shell(f"muster submit --wait {WHOLE} sh go", 1)

        shell("echo 7 > config; muster retry here; muster wait here")

    assert Path("out").read_text() == "7\n"
