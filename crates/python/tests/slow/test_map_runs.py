"""U2: a call of `map` is a recorded run, which can be resumed, awaited and retried."""

import re
import warnings
from pathlib import Path

import muster
import pytest
from conftest import python, shell, until


@pytest.fixture(params=[None, "lab"])
def on(request):
    if request.param:
        request.getfixturevalue("lab")
    return request.param


def have_run(results):
    return [result.task_number > 0 for result in results]


def test_a_resume_returns_kept_results_and_runs_the_new_and_changed_tasks(on):
    def sweep(names, resume):
        return muster.map("tee out < {name}; echo {t:.1f}", name=names, t=2, output="out", on=on, resume=resume)

    shell("echo 1 > a; echo 2 > b; echo 3 > c")
    first = sweep(["a", "b"], False)
    Path("b").write_text("4\n")
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        second = sweep(["c", "a", "b"], True)

    assert have_run(second) == [True, False, True]
    assert [result.stdout for result in second] == ["3\n2.0\n", "1\n2.0\n", "4\n2.0\n"]
    assert second[1].outputs == first[0].outputs
    assert shell("cat muster-run/*/out").stdout == "3\n1\n4\n"


def test_resume_stays_a_parameter_if_the_command_uses_it(federation):
    assert federation.map("echo {resume}", resume="yes").check()[0].stdout == "yes\n"
    with pytest.raises(ValueError, match="resume must be"):
        federation.map("echo {x}", x=1, resume="yes")


def test_bytes_and_predecessors_count_as_inputs(federation):
    def steps(text):
        first = federation.map("cat data > {x}.one", x=[1, 2], inputs={"data": text}, output="{x}.one", resume=True)
        second = federation.map("cat {x}.one", x=[1, 2], input="{x}.one", after_each=first, resume=True)
        return have_run(first.check() + second.check()), second.check()[0].stdout

    assert [steps(b"a"), steps(b"a"), steps(b"b")] == [([True] * 4, "a"), ([False] * 4, "a"), ([True] * 4, "b")]


@pytest.mark.filterwarnings("error::UserWarning")
def test_a_kept_task_has_its_whole_output(federation):
    first, kept = (federation.map("seq 100000; seq 50000 >&2", resume=True).check()[0] for _ in range(2))
    assert have_run([first, kept]) == [True, False]
    assert (kept.stdout, kept.stderr) == (first.stdout, first.stderr)


@pytest.mark.parametrize("rescue", ["wait", "resume"])
def test_the_results_of_a_dead_kernel_reach_their_places_without_running_again(lab, tmp_path, rescue):
    command = f"cd {tmp_path}; echo >> started; until [ -e go ]; do sleep 0.02; done; cd - >&2; echo {{t}} | tee energy > log"
    options = {"t": [300], "outputs": {"energy": None, "log": "logs/{t}"}, "output_dir": "T{t}", "on": "lab"}
    kernel = python(f"import muster; muster.map({command!r}, **{options!r})")
    until("the task runs", (tmp_path / "started").exists)
    until("the task is recorded", lambda: shell("muster explain here > /dev/null && echo yes; true").stdout)
    kernel.kill()
    kernel.communicate()
    (tmp_path / "go").touch()

    if rescue == "wait":
        shell("muster wait here")
    (result,) = muster.map(command, **options, resume=True)

    assert result.outputs == {"energy": Path("T300/energy").absolute(), "log": Path("logs/300").absolute()}
    assert shell(f"cat T300/energy logs/300 {tmp_path}/started").stdout == "300\n300\n\n"


@pytest.mark.parametrize(
    ("on", "retry", "success"),
    [(None, "retry --run last", "old"), ("lab", "retry --run last", "old"), ("lab", "retry && muster wait all", "new")],
    indirect=["on"],
)
def test_a_retry_reads_the_corrected_script(on, retry, success):
    Path("job.sh").write_text("echo old > out; [ $1 = 1 ]")
    muster.map("sh job.sh {x}", x=[1, 2], output="out", output_dir="x{x}", on=on)
    assert "muster.map" in shell("muster runs").stdout
    muster.map("sh job.sh {x}", x=[1, 2], output="out", output_dir="x{x}", on=on, resume=True)
    Path("job.sh").write_text("echo new > out")

    shell(f"muster {retry}")

    assert shell("cat x1/out x2/out").stdout == f"{success}\nnew\n"


