"""Every view of a failure shows the error message of a real program, and not the end of its backtrace."""

from pathlib import Path

import muster
import pytest
from conftest import require, running_site, shell

JAVA = """class A {
    static void f(int n) { if (n == 0) throw new IllegalStateException("no mesh"); f(n - 1); }
    public static void main(String[] words) { f(90); }
}"""
#: A file, its text, the line that runs it, and a part of the cause.
PROGRAMS = {
    "python": ("a.py", "raise ValueError('no mesh\\nsee\\nthe\\nmanual')", "python3 a.py", "ValueError: no mesh"),
    "r": ("a.R", "f <- function() lm(y ~ x, list()); f()", "Rscript a.R", "not found"),
    "r-long": ("a.R", f"f <- function(x) stop('no mesh in this case'); f('{'x' * 45}')", "Rscript a.R", "no mesh"),
    "fortran": ("a.f90", "open(1, file='deck', status='old'); end", "gfortran -g a.f90 && ./a.out", "Cannot open file"),
    "fortran-crash": ("a.f90", "real, pointer :: p => null(); p = 1; end", "gfortran a.f90 && ./a.out", "received signal SIGSEGV"),
    "fortran-stop": ("a.f90", "print *, 'dt is too large'; error stop 1; end", "gfortran a.f90 && ./a.out", "dt is too large"),
    "c": ("a.c", "#include <assert.h>\nint main(int n) { assert(n == 3); }", "gcc a.c && ./a.out; exit $?", "Assertion"),
    "java": ("A.java", JAVA, "javac A.java && java A", "IllegalStateException: no mesh"),
}


@pytest.mark.parametrize("language", PROGRAMS)
def test_each_view_shows_the_cause(language, capfd):
    name, text, line, cause = PROGRAMS[language]
    require(line.split()[0])
    Path(name).write_text(text + "\n")

    with running_site():
        said = shell(f"muster run --on lab '{line}'", 1).stderr
        status, logs = shell("muster status").stdout, shell("muster logs 1")
        shell("muster report -o report.html")
    with pytest.raises(muster.TaskFailed, match=cause):
        muster.map(line)[0].check()

    summary = "".join(line for line in said.splitlines() if line.startswith("   | "))
    for view in summary, status, Path("report.html").read_text(), capfd.readouterr().err:
        assert cause in view and "Execution halted" not in view and "in ???" not in view
    assert line in status and cause in (logs.stdout if language == "fortran-stop" else logs.stderr)


def test_a_failure_is_repaired_only_when_a_retry_has_succeeded():
    report = "muster report -o report.html >&2; cat report.html"
    with running_site():
        shell("muster submit --wait --in-place test -e ::: a b; muster retry failed; muster wait", 1)
        assert "repaired" not in shell(report).stdout

        shell("touch a; muster retry failed; muster wait", 1)

        assert "2 repaired" in shell(report).stdout


def test_status_shows_a_failure_that_a_resume_has_repaired():
    with running_site():
        shell("muster run --on lab --in-place test -e ::: a", 1)
        assert "repaired" not in shell("muster status").stdout

        assert "repaired" in shell("touch a; muster run --on lab --in-place --resume-failed test -e ::: a; muster status").stdout
