"""U2: two studies share a project, and each step uses any front end, or changes a file.

The model predicts which tasks each command starts, its exit status and its warnings. After a last
`--resume-changed`, the files equal those of a clean run, except for results that were edited by hand.
"""

import os
import random
import re
import signal
import subprocess
from pathlib import Path

import pytest
from conftest import python, shell, until

MUSTER = os.environ.get("MUSTER_BIN", "muster")
FRONT_ENDS = ["run", "run --on lab", "submit --wait", "submit"]
RESUMES = ["--resume", "--resume-failed", "--resume-changed", "--resume-changed"]
PROGRAM = """#!/bin/sh
if [ -d $1 ]; then input=$1/deck output=$1/result; else input=$1 output=$2; fi
echo partial > $output
echo ${{1%.in}} >> {control}/ledger
while [ -e {control}/hold-${{1%.in}} ]; do sleep 0.05; done
! grep -q bad $input && echo {version} $(cat ref $input) > $output
"""
LIBRARY_USER = """
import muster, os
queue = muster.connect("lab")
queue.submit("cat ref > summary", input="ref", output="summary")
queue.flush()
os._exit(0)
"""


@pytest.fixture
def project(home):
    port = home / "port"
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    daemons = [subprocess.Popen([MUSTER, "master", "--project=lab", "--listen=127.0.0.1:0", "--port-file", port], **quiet)]
    try:
        until("the master listens", lambda: port.exists() and port.read_text())
        daemons.append(subprocess.Popen([MUSTER, "worker", f"127.0.0.1:{port.read_text().strip()}", "--cores=4"], **quiet))
        yield
    finally:
        for daemon in daemons:
            daemon.kill()
            daemon.wait()