def test_a_map_that_needs_its_script_is_not_replayed(federation):
    federation.map("false", inputs={"data": b""}).results()
    assert "resume=True" in shell("muster retry --run last", status=1).stderr


def test_a_result_that_cannot_be_saved_is_kept(on, tmp_path):
    Path("out/in-the-way").mkdir(parents=True)
    (result,) = muster.map(f"cd {tmp_path}; echo >> started; cd - >&2; echo 7 > ou$(echo t)", output="out", sandbox=True, on=on)
    assert re.search("keeps the result|is kept in", result.error)

    shell("rm -r out; muster retry --run last")

    assert shell(f"cat out {tmp_path}/started").stdout == "7\n\n"


def test_results_become_a_data_frame(federation):
    pytest.importorskip("pandas")
    table = federation.map("exit {x}", x=[0, 1]).to_pandas()
    assert list(table["x"]) == [0, 1] and list(table["ok"]) == [True, False]


def test_a_table_keeps_the_columns_of_the_user(federation):
    pytest.importorskip("pandas")
    table = federation.map("echo {id} {status}", id=["S1"], status=["case"]).to_pandas()
    assert table[["id", "status", "muster_status", "ok"]].to_numpy().tolist() == [["S1", "case", "done", True]]


@pytest.mark.parametrize("directory", [".", "out"])
def test_a_later_step_gets_the_outputs_that_its_command_names(federation, tmp_path, directory):
    def steps(samples):
        gate = tmp_path / "gate"
        gate.unlink(missing_ok=True)
        wait = f"until [ -e {gate} ]; do sleep 0.02; done"
        options = {"resume": True, "output_dir": directory}
        first = federation.map(f"{wait}; cat {{s}}.in > {{s}}.mid", s=samples, output="{s}.mid", **options)
        second = federation.map(f"rev {directory}/{{s}}.mid > {{s}}.end", s=samples, output="{s}.end", after_each=first, **options)
        merge = federation.map(f"cat {directory}/*.mid {directory}/*.end", after=second, resume=True)
        gate.touch()
        return merge.check()[0].stdout.split(), have_run(second.check())

    shell("echo a1 > a.in; echo b1 > b.in; echo c1 > c.in")
    assert steps(["a", "b"]) == (["a1", "b1", "1a", "1b"], [True, True])
    assert steps(["a", "b"]) == (["a1", "b1", "1a", "1b"], [False, False])
    Path("a.in").write_text("a2\n")
    assert steps(["a", "b", "c"]) == (["a2", "b1", "c1", "2a", "1b", "1c"], [True, False, True])


@pytest.mark.parametrize("has_ended", [False, True])
def test_an_output_in_a_generated_directory_is_passed_under_its_name(federation, has_ended):
    Path("mine").write_text("mine\n")
    first = federation.map("echo {n} | tee mine > out", n=[1, 2], outputs=["out", "mine"])
    if has_ended:
        first.check()
    second = federation.map("cat out mine", n=[1, 2], after_each=first)
    assert [result.stdout for result in second.check()] == ["1\nmine\n", "2\nmine\n"]


def test_tasks_that_return_different_contents_for_one_path_conflict(federation):
    results = federation.map("echo {n} > {name}", n=[1, 2], name="same", output="{name}").results()
    assert sorted(result.ok for result in results) == [False, True]
    assert [result.outputs["same"].read_text() for result in results] == ["1\n", "2\n"]


def test_each_round_of_a_map_replaces_the_file_that_the_script_has_changed(federation):
    Path("state").write_text("")
    for _ in range(3):
        results = federation.map("echo {n} >> state", n=[1], input="state", output="state").check()
        Path("state").write_text(results[0].outputs["state"].read_text() + "script\n")
    assert Path("state").read_text() == "1\nscript\n" * 3
