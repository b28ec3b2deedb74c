"""Tests Muster's Slurm commands and make. Tests without "muster" in their name also pass with
--real-slurm.
"""

import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest
from helpers import read, sh, wait_until


def submit(options, code=0):
    return sh(f"sbatch --parsable {options}", code)


def state(job):
    return sh(f"sacct -nPX -j {job} -o state").partition(" ")[0]


def test_a_script_has_its_options_arguments_and_variables():
    Path("job").write_text(
        '#!/bin/sh\n#SBATCH -J "two words" -c 1\n#SBATCH -o %x-%j.out -e errors\n'
        'echo "$1|$SLURM_JOB_ID|$SLURM_CPUS_PER_TASK|$SLURM_ARRAY_TASK_ID|$A|$B"; pwd >&2; exit 3\n#SBATCH --unknown\n'
    )
    job = sh("mkdir sub; B=b sbatch --parsable --wait -c 2 -D sub --export=A=a job '$HOME x'", 3)
    assert read(f"sub/two words-{job}.out") == f"$HOME x|{job}|2||a|"
    assert read("sub/errors") == str(Path("sub").resolve())
    wait_until(lambda: state(job) == "FAILED")
    assert sh(f"sacct -P -j {job} -o jobid,jobname,exitcode") == f"JobID|JobName|ExitCode\n{job}|two words|3:0\n{job}.batch|batch|3:0"


def test_an_array_reads_its_script_from_standard_input():
    said = sh("printf '#!/bin/sh\\necho $SLURM_ARRAY_JOB_ID $SLURM_ARRAY_TASK_ID' | sbatch --wait -a 1-5:2%2 -o %A_%a")
    job = said.removeprefix("Submitted batch job ")
    assert {path.name: read(path) for path in Path().glob("*_?")} == {f"{job}_{index}": f"{job} {index}" for index in (1, 3, 5)}
    wait_until(lambda: state(f"{job}_3") == "COMPLETED")


def test_jobs_wait_for_their_dependencies():
    first = submit("--wrap 'until [ -e go ]; do sleep 0.05; done; exit 1'")
    jobs = [submit(f"--kill-on-invalid-dep=yes -d after{kind}:{first} --wrap true") for kind in ("ok", "notok", "any")]
    wait_until(lambda: sh(f"squeue -h -j {jobs[0]} -o '%T %r'") == "PENDING Dependency")
    Path("go").touch()
    wait_until(lambda: [state(job) for job in jobs] == ["CANCELLED", "COMPLETED", "COMPLETED"])


def test_a_running_job_is_shown_signalled_requeued_and_cancelled():
    script = 'trap "echo signal" USR1; echo start $SLURM_RESTART_COUNT; while :; do sleep 0.05; done'
    job = submit(f"--requeue -J long --comment note -t 5 --mem 100 -o log --open-mode append --wrap '{script}'")
    wait_until(lambda: read("log") == "start")
    assert sh(f"squeue -h -j {job} -o '%i|%.6j|%t|%l|%m|%k'") == f"{job}|  long|R|5:00|100M|note"
    assert {"JobState=RUNNING", "TimeLimit=00:05:00"} <= set(sh(f"scontrol show job {job}").split())
    sh(f"scancel --batch --signal USR1 {job}")
    wait_until(lambda: "signal\n" in Path("log").read_text())
    # Slurm delays a requeued job by two minutes.
    sh(f"scontrol requeue {job}")
    wait_until(lambda: sh(f"scontrol update job={job} starttime=now || true; cat log").endswith("start 1"))
    sh(f"scancel {job}")
    wait_until(lambda: state(job) == "CANCELLED" and job not in sh("squeue -h -o %i").split())


def test_a_job_is_warned_before_its_time_ends():
    submit("""--wait -t 1 --signal=B:USR1@59 --wrap 'trap "exit 7" USR1; while :; do sleep 0.05; done'""", 7)


def test_a_held_job_is_updated_and_released():
    job = submit("-H -t 5 -c 1 --mem 100 -o log --wrap 'echo $SLURM_CPUS_ON_NODE $SLURM_MEM_PER_NODE'")
    sh(f"scontrol update JobId={job} TimeLimit=7 MinMemoryNode=200 CPUsPerTask=2 MinCPUsNode=2 NumCPUs=2")
    sh(f"scontrol update JobId={job} TimeLimit=+2")
    assert sh(f"squeue -h -j {job} -o '%T %r %l %m %C'") == "PENDING JobHeldUser 9:00 200M 2"
    sh(f"scontrol release {job}")
    wait_until(lambda: state(job) == "COMPLETED")
    assert read("log") == "2 200"
    sh(f"scontrol hold {job}", 1)


def test_an_array_is_held_and_cancelled_verbosely():
    first = submit("-H --wrap true")
    array = submit(f"-a 1-3 -d afterany:{first} --wrap true")
    sh(f"scontrol hold {array}_3")
    assert sh(f"squeue -h -j {array} -o '%i %r'").splitlines() == [f"{array}_[1-2] Dependency", f"{array}_[3] JobHeldUser"]
    sh(f"scontrol uhold {array}")
    assert sh(f"squeue -h -r -j {array} -o %r").split() == ["JobHeldUser"] * 3
    assert f"scancel: Terminating job {first}" in sh(f"scancel -v {array} {first} 2>&1")


def test_muster_update_moves_the_warning_of_a_running_job():
    job = submit("""-t 1 --signal=B:USR1@56 -o log --wrap 'trap "echo warned" USR1; echo start; while :; do sleep 0.05; done'""")
    wait_until(lambda: read("log") == "start")
    start = time.monotonic()
    sh(f"muster update {job} --time-limit 65s")
    wait_until(lambda: "warned" in read("log"))
    assert time.monotonic() - start > 6
    sh(f"scancel {job}")


