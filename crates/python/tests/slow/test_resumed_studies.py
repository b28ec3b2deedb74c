"""U2: resumes after particular mishaps."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from conftest import python, shell, until

MUSTER = os.environ.get("MUSTER_BIN", "muster")
NOTHING_TO_DO = r" 0 rows to run, \d kept\n all tasks are done\n"
FRONT_ENDS = ["run", "run --on lab", "submit --wait"]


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


def forget_task_numbers():
    """Leaves the index as if the last command had been killed before the master's reply arrived."""
    (index,) = Path.home().glob(".local/state/muster/records/masters/*")
    text = index.read_text()
    index.write_text(text[: text.index("\n", text.rindex('"begun"')) + 1])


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


@pytest.mark.parametrize("front_end", FRONT_ENDS)
@pytest.mark.parametrize("mishap", ["rm result-a", "muster run --in-place 'sleep 0.1; sh sim a'"])
def test_a_resume_refuses_a_step_whose_undeclared_result_is_lost(project, front_end, mishap):
    Path("sim").write_text("echo $$ > result-$1")
    line = f"muster {front_end} --resume-changed --in-place sh sim ::: a b"
    assert "all tasks are done" in shell(f"{line}; {line}").stderr

    said = shell(f"{mishap}; {line}", status=1).stderr

    assert "its step wrote result-a" in said and "all tasks are done" not in said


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
    assert re.fullmatch(NOTHING_TO_DO, shell(f"muster run {CASES}").stderr)


def test_a_resume_names_a_file_that_was_edited_before_a_retry(cases):
    shell(f"rm c2/in; muster submit --wait {CASES}", 1)

    shell("sleep 0.1; echo 'echo 3' > helper; muster retry; muster wait here")

    assert "helper: changed or deleted since" in shell(f"muster run {CASES}").stderr


def test_an_input_that_was_corrected_for_a_retry_gives_no_warning(cases):
    shell(f"rm c2/in; muster submit --wait {CASES}", 1)

    shell("sleep 0.1; echo 2 > c2/in; muster retry; muster wait here")

    assert re.fullmatch(NOTHING_TO_DO, shell(f"muster run {CASES}").stderr)


def test_retry_leaves_out_a_task_that_a_resume_is_repeating(cases):
    shell(f"rm c2/in; muster submit --wait {CASES}", 1)
    shell(f"echo 'echo x >> ../ledger' > helper; muster submit {CASES}")

    shell("muster retry; muster wait all")

    assert Path("ledger").read_text() == "x\n"


def test_a_resume_completes_an_interrupted_rerun_with_the_edited_input():
    arguments = "-j 1 --in-place --output {}.out sh sim {} ::: a b c"
    Path("sim").write_text("echo old > $1.out")
    shell(f"muster run {arguments}")
    Path("sim").write_text("touch began; until [ -e go ]; do sleep 0.02; done; echo new > $1.out")
    rerun = subprocess.Popen(["env", "--default-signal=INT", MUSTER, "run", *arguments.split()])
    until("the first task runs", Path("began").exists)
    rerun.send_signal(signal.SIGINT)
    assert rerun.wait(timeout=240) == 130

    assert shell(f"touch go; muster run --resume {arguments}; cat ?.out").stdout == "new\n" * 3


def test_a_library_reports_a_failure_under_the_number_that_explain_accepts(project):
    shell("muster submit --wait true ::: 1 2")
    script = python("import muster\nwith muster.connect('lab') as queue: queue.submit('exit 7'); queue.wait()")

    (task,) = re.findall(r"^ (t\d+) ended", script.communicate(timeout=300)[1], re.MULTILINE)

    assert "exit 7" in shell(f"muster explain {task}").stdout
