import re
from pathlib import Path

import pytest
from helpers import EXAMPLES, read, sh


@pytest.mark.parametrize("system", ["slurm", "muster --musterProject lab"])
def test_toil_runs_a_diamond(system):
    sh(f"toil-cwl-runner --batchSystem {system} --jobStore store --retryCount 0 --statePollingWait 1 {EXAMPLES}/diamond.cwl")
    assert read("out.txt") == "WORD\n5"


@pytest.mark.parametrize(
    "page, number", [("submitit", 0), ("dask", 0), pytest.param("parsl", 0, id="parsl-muster"), pytest.param("parsl", 1, id="parsl-slurm")]
)
def test_the_program_of_the_manual_runs(page, number):
    text = read(EXAMPLES.parents[1] / "docs" / "workflow-systems" / f"{page}.md")
    Path("program.py").write_text(re.findall("```python\n(.*?)```", text, re.S)[number])
    assert sh("python program.py") == "[0, 1, 4, 9]"


def test_batchtools_runs_the_program_of_the_manual():
    text = read(EXAMPLES.parents[1] / "docs" / "workflow-systems" / "batchtools.md")
    Path("squares.R").write_text(re.findall("```r\n(.*?)```", text, re.S)[0])
    assert sh("Rscript squares.R").splitlines()[-1] == "[1]  1  4  9 16"


def test_disbatch_runs_its_tasks_around_a_barrier():
    Path("Tasks").write_text("echo 1 > a\necho 2 > b\n#DISBATCH BARRIER\ncat a b > both\n")
    sh("sbatch --wait -n 2 disBatch Tasks")
    assert read("both") == "1\n2"


@pytest.mark.parametrize("shared_fs", [False, True])
def test_apps_of_parsl_have_files_resources_and_errors_at_muster(shared_fs):
    import parsl
    from parsl_muster import MusterExecutor

    @parsl.bash_app
    def shell(line, inputs=(), outputs=(), stdout=None, parsl_resource_specification=None):
        return line

    with parsl.load(parsl.Config(executors=[MusterExecutor("lab", shared_fs=shared_fs)])):
        first = shell("echo $CORES > made", outputs=[parsl.File("made")], parsl_resource_specification={"cores": 2, "memory": 500})
        shell("cat made", inputs=first.outputs, stdout="logs/second").result()
        assert read("logs/second") == "2"
        for stream, lines in ("logs/second", "2\nx"), (("logs/second", "a"), "2\nx\nx"), (("logs/second", "w"), "x"):
            shell("echo x", stdout=stream).result()
            assert read("logs/second") == lines
        assert shell("exit 3", outputs=[parsl.File("never")]).exception().exitcode == 3
        assert "nodes" in str(shell("true", parsl_resource_specification={"nodes": 2}).exception())