def test_steps_run_within_their_job():
    job = submit("--wait -n 2 --wrap 'srun -o %J-%t printenv SLURM_PROCID; srun -n 1 false; ! srun -n 3 true'")
    assert [read(f"{job}.0-{rank}") for rank in (0, 1)] == ["0", "1"]
    wait_until(lambda: f"{job}.1|FAILED|1:0" in sh(f"sacct -nP -j {job}.1 -o jobid,state,exitcode"))


def test_exclusive_steps_wait_for_free_cores():
    step = "mkdir one || mkdir two || touch third; sleep 0.5; rmdir two || rmdir one; echo >> ended"
    submit(
        f"""--wait -n 2 --mem-per-cpu=500 --wrap 'for i in 1 2 3 4; do srun --exclusive -n 1 sh -c "{step}" & done; wait; wc -l ended'"""
    )
    assert read("ended") == "" and Path("ended").stat().st_size == 4 and not Path("third").exists()


def test_each_task_of_a_step_has_the_input_and_finds_programs_here():
    Path("job").write_text(
        "#!/bin/sh\n#SBATCH --ntasks-per-node=2 -N 1 --time=5#minutes\n#SBATCH --hint=nomultithread --mincpus=1 -o out\n"
        "echo line | srun --cpu-bind=quiet wc -l; srun -n 1 solver\n"
    )
    sh("printf '#!/bin/sh\\necho $SLURM_NTASKS_PER_NODE' > solver; chmod +x solver")
    submit("--wait job")
    assert read("out").split() == ["1", "1", "2"]


def test_muster_reads_a_script_as_editors_save_it():
    for encoding, end in [("utf-8-sig", "\n"), ("utf-16", "\r\n"), ("utf-8", "\r")]:
        Path("job").write_bytes(end.join(["#!/bin/sh", "#SBATCH -o out", f"echo {encoding}", ""]).encode(encoding))
        submit("--wait job")
        assert read("out") == encoding


def test_srun_outside_a_job_passes_streams_and_exit_code():
    assert sh("echo in | srun -c 2 sh -c 'cat; echo $SLURM_CPUS_PER_TASK; exit 4'", 4) == "in\n2"


def test_host_names_are_expanded():
    assert sh("scontrol show hostnames 'n[08-10],m'").split() == ["n08", "n09", "n10", "m"]


def test_what_does_not_exist_is_an_error():
    for line in ["squeue -j 999999", "scontrol show job 999999", "sbatch missing", "echo true | sbatch", "sacct -o nothing"]:
        assert sh(f"{line} 2>&1", 1)


def test_muster_keeps_site_options_and_needs_no_wait():
    job = submit("-p long -A chem -q high -C fast --mail-type END --exclusive --wrap true")
    wait_until(lambda: state(job) == "COMPLETED")
    assert sh(f"sacct -nPX -j {job} -o partition,account,qos") == "long|chem|high"
    assert [listed["job_id"] for listed in json.loads(sh("sacct --json"))["jobs"]] == [int(job)]
    assert sh("muster run --on lab echo ::: other") == "other"
    assert sh("muster wait") == ""


@pytest.mark.parametrize("option, named", [("--nodes 0", "--nodes"), ("--bbf 1", "option '--bbf'\n"), ("-a 1-999999999", "4096")])
def test_muster_refuses_by_name(option, named):
    assert named in sh(f"! sbatch {option} --wrap true 2>&1")


def test_without_a_master_muster_says_how_to_start_one():
    assert "muster master --project" in sh("HOME=$PWD sbatch --wrap true 2>&1", 1)


@pytest.mark.parametrize("where", ["", "--on lab"])
@pytest.mark.skipif(not shutil.which("make"), reason="make is not installed")
def test_recipes_of_make_keep_their_output_and_exit_code_under_muster(where):
    Path("Makefile").write_text("all: good bad\ngood:\n\t@echo fine | tee $@\nbad:\n\t@echo broken >&2; exit 5\n")
    assert sh(f"make -s -k -j 2 SHELL='muster exec {where} sh' 2> errors", 2) == read("good") == "fine"
    assert "broken" in read("errors") and "Error 5" in read("errors")


def test_the_calls_of_nextflow_work():
    Path(".command.run").write_text("#!/bin/bash\n#SBATCH -J nf-a_(1)\n#SBATCH --no-requeue\n#SBATCH --signal B:USR2@30\nsleep 300\n")
    job = sh("sbatch .command.run").split()[-1]
    listing = "squeue --noheader -o '%i %t' -t all -u $(id -un)"
    wait_until(lambda: f"{job} R" in sh(listing).splitlines())
    sh(f"scancel {job}")
    wait_until(lambda: f"{job} CA" in sh(listing).splitlines())


def test_a_pool_of_muster_skips_the_links(monkeypatch):
    sh("mkdir site; printf '#!/bin/sh\necho answer of the site\n' > site/sbatch; chmod +x site/sbatch; ln -s /bin/true site/squeue")
    monkeypatch.setenv("PATH", os.environ["PATH"].replace("/links:", f"/links:{Path.cwd()}/site:"))
    line = f"muster foreman --site campus --listen 127.0.0.1:0 --port-file ready --parent 127.0.0.1:{read('../port')}"
    with subprocess.Popen(line.split()) as foreman:
        try:
            wait_until(Path("ready").exists)
            assert "answer of the site" in sh("muster pool add slurm --max-workers 1; muster pool try slurm 2>&1")
        finally:
            foreman.terminate()