class Study:
    """A directory, and what the model knows of it."""

    def __init__(self, name, rng, control):
        self.path, self.rng, self.control = Path(name).absolute(), rng, control
        self.has_cases = rng.random() < 0.5
        outputs = ["{}", "'*/*'", "{}/result"] if self.has_cases else ["{.}.out"]
        self.in_place = rng.random() < 0.5
        outputs = [output for output in outputs if not (self.in_place and "*" in output)]
        self.options = "--input ref" + " --in-place" * self.in_place
        if not self.in_place or rng.random() < 0.5:
            self.options += f" --output {rng.choice(outputs)}"
        self.names = ["a", "b", "c"]
        # What the last task of each name has written; None if it has failed.
        self.ended = {}
        # The tasks that an interrupted command was going to repeat.
        self.unrepeated = set()
        # The failed tasks of the last command, if that was at the project.
        self.retriable = []
        self.path.mkdir()
        (self.path / "summary").write_text("by hand")
        self.edit_program()
        self.relink()
        for case in self.names:
            self.edit_input(case)

    def file(self, name, in_case, suffix):
        return self.path / (f"{name}/{in_case}" if self.has_cases else name + suffix)

    def written(self, name):
        path = self.file(name, "result", ".out")
        return path.read_text().strip() if path.exists() else None

    def clean_result(self, name):
        deck = self.file(name, "deck", ".in").read_text()
        return None if deck == "bad" else f"{self.version} {(self.path / 'ref').read_text()}{deck}"

    def edit_program(self):
        self.version = self.rng.random()
        (self.path / "sim").write_text(PROGRAM.format(control=self.control, version=self.version))
        (self.path / "sim").chmod(0o755)

    def edit_input(self, name=None):
        path = self.file(name or self.rng.choice(self.names), "deck", ".in")
        path.parent.mkdir(exist_ok=True)
        path.write_text("bad" if self.rng.random() < 0.2 else str(self.rng.random()))

    def relink(self):
        target = self.control / str(self.rng.random())
        target.write_text(target.name)
        os.utime(target, (1e9, 1e9))
        (self.path / "ref").unlink(missing_ok=True)
        (self.path / "ref").symlink_to(target)

    def delete_output(self):
        self.file(self.rng.choice(self.names), "result", ".out").unlink(missing_ok=True)

    def edit_output(self):
        name = self.rng.choice(self.names)
        if self.ended.get(name):
            self.file(name, "result", ".out").write_text("edited")

    def chmod(self):
        subprocess.run(["chmod", "-R", self.rng.choice(["g+w", "g-w"]), self.path], check=True)

    def start(self, line):
        print(f"{self.path.name}$ muster {line}")
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        return subprocess.Popen(f"exec {MUSTER} {line}", shell=True, cwd=self.path, text=True, **pipes)

    def muster(self, line):
        has_partial_result = any(path.read_text() == "partial\n" for path in self.path.glob("*/result*"))
        command = self.start(line)
        _, said = command.communicate(timeout=300)
        print(said, end="")
        if self.has_cases and not self.in_place and has_partial_result:
            # The next task is sent that file with its case directory, and Muster says so.
            said = re.sub(r" warning: failed or unfinished tasks should have written .*\n", "", said)
        return command.returncode, said

    def line(self, front_end, resume, jobs=4):
        arguments = " ::: a b c" if self.has_cases else " {.}.out ::: a.in b.in c.in"
        return f"{front_end} -j {jobs} {resume} {self.options} ./sim {{}}{arguments}"

    def started(self):
        return sorted((self.control / "ledger").read_text().split())

    def predict(self, resume):
        """Returns the tasks that run, and whether there is something to warn of."""
        (self.control / "ledger").write_text("")
        running, warns = [], False
        for name in self.names:
            result, is_edited = self.ended.get(name), self.written(name) == "edited"
            if not resume or name not in self.ended or result is None:
                running += [name] * (resume != "--resume" or name not in self.ended)
                continue
            is_outdated = result != self.clean_result(name) or self.written(name) is None
            is_wanted = resume == "--resume-changed" or name in self.unrepeated
            running += [name] * (is_outdated and is_wanted)
            warns |= is_edited or (is_outdated and not is_wanted)
        return running, warns

    def note_ends(self, running, at_project):
        assert self.started() == running
        self.unrepeated -= set(running)
        self.ended.update({name: self.clean_result(name) for name in running})
        self.retriable = [name for name in running if self.ended[name] is None and at_project]
        for name in running:
            assert self.written(name) == (self.ended[name] or "partial")

    def run(self, resume=None):
        resume = self.rng.choice(["", *RESUMES]) if resume is None else resume
        front_end, (running, warns) = self.rng.choice(FRONT_ENDS), self.predict(resume)
        status, said = self.muster(self.line(front_end, resume))
        if front_end == "submit":
            status |= self.muster("wait here")[0]
        self.note_ends(running, front_end != "run")
        assert status == (None in self.ended.values())
        assert ("warning" in said) == warns

    def retry(self):
        """Corrects the inputs of failed tasks, and repeats these by their numbers."""
        if not self.retriable:
            return self.run()
        for name in self.retriable:
            self.edit_input(name)
        self.predict("")
        listed = self.start("status --tasks here --csv").communicate()[0].splitlines()
        tasks = [row.split(",")[0] for row in listed if any(f"./sim {name}" in row for name in self.retriable)]
        assert self.muster(f"retry {','.join(tasks)}")[0] == 0
        self.muster("wait here")
        self.note_ends(self.retriable, True)

    def interrupt(self):
        """Repeats all tasks by mistake, and stops the command during the first one."""
        front_end, stop = self.rng.choice([("run", signal.SIGTERM), ("run", signal.SIGKILL), ("run --on lab", signal.SIGTERM)])
        before, _ = self.written("a"), self.predict("")
        (self.control / "hold-a").touch()
        command = self.start(self.line(front_end, "", jobs=1))
        until("the first task runs", self.started)
        command.send_signal(stop)
        print(stop, command.communicate(timeout=300)[1])
        until("the task has exited", lambda: not runs_below(self.control.parent))
        (self.control / "hold-a").unlink()
        assert self.started() == ["a"]
        self.unrepeated = set(self.names)
        if self.ended.pop("a", None) == before and before and not self.in_place:
            assert self.written("a") == before
        self.retriable = []

    def adopt(self):
        """Leaves tasks at the project, and resumes them while they run."""
        running, _ = self.predict("")
        for name in running:
            (self.control / f"hold-{name}").touch()
        first = self.start(self.line(self.rng.choice(FRONT_ENDS[1:]), ""))
        until("all tasks run", lambda: self.started() == running)
        first.kill()
        first.communicate()
        if self.rng.random() < 0.5:
            forget_task_numbers()
        status, said = self.muster(self.line("submit", self.rng.choice(RESUMES)))
        assert status == 0 and all("Not sent: " in line for line in said.splitlines())
        assert "still has" in self.muster(self.line("run", "--resume"))[1]
        for name in running:
            (self.control / f"hold-{name}").unlink()
        self.muster(self.rng.choice(["wait here", self.line("run --on lab", "--resume")]))
        self.note_ends(running, True)

    def receive_from_library(self, other):
        """Lets a program of the other study leave a result, which a wait in this study takes."""
        program = python(LIBRARY_USER, cwd=other.path)
        assert program.communicate(timeout=300) == ("", "")
        assert str(other.path) in self.muster("wait all")[1]
        (copy,) = self.path.glob("summary.t*")
        assert copy.read_text() == (other.path / "ref").read_text()
        copy.unlink()


