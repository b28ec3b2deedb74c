"""U2: the files that steps pass on through input directories, and the commands that finish a run."""

import os
import shutil
from pathlib import Path

import pytest
from conftest import shell, until

WHOLE = "muster submit --input . --output ."


def test_undownloaded_outputs_replace_old_copies_in_the_input_directory(lab):
    shell("mkdir -p deep/er; echo old | tee deep/er/f1 deep/mine large small")
    Path("make.sh").write_text(
        "for i in $(seq 400); do echo new > deep/er/f$i; done; seq 500000 > large; echo first > small; ln -s small link"
    )
    shell(f"{WHOLE} sh make.sh; {WHOLE} --after here 'echo second > small'")
    shell(f"{WHOLE} --after here '(cat deep/er/* | uniq -c; cat deep/mine link; tail -1 large; ls -A | grep -c step-) | xargs > seen'")
    shell("muster wait all")
    assert Path("seen").read_text() == "400 new old second 500000 0\n"
    assert not list(Path().glob(".muster-step*"))


def test_a_downloaded_output_comes_from_the_disk(lab):
    shell(f"{WHOLE} --wait 'echo computed > a'; echo edited > a; {WHOLE} --wait --after here 'cat a > b'")
    assert Path("b").read_text() == "edited\n"


def test_conflicting_files_of_two_predecessors_are_reported(lab):
    shell(f"echo old > clash; {WHOLE} 'echo {{}} > clash; echo same > equal' ::: 1 2")
    merge = shell(f"{WHOLE} --wait --after here 'cat equal c?ash'", status=1)
    assert merge.stdout.split()[1:] == ["same"] and "clash" in merge.stderr


@pytest.mark.parametrize("front_end", ["run", "run --on lab", "submit --wait"])
def test_a_retry_of_a_run_repeats_only_its_failures_with_the_new_options(lab, front_end):
    shell(f"muster {front_end} --in-place 'echo {{}} >> ledger; [ {{}} = a ] || [ $MUSTER_CORES = 2 ]' ::: a b", status=1)
    shell("cd ..; muster retry --run 1", status=1)
    shell("muster retry --run 1 --cores 2 && muster retry --run 1")
    assert sorted(Path("ledger").read_text().split()) == ["a", "b", "b", "b"]
    assert "muster retry" not in shell("muster status").stdout


def test_a_retry_reads_the_argument_file_again():
    shell("echo a > list; muster run 'test {} = b && echo {}' :::: list", status=1)
    assert shell("echo b > list; muster retry --run last").stdout == "b\n"


def test_a_skipped_failure_runs_with_the_command_that_retry_names(lab):
    shell("muster submit --wait --in-place 'ehco 1 > result'; muster run --in-place 'echo 1 > result'")
    skipped = shell("muster retry", status=1)
    assert skipped.stdout == "" and "muster retry 1" in skipped.stderr
    assert os.getcwd() in shell("muster retry 1").stderr


def test_a_deleted_index_is_rebuilt(home):
    shell("muster run echo ::: a")
    (index,) = home.rglob("records/index")
    shutil.rmtree(index)
    assert shell("muster run --resume echo ::: a b").stdout == "b\n"
    assert index.is_dir()


def test_a_renamed_result_is_reported_by_a_quiet_run():
    assert "out.t1" in shell('muster run -q --output out "echo result > out; cd $PWD; echo edit > out"').stderr


def test_all_pairs_notices_a_file_that_an_older_one_has_replaced():
    shell("""printf '#!/bin/sh\\ncat "$1"' > compare; chmod +x compare; echo 17 > a; echo a > set; echo 42 > corrected""")
    shell("muster allpairs -o table set set ./compare && touch a && muster allpairs -o table set set ./compare")
    assert not Path("table.outdated").exists()
    shell("mv corrected a; muster allpairs -o table set set ./compare")
    assert Path("table").read_text().split()[-1] == "42"


def test_a_corrected_command_for_the_whole_directory_is_quiet_and_its_typo_is_not_retried(lab):
    shell(f"{WHOLE} --wait 'ehco {{}} > {{}}.o' ::: a", status=1)
    assert "warning" not in shell(f"{WHOLE} --wait 'echo {{}} > {{}}.o' ::: a").stderr
    assert shell("muster retry", status=1).stdout == ""


def test_a_merge_reads_the_success_and_not_the_output_of_a_cancelled_rerun(lab, tmp_path):
    Path("job").write_text("echo old")
    shell("muster submit --wait 'sh job > {}.o' ::: a")
    Path("job").write_text(f"echo partial; touch {tmp_path}/began; sleep 600")
    shell("muster submit 'sh job > {}.o' ::: a")
    until("the task runs", (tmp_path / "began").exists)
    shell("muster cancel all; muster wait all; muster run 'cat *.o > all'")
    assert Path("all").read_text() == "old\n"


@pytest.mark.parametrize("files", ["--in-place", "--output {}.o"])
def test_a_resume_does_not_adopt_a_result_whose_file_a_later_typo_has_emptied(lab, files):
    line = f"{files} 'echo {{}} > {{}}.o' ::: a"
    shell(f"muster submit {line}; muster logs --follow 1; muster submit --wait {line.replace('echo', 'ehco')}", status=1)
    assert shell(f"muster run --on lab --resume-changed {line}; cat a.o").stdout == "a\n"


def test_a_retry_runs_a_merge_in_place_whose_predecessor_a_resume_has_repaired(lab):
    step = "--in-place 'cat {} > {}.o' ::: a"
    shell(f"muster submit {step}; muster submit --after here --in-place 'cat *.o > all'; muster wait all", status=1)
    shell(f"echo 1 > a; muster run --resume-changed {step}; muster retry; muster wait all")
    assert Path("all").read_text() == "1\n"


@pytest.mark.parametrize(
    ("options", "runs", "is_repeated"),
    [("--input data", 3, True), ("--output result", 2, True), ("--output result", 3, False), ("", 2, False)],
)
def test_a_file_that_changed_during_several_runs_is_not_ignored(options, runs, is_repeated):
    command = f"--in-place {options} 'cat data > result; echo edit | tee -a data'"
    shell("echo first > data" + f"; muster run {command}" * runs)
    messages = shell(f"muster run --resume-changed {command}").stderr
    assert Path("result").read_text().count("edit") == runs - 1 + is_repeated
    assert is_repeated or "warning: data" in messages


def test_a_renamed_outdated_result_is_no_change_of_the_input_directory(lab):
    command = "'date +%N > result'"
    shell(f"{WHOLE} {command}; {WHOLE} --wait {command}; muster wait 1")
    assert Path("result.t1").exists()
    result = Path("result").read_text()
    shell(f"{WHOLE} --wait --resume-changed {command}")
    assert Path("result").read_text() == result
