"""U2: one retry brings a pipeline of named steps up to date, however its steps name each other's files."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from conftest import running_site, shell, until

MUSTER = os.environ.get("MUSTER_BIN", "muster")
UPDATE = "muster retry . && muster wait ."


@pytest.mark.parametrize("place", ["", "--in-place"])
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("'cat in > mid'", "'cat mid > all'"),
        ("sh make.sh in", "'cat mid > all'"),
        ("--output 'mid.*' 'cat in > mid.1'", "--output all 'cat mid.1 > all'"),
        ("--output o/mid 'cat in > o/mid'", "--output all 'grep -rh . o > all'"),
        ("--output o/mid 'cat in > o/mid'", "--output all 'cd o && cat mid > ../all'"),
        ("--output o/a 'mkdir -p o/a; cat in > o/a/r'", "--output all 'cat o/*/r > all'"),
    ],
)
def test_a_step_follows_the_step_whose_files_it_reads(lab, place, first, second):
    shell("mkdir o; echo old > in; echo 'cat $1 > mid' > make.sh")
    shell(f"muster submit --wait {place} --step one {first} && muster submit --wait {place} --step two {second}")

    shell(f"echo new > in; {UPDATE}")

    assert Path("all").read_text() == "new\n"
    assert "0 rows to run" in shell("muster retry .").stderr


def test_a_wildcard_over_an_output_pattern_waits_for_the_download(lab):
    shell("echo old > in; echo 'cat mid.* > all' > join; muster submit --wait --step one --output 'mid.*' cp in mid.1")
    shell("muster submit --wait --step two --input 'mid.*' --output all sh join")
    assert "must arrive first" in shell("echo new > in; muster retry .", status=1).stderr
    shell("muster wait .", status=1)
    shell(UPDATE)
    assert Path("all").read_text() == "new\n"


def test_a_step_follows_an_absolute_path_in_place(lab):
    shell("echo old > in; muster submit --in-place --step one --output mid cp in mid")
    shell("muster submit --in-place --step two --output all cp $PWD/mid all; muster wait .")
    assert shell(f"echo new > in; {UPDATE}; cat all").stdout.endswith("new\n")


def test_a_step_follows_a_step_that_was_inserted_before_it(lab):
    shell("echo old > in; muster submit --wait --step align --output out cp in out")
    shell("muster submit --step trim --output t cp in t; muster submit --wait --step align --output out cp t out; muster wait .")
    shell(f"echo new > in; {UPDATE}")
    assert Path("out").read_text() == "new\n"


@pytest.mark.parametrize("first", ["submit --wait", "run"])
def test_a_step_in_a_project_follows_a_local_step(lab, first):
    shell(f"echo 1 > in; muster {first} --step prep --output t cp in t; muster submit --wait --step md --output o cp t o")
    shell(f"echo 2 > in; muster run --step prep --output t cp in t; {UPDATE}")
    assert Path("o").read_text() == "2\n"
    shell(f"echo 3 > in; {UPDATE}")
    assert Path("o").read_text() == "3\n"


def test_a_local_step_does_not_read_the_output_of_a_failure():
    shell("echo 1 > a; echo 1 > b; muster run --step md --output {}.x 'echo part > {}.x; grep 1 {} > {}.x' ::: a b")
    analyse = "muster run --step ana --output {}.y cp {}.x {}.y ::: a b"
    shell(analyse)

    assert "refused ana b" in shell("echo 11 > a; echo 2 > b; muster retry .", status=1).stderr

    assert shell("cat a.y b.y").stdout == "11\n1\n"
    assert "have not succeeded" in shell(analyse, status=1).stderr


def test_an_interrupted_retry_starts_no_later_step():
    shell("echo 1 > in; touch go; echo 'touch began; until [ -e go ]; do sleep 0.02; done; cp $1 mid' > job")
    shell("muster run --step one sh job in && muster run --step two cp in all && rm go began && echo 2 > in")
    retry = subprocess.Popen(["env", "--default-signal=INT", MUSTER, "retry", "."])
    until("the task runs", Path("began").exists)
    retry.send_signal(signal.SIGINT)
    assert retry.wait(timeout=240) == 130
    assert Path("all").read_text() == "1\n"


def test_two_local_retries_start_a_row_once(tmp_path):
    Path("job").write_text(f"echo >> {tmp_path}/starts; cat $1")
    shell("echo 1 > in; muster run --step one sh job in; echo 2 > in; muster retry . & muster retry . && wait $!")
    assert (tmp_path / "starts").read_text() == "\n\n"


def test_a_corrected_table_is_refused_while_its_local_row_runs():
    Path("t.csv").write_text("n,v\na,old\n")
    job = "touch began; until [ -e go ]; do sleep 0.02; done; echo {v} > {n}.x"
    first = subprocess.Popen([MUSTER, "run", "--in-place", "--step", "md", "--from-csv", "t.csv", "--output", "{n}.x", job])
    until("the task runs", Path("began").exists)
    refused = shell("sed -i s/old/new/ t.csv; muster retry .; touch go")
    assert first.wait(timeout=240) == 0
    assert "is still working" in refused.stderr
    assert shell("muster retry .; cat a.x").stdout == "new\n"


def test_keep_outdated_still_adds_a_new_row_to_a_local_merge():
    shell("echo a > list; muster run --step md --output {}.x 'echo {} > {}.x' :::: list")
    shell("muster run --step sum --output sum 'cat {@md} > sum'")
    assert shell("echo b >> list; muster retry . --keep-outdated; cat sum").stdout == "a\nb\n"


@pytest.mark.parametrize("is_undone", [False, True])
def test_an_input_that_was_edited_while_steps_ran_in_place_counts(lab, tmp_path, is_undone):
    gate = f"touch {tmp_path}/began; until [ -e {tmp_path}/go ]; do sleep 0.02; done"
    Path("job").write_text(f"{gate}; cat $1 > $2" if is_undone else f"cat $1 > $2; {gate}")
    shell("echo old > in; muster submit --in-place --step a --output {}.1 sh job {} {}.1 ::: in")
    shell("muster submit --in-place --step b --output {}.2 cp {}.1 {}.2 ::: in")
    until("the task runs", (tmp_path / "began").exists)
    shell(f"echo new > in; touch {tmp_path}/go; muster wait .")
    if is_undone:
        Path("in").write_text("old\n")

    shell(UPDATE)

    assert Path("in.2").read_text() == Path("in").read_text()


def test_a_merge_drops_a_removed_sample_once_its_file_is_deleted(lab):
    shell("printf 'a\\nb\\n' > list; muster submit --step one --output {}.out 'echo {} > {}.out' :::: list")
    shell("muster submit --step merge --output all 'cat *.out > all'; muster wait .")
    shell(f"echo b > list; {UPDATE}; rm a.out; {UPDATE}")
    assert Path("all").read_text() == "b\n"


def test_a_step_returns_after_its_table_was_empty(lab):
    shell("printf 's\\na\\n' > t.csv; muster submit --wait --step one --from-csv t.csv --output {s}.out 'echo {s} > {s}.out'")
    shell(f"echo s > t.csv; muster retry .; printf 's\\nb\\n' > t.csv; {UPDATE}")
    assert Path("b.out").read_text() == "b\n"


def test_a_deleted_output_is_shown_and_made_again_by_the_name_of_its_step():
    shell("muster run --step one --output o 'echo 1 > o'; rm o")
    assert shell("muster status .").stdout == "one  1 row: 1 deleted\n"
    assert "`muster retry @one`" in shell("muster retry .").stderr
    assert shell("muster retry @one; cat o").stdout == "1\n"


def test_a_name_selects_the_step_of_this_directory(lab):
    shell("mkdir a b; for study in a b; do (cd $study; muster submit --step md sleep 600); done")
    assert shell("cd b; muster cancel @md").stdout == "1\n"
    assert "1 unfinished" in shell("cd a; muster status .").stdout
    assert shell("muster cancel all,@md").stdout == "1\n"
    shell("muster retry @dm", status=2)


def test_new_options_reach_a_failure_whose_predecessor_runs_again(lab):
    shell("echo 1 > in; muster submit --step prep --output t cp in t")
    shell("muster submit --step md --output o '[ $MUSTER_CORES = 2 ] && cp t o'; muster wait .", status=1)
    assert shell("echo 2 > in; muster retry . --cores 2 && muster wait .; cat o").stdout.endswith("2\n")


@pytest.mark.parametrize("update", ["muster retry .", "steps"])
def test_local_steps_follow_a_change_that_is_undone(update):
    steps = "muster run --step one --output a 'cat in > a' && muster run --step two --output b 'cat a > b'"
    shell(f"echo 1 > in; {steps}")
    for value in "212":
        assert shell(f"echo {value} > in; {update.replace('steps', steps)}; cat b").stdout == f"{value}\n"


def test_a_renamed_step_does_not_return():
    Path("t.csv").write_text("s\na\n")
    for name in ("old", "new"):
        shell(f"muster run --step {name} --from-csv t.csv --output {{s}}.out 'echo {name} > {{s}}.out'")
    assert shell("echo b >> t.csv; muster retry . --dry-run").stdout == "new b: is new\n"


def test_an_unnamed_merge_drops_a_sample_that_a_resume_has_left_out():
    steps = "muster run --resume --output {.}.out cp {} {.}.out ::: *.in && muster run --resume --output all 'cat *.out > all'"
    assert shell(f"echo a > a.in; echo b > b.in; {steps}; rm b.in b.out; {steps}; cat all").stdout == "a\n"


def test_logs_prints_all_rows_of_local_steps_beside_a_project(lab):
    shell("muster run --step hi echo hi {} ::: a; muster run --step hi echo hi {} ::: a b; muster run --step end echo end")
    assert [shell(f"muster logs {selector}").stdout for selector in ("@hi", ".")] == ["hi a\nhi b\n", "hi a\nhi b\nend\n"]


def test_a_column_that_no_task_sees_starts_no_task(lab):
    step = "muster submit --step one --from-csv t.csv --memory {mb}M --output {s}.out 'echo {v} > {s}.out'"
    shell(f"printf 's,v,mb\\na,1,10\\nb,1,10\\n' > t.csv; {step}; muster wait .")
    for note in ("checked", "final"):
        Path("t.csv").write_text(f"s,v,mb,note\nb,1,20,{note}\na,{note},20,x\n")
        assert shell("muster retry . --dry-run").stdout == f"one a {note} 20 x: is new\n"
        shell(UPDATE)
        assert "0 rows to run, 2 kept" in shell(step).stderr
        assert shell("cat a.out b.out").stdout == f"{note}\n1\n"


def test_the_advice_to_give_up_a_sample_keeps_its_merge(lab):
    shell("muster submit --step one --output {}.x '[ {} = a ] && echo {} > {}.x' ::: a b")
    shell("muster submit --step two --output {}.y cp {}.x {}.y ::: a b")
    shell("muster submit --step merge --output all 'cat {@two} > all'; muster submit --step plot --output plot cp all plot")
    assert "`muster wait --discard 2,4`" in shell("muster wait .", status=1).stderr
    shell("muster wait --discard 2,4; muster wait .", status=1)
    shell(UPDATE)
    assert Path("plot").read_text() == "a\n"


def test_a_task_that_continues_in_place_keeps_its_finished_outputs(lab, tmp_path):
    Path("job").write_text(f"[ -e saved ] || {{ echo 1 > first; touch saved {tmp_path}/began; sleep 600; }}; echo 2 > second")
    shell("muster submit --in-place --step md --checkpoint saved --output first --output second sh job")
    until("the task runs", (tmp_path / "began").exists)
    assert shell(f"muster cancel .; {UPDATE}; cat first second").stdout.endswith("1\n2\n")


def test_two_in_place_readers_of_one_output_stay_current(lab):
    shell("echo 1 > in; muster submit --wait --in-place --step one --output mid 'sleep 1; cp in mid'")
    shell("for name in a b; do muster submit --wait --in-place --step $name --output $name.out cp mid $name.out; done")
    shell(f"echo 2 > in; {UPDATE}")
    assert "0 rows to run" in shell("muster retry .").stderr


IDLE = "until ! muster status . | grep -q unfinished; do sleep 0.1; done; sleep 0.1"


@pytest.mark.parametrize("download", ["muster wait .", "true"])
def test_an_input_that_is_changed_back_before_the_download_is_a_doubt(lab, tmp_path, download):
    # If the command named the file `go`, it would be an input too.
    Path("gate").write_text(f"until [ -e {tmp_path}/go ]; do sleep 0.02; done")
    step = "muster submit --in-place --step one --output {}.o 'sh gate; cat in > {}.o' ::: a b"
    shell(f"echo 1 > in; {step}; echo 2 > in; touch {tmp_path}/go; {IDLE}; echo 1 > in; sleep 0.1; {download}")

    assert "in was rewritten" in shell("muster retry .", status=1).stderr

    shell("muster wait .; rm a.o; " + step.replace("submit", "submit --keep-outdated"))
    assert shell("muster wait .; echo 1 > in; cat a.o b.o").stdout == "1\n2\n"
    assert "0 rows to run, 2 kept" in shell("muster retry .").stderr


def test_a_local_step_follows_an_input_that_was_changed_back_meanwhile(tmp_path):
    Path("in").write_text("1\n")
    Path("gate").write_text(f"touch {tmp_path}/began; until [ -e {tmp_path}/go-$1 ]; do sleep 0.02; done")
    run = subprocess.Popen([MUSTER, "run", "--step", "one", "-j1", "sh gate {}; cat in > {}.o", ":::", "a", "b"])
    until("the first row runs", (tmp_path / "began").exists)
    shell(f"echo 2 > in; touch {tmp_path}/go-a")
    until("the first row is recorded", lambda: "1 done" in shell("muster status .").stdout)
    shell(f"echo 1 > in; touch {tmp_path}/go-b")
    assert run.wait(timeout=240) == 0

    assert shell("muster retry .; cat a.o b.o").stdout == "1\n1\n"


def test_a_row_waits_only_for_its_own_sample_before_the_download(lab):
    shell("echo 1 > a.in; echo 2 > b.in; muster submit --in-place --step one --output {}.x cp {}.in {}.x ::: a b")
    shell(f"{IDLE}; muster submit --in-place --step two --output {{}}.y cp {{}}.x {{}}.y ::: a b; muster wait .")
    assert "2 rows to run" in shell(f"echo 3 > b.in; {UPDATE}").stderr


def test_a_pending_correction_is_no_edit_of_the_user(lab):
    shell("printf 'n,v\\na,1\\n' > t.csv; muster submit --wait --in-place --step one --from-csv t.csv --output {n}.x 'echo {v} > {n}.x'")
    assert "warning" not in shell(f"sed -i s/1/2/ t.csv; muster retry .; {IDLE}; sed -i s/2/1/ t.csv; {UPDATE}").stderr
    assert Path("a.x").read_text() == "1\n"


@pytest.mark.parametrize("place", ["", "--in-place"])
@pytest.mark.parametrize("receive", ["muster wait .", IDLE])
def test_nothing_reads_the_partial_output_of_a_dismissed_row(lab, place, receive):
    shell(f"muster submit {place} --step one --output {{}}.x 'echo {{}} > {{}}.x; [ {{}} = a ]' ::: a b")
    shell(f"muster submit {place} --step two --output {{}}.y cp {{}}.x {{}}.y ::: a b")
    shell(f"muster submit {place} --step merge --output all 'cat {{@two}} > all'; {receive}; muster wait --discard 2")

    shell(f"! {{ {UPDATE}; }} && [ ! -e b.y ] && [ ! -s all ]")

    advised = re.search("`(muster wait --discard .*)`", shell("muster wait .", status=1).stderr)[1]
    shell(f"{advised}; {UPDATE}")
    assert Path("all").read_text() == "a\n"


def test_an_input_that_is_edited_during_two_tries_is_no_log(lab, tmp_path):
    job = f"cat q > o; touch {tmp_path}/began; until rm {tmp_path}/go; do sleep 0.02; done"
    shell(f"echo 1 > q; muster submit --in-place --step one --output o '{job}'")
    for value in "23":
        until("the task runs", (tmp_path / "began").exists)
        shell(f"rm {tmp_path}/began; echo {value} > q; touch {tmp_path}/go; muster wait .; muster retry .")
    assert shell(f"touch {tmp_path}/go; muster wait .; cat o").stdout == "3\n"


def test_two_rows_of_an_in_place_step_cannot_declare_one_file():
    step = "muster run --in-place --step one --output {1}.x 'echo {2} OPERATOR {1}.x' ::: a ::: 1 2"
    assert "MU0507" in shell(step.replace("OPERATOR", ">"), status=2).stderr
    assert shell(step.replace("OPERATOR", ">>") + "; sort a.x").stdout == "1\n2\n"


@pytest.mark.parametrize("outputs", ["", "--output {}.x"])
def test_in_place_steps_are_current_however_far_their_predecessors_were(lab, outputs):
    shell("echo r > ref; muster submit --in-place --step idx --output ref.i 'cp ref ref.i'")
    shell(f"muster submit --in-place --step one {outputs} 'cat {{@idx}} > {{}}.x' ::: a")
    until("the step has run", Path("a.x").exists)
    shell("muster submit --in-place --step two --output {}.y 'cat ref.i {}.x > {}.y' ::: a; muster wait .")
    assert "0 rows to run" in shell("muster retry .").stderr


@pytest.mark.parametrize("place", ["", "--in-place"])
@pytest.mark.parametrize("dismissed", ["2", "2,4"])
def test_a_dismissed_sample_returns_with_its_correction(lab, place, dismissed):
    shell("echo a > a.fq; echo b > b.fq; printf 's,fq\\na,a.fq\\nb,typo\\n' > t.csv")
    shell(f"muster submit {place} --step one --from-csv t.csv --output {{s}}.x 'cat {{fq}} > {{s}}.x'")
    shell(f"muster submit {place} --step two --from-csv t.csv --output {{s}}.y cp {{s}}.x {{s}}.y")
    shell(f"muster submit {place} --step merge --output all 'cat {{@two}} > all'; muster wait .", status=1)
    shell(f"muster wait --discard {dismissed}; {UPDATE}", status=int(dismissed == "2"))

    shell(f"sed -i s/typo/b.fq/ t.csv; {UPDATE}")

    assert Path("all").read_text() == "a\nb\n"
    assert "0 rows to run, 5 kept" in shell("muster retry .").stderr


def test_a_dry_run_needs_no_project():
    with running_site():
        shell("echo 1 > in; muster submit --wait --step one --output o cp in o")
    assert shell("echo 2 > in; muster retry . --dry-run").stdout == "one: in has changed\n"


def test_a_retry_records_a_new_order_of_rows():
    merge = "muster run --step merge --output all 'cat {@one} > all'"
    shell(f"printf 'a\\nb\\n' > list; muster run --step one --output {{}}.x 'echo {{}} > {{}}.x' :::: list; {merge}")
    assert shell(f"printf 'b\\na\\n' > list; muster retry .; {merge}; cat all").stdout == "b\na\n"


@pytest.mark.parametrize("command", ["run", "submit"])
@pytest.mark.parametrize("receive", ["muster wait .", IDLE])
def test_a_wildcard_does_not_match_the_copies_of_repaired_failures(lab, command, receive):
    shell("mkdir out; echo a > a.in; echo b > b.in")
    shell(f"muster {command} --step one --output out/{{}}.x 'cp {{}}.in out/{{}}.x; ! grep -q bad {{}}.in' ::: a b")
    shell(f"muster {command} --step merge --output all 'cat out/* > all'; muster wait .")
    shell(f"echo bad > b.in; muster retry .; {receive}; echo c > b.in; {UPDATE}")
    assert Path("all").read_text() == "a\nc\n"
    shell(f"echo d > a.in; {UPDATE}")
    assert Path("all").read_text() == "d\nc\n"


@pytest.mark.parametrize("place", ["", "--in-place"])
def test_a_dismissed_sample_returns_with_its_input(lab, place):
    shell(f"echo a > a.in; echo 'cat $1 > $2' > job; muster submit {place} --step one --output {{}}.x sh job {{}}.in {{}}.x ::: a b")
    shell(f"muster submit {place} --step two --output {{}}.y cp {{}}.x {{}}.y ::: a b")
    shell(f"muster submit {place} --step merge --output all 'cat {{@two}} > all'; muster wait .; muster wait --discard 2,4")
    assert "--discard" not in shell("muster wait .", status=1).stderr
    assert shell(f"echo >> job; {UPDATE}; cat all").stdout.endswith("\na\n")

    shell(f"echo b > b.in; {UPDATE}")

    assert Path("all").read_text() == "a\nb\n"


def test_the_status_counts_a_row_that_has_returned():
    shell("printf 'a\\nb\\n' > list; muster run --step one --output {}.x 'echo {} > {}.x' :::: list; echo a > list; muster retry .")
    assert shell("echo b >> list; muster status .").stdout == "one  2 rows: 2 done\n"