def forget_task_numbers():
    """Leaves the index as if the last command had been killed before the master's reply arrived."""
    (index,) = Path.home().glob(".local/state/muster/records/masters/*")
    text = index.read_text()
    index.write_text(text[: text.index("\n", text.rindex('"begun"')) + 1])


def runs_below(directory):
    """Returns whether the program of a task is running for this test."""
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if b"./sim\0" in (process / "cmdline").read_bytes() and bytes(directory) in (process / "environ").read_bytes():
                return True
        except OSError:
            continue
    return False


def test_u2_every_front_end_repeats_exactly_the_tasks_that_it_should(sequence, project, tmp_path):
    rng, control = random.Random(sequence), tmp_path / "control"
    control.mkdir()
    studies = [Study(name, rng, control) for name in "AB"]
    edits = [Study.edit_program, Study.edit_input, Study.edit_input, Study.relink, Study.delete_output, Study.edit_output, Study.chmod]
    for _ in range(24):
        study, other = rng.sample(studies, 2)
        step = rng.choice([*edits, *[Study.run] * 5, Study.retry, Study.retry, Study.interrupt, Study.adopt, Study.receive_from_library])
        print(f"{study.path.name}: {step.__name__}")
        step(*[study, other][: 1 + (step is Study.receive_from_library)])
    for study in studies:
        study.run("--resume-changed")
        assert (study.path / "summary").read_text() == "by hand"
        for name in filter(study.clean_result, study.names):
            assert study.written(name) in (study.clean_result(name), "edited")


def test_u3_different_tasks_of_two_directories_may_have_one_key(project, tmp_path):
    script = f"""
import muster
with muster.connect("lab") as queue:
    queue.submit("touch {tmp_path}/$(cat data); until [ -e {tmp_path}/go ]; do sleep 0.05; done; cp data out", input="data", output="out", key="k")
    assert queue.wait().ok
"""
    programs = []
    for name in "AB":
        Path(name).mkdir()
        Path(name, "data").write_text(name)
        programs.append(python(script, cwd=name))
        until("its task runs", (tmp_path / name).exists)
    (tmp_path / "go").touch()
    assert [program.communicate(timeout=300)[1] for program in programs] == ["", ""]
    assert [Path(name, "out").read_text() for name in "AB"] == ["A", "B"]


def test_an_output_in_place_that_was_deleted_before_the_wait_is_computed_again(project):
    line = "--in-place --output out 'echo 1 > out'"
    shell(f"muster submit {line}; muster logs --follow 1; rm out; muster wait here")

    assert shell(f"muster run --on lab --resume-changed {line}; cat out").stdout == "1\n"


def test_an_edit_of_a_file_that_appeared_during_the_task_reruns_it():
    line = "muster run --resume-changed --in-place --output c/r 'cd {}; test -e late || echo 1 > late; cp late r' ::: c"

    assert shell(f"mkdir c; {line}; echo 2 > c/late; {line}; cat c/r").stdout == "2\n"


def test_an_edited_output_is_saved_before_its_task_runs_again(home):
    line = "muster run --resume-changed --output out cp in out"

    shell(f"echo 1 > in; {line}; echo mine > out; echo 2 > in; {line}")

    assert [path.read_text() for path in (*home.rglob("*-edited/out"), Path("out"))] == ["mine\n", "2\n"]


def test_a_resume_adopts_tasks_whose_numbers_a_killed_submit_has_not_recorded(project):
    line = "--in-place 'echo {} >> ledger' ::: a b"
    shell(f"muster submit {line}")
    forget_task_numbers()

    shell(f"muster run --on lab --resume {line}")

    assert sorted(Path("ledger").read_text().split()) == ["a", "b"]


@pytest.mark.parametrize("front_end", FRONT_ENDS[:3])
@pytest.mark.parametrize("mishap", ["rm result-a", "muster run --in-place 'sleep 0.1; sh sim a'"])
def test_a_resume_names_an_undeclared_result_that_is_lost(project, front_end, mishap):
    Path("sim").write_text("echo $$ > result-$1")
    line = f"muster {front_end} --resume-changed --in-place sh sim ::: a b"
    assert "all tasks are done" in shell(f"{line}; {line}").stderr

    said = shell(f"{mishap}; {line}").stderr

    assert "result-a: written while the tasks ran" in said and "all tasks are done" not in said


CASES = "--resume-changed --in-place 'cd {} && ../solve > out' ::: c?"


@pytest.fixture
def cases(project):
    shell("mkdir c1 c2; echo 1 > c1/in; echo 2 > c2/in; echo 'cat in' > helper; echo '. ../helper' > solve; chmod +x solve")


@pytest.mark.parametrize(
    "mishap, results",
    [
        ("muster wait here; echo 'echo 3' > solve", "3 3"),
        ("muster wait here; : > c1/out", "1 2"),
        ("muster wait here; cp -r c1 c3; echo 3 > c3/in", "1 2 3"),
        # The clocks of workers and files may differ a little, so the deletion comes clearly later.
        ("muster logs --follow 1; sleep 0.1; rm c1/out; muster wait here", "1 2"),
    ],
)
def test_one_resume_repairs_cases_that_enter_their_directories(cases, mishap, results):
    shell(f"muster submit {CASES}; {mishap}; muster run {CASES}")

    assert shell("cat c?/out").stdout.split() == results.split()
    assert shell(f"muster run {CASES}").stderr == " all tasks are done\n"


def test_a_resume_names_a_file_that_was_edited_before_a_retry(cases):
    shell(f"rm c2/in; muster submit --wait {CASES}", 1)

    shell("sleep 0.1; echo 'echo 3' > helper; muster retry; muster wait here")

    assert "helper: changed since" in shell(f"muster run {CASES}").stderr


def test_an_input_that_was_corrected_for_a_retry_gives_no_warning(cases):
    shell(f"rm c2/in; muster submit --wait {CASES}", 1)

    shell("sleep 0.1; echo 2 > c2/in; muster retry; muster wait here")

    assert shell(f"muster run {CASES}").stderr == " all tasks are done\n"


def test_retry_leaves_out_a_task_that_a_resume_is_repeating(cases):
    shell(f"rm c2/in; muster submit --wait {CASES}", 1)
    shell(f"echo 'echo x >> ../ledger' > helper; muster submit {CASES}")

    shell("muster retry; muster wait all")

    assert Path("ledger").read_text() == "x\n"


def test_a_resume_completes_an_interrupted_rerun_with_the_edited_input(project, tmp_path):
    (tmp_path / "control").mkdir()
    study = Study("A", random.Random(1), tmp_path / "control")
    study.run("")
    study.edit_program()
    study.interrupt()

    study.run("--resume")

    assert len(study.started()) > 1
    assert all(study.written(name) == (study.clean_result(name) or "partial") for name in study.names)


def test_a_library_reports_a_failure_under_the_number_that_explain_accepts(project):
    shell("muster submit --wait true ::: 1 2")
    script = python("import muster\nwith muster.connect('lab') as queue: queue.submit('exit 7'); queue.wait()")

    (task,) = re.findall(r"^ (t\d+) ended", script.communicate(timeout=300)[1], re.MULTILINE)

    assert "exit 7" in shell(f"muster explain {task}").stdout
