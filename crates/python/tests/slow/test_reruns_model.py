"""U2: random mishaps happen to a study of up to three steps, and the four rules of reruns must hold.

The model does not predict which tasks Muster repeats. It compares the files with those of a clean run
in a plain shell, and learns from a ledger which tasks have started. The rules are in
``docs/reference/results.md``.
"""

import os
import random
import shutil
import signal
import subprocess
import warnings
from contextlib import contextmanager
from pathlib import Path

import muster
from conftest import until

MUSTER = os.environ.get("MUSTER_BIN", "muster")
CANCELLED = 5
# Each task logs its start with the contents of a file that no command names, and leaves a partial output if it is stopped.
PROGRAM = """sample=$1 output=$2; shift 2
{find_files}
text=$(cat "$@") || exit 1
echo partial > $output
echo {step} $sample $(cat .settings 2> /dev/null || echo -) >> {control}/ledger
while [ -e {control}/hold-{step}-$sample ]; do sleep 0.02; done
case $text in *bad*) exit 1; esac
echo {version} $text > $output
"""


def test_u2_reruns_are_right_harmless_honest_and_quiet(sequence, lab, tmp_path):
    rng = random.Random(sequence)
    # Any three consecutive sequences have all ways to handle files.
    study = (PythonStudy if sequence % 4 == 3 else Study)(rng, tmp_path, ["named", "whole", "in place"][sequence % 3])
    edits = [study.edit_sample, study.edit_program, study.add_sample, study.delete_result, study.edit_settings, study.relink, study.chmod]
    mishaps = [study.run_any, study.cancel, study.interrupt, study.mistype, study.fail_and_retry, study.edit_during_run, study.edit_result]
    study.run_all("")
    for _ in range(4):
        for action in [*rng.sample(edits, rng.randint(0, 2)), rng.choice(mishaps)]:
            print(f"# {action.__name__}")
            action()
        if rng.random() < 0.5:
            study.check()
    study.check()


class Study:
    """A directory with samples, and the commands that a scientist types there."""

    def __init__(self, rng, control, files):
        self.rng, self.control, self.files = rng, control, files
        self.path = Path("study").absolute()
        self.is_local = rng.random() < 0.25
        self.steps = rng.choice([["one"], ["one", "merge"], ["one", "two", "merge"], ["one", "two", "merge"]])
        if self.is_local and files == "whole":
            # Local runs cannot declare dependents, so each step's results would count as changes of the directory.
            self.steps = ["one"]
        self.declares_outputs = files == "named" or rng.random() < 0.5
        self.samples = ["a", "b"]
        self.path.mkdir()
        (control / "ledger").touch()
        for name in ["a.in", "b.in", ".settings", "notes"]:
            self.write(name)
        self.relink()
        for step in self.steps:
            self.edit_program(step)

    # The rules

    def check(self):
        """Right: a resume gives the files of a clean run. Quiet: another resume runs nothing. Honest: see `check_warnings`."""
        print("# check")
        self.run_all("--resume-changed")
        assert self.results(self.path) == self.clean_results()
        ledger = self.ledger()
        self.check_warnings(self.run_all("--resume-changed"))
        assert self.ledger() == ledger

    def check_warnings(self, messages):
        """A step names the unnamed file if one of its results predates the edit. Nothing else may warn."""
        seen = {(step, sample): settings for step, sample, settings in self.ledger()}
        for step, text in messages.items():
            versions = {settings for (name, _), settings in seen.items() if name == step}
            is_outdated = self.files == "in place" and versions - {(self.path / ".settings").read_text()}
            warnings = [line for line in text.splitlines() if "warning" in line]
            assert [".settings" in line for line in warnings] == [True] * bool(is_outdated)
            assert not (is_outdated and "all tasks are done" in text)

    def clean_results(self):
        clean, ledger = self.control / "clean", (self.control / "ledger").read_text()
        shutil.rmtree(clean, ignore_errors=True)
        shutil.copytree(self.path, clean, ignore=shutil.ignore_patterns("*.one", "*.two", "*.merge", ".muster-earlier"))
        lines = [self.command(step).replace("{}", sample) for step in self.steps for sample in self.samples]
        subprocess.run(["sh", "-ec", "\n".join(lines)], cwd=clean, check=True)
        (self.control / "ledger").write_text(ledger)
        return self.results(clean)

    def results(self, directory):
        return {path.name: path.read_text() for step in self.steps for path in directory.glob(f"*.{step}")}

    def ledger(self):
        return [tuple(line.split()) for line in (self.control / "ledger").read_text().splitlines()]

    # Edits

    def write(self, name, text=None):
        (self.path / name).write_text(text or str(self.rng.random()))

    def edit_sample(self):
        self.write(self.rng.choice(self.samples) + ".in")

    def add_sample(self):
        self.samples.insert(self.rng.randint(0, len(self.samples)), name := f"s{len(self.samples)}")
        self.write(f"{name}.in")

    def edit_program(self, step=None):
        step = step or self.rng.choice(self.steps)
        find_files = f"set -- {self.inputs(step).replace('{}', '$sample')}" if self.files == "whole" else ""
        self.write(f"{step}.sh", PROGRAM.format(step=step, control=self.control, version=self.rng.random(), find_files=find_files))

    def edit_settings(self):
        self.write(".settings")

    def delete_result(self):
        (self.path / self.output(self.rng.choice(self.steps)).replace("{}", "a")).unlink(missing_ok=True)

    def relink(self):
        target = self.control / str(self.rng.random())
        target.write_text(target.name)
        os.utime(target, (1e9, 1e9))
        (self.path / "reference").unlink(missing_ok=True)
        (self.path / "reference").symlink_to(target)

    def chmod(self):
        subprocess.run(["chmod", "-R", self.rng.choice(["g+w", "g-w"]), self.path], check=True)

    # Mishaps

    def run_any(self):
        resume = self.rng.choice(["", "--resume", "--resume-failed"])
        # These resumes keep a task whose result was deleted, so a later step could lack its input.
        is_complete = all((self.path / f"a.{step}").exists() for step in self.steps[:-1])
        self.run_all(resume, self.steps if is_complete or not resume else self.steps[:1])

    def cancel(self):
        """Submits all steps after an edit, and cancels them while the first step runs."""
        if self.is_local:
            return self.interrupt()
        self.write("a.in")
        with self.holding("a") as has_started:
            for step in self.steps:
                self.muster(self.line("submit", step, "--resume-changed"))
            until("the task runs", has_started)
            self.muster("cancel all")
            self.muster("wait all", status=CANCELLED)

    def interrupt(self):
        """Repeats the first step on purpose, presses Ctrl-C, and may type the command that Muster prints last."""
        first, *rest = self.samples
        with self.holding(rest[0]) as has_started:
            command = self.start(self.line(self.front_end(), "one", "-j 1"))
            until("the second task runs", has_started)
            command.send_signal(signal.SIGINT)
            print(message := command.communicate(timeout=300)[1])
            assert command.returncode == 130
        if self.rng.random() < 0.7:
            count = len(self.ledger())
            self.muster(message.splitlines()[-1].partition("muster ")[2])
            # The first result may have been on its way when the interrupt came.
            assert sorted(sample for _, sample, _ in self.ledger()[count:] if sample != first) == sorted(rest)

    def mistype(self):
        """Harmless: a mistyped command empties an output. After the correction, a retry must not do that again."""
        self.fail_first_step("", "sh eno.sh {} > {}.one")
        self.check()
        if not self.is_local:
            results = self.results(self.path)
            self.muster("retry", directory=self.rng.choice([self.path, Path.cwd()]))
            self.muster("wait all")
            assert self.results(self.path) == results

    def fail_and_retry(self):
        """A bad sample fails, and a retry after the correction runs only that sample."""
        self.write("b.in", "bad")
        self.fail_first_step("--resume-changed")
        self.write("b.in")
        count = len(self.ledger())
        for _ in range(2):
            self.muster("retry --run last", directory=self.rng.choice([self.path, Path.cwd()]))
        assert [sample for _, sample, _ in self.ledger()[count:]] == ["b"]
        assert (self.path / "b.one").read_text() == self.clean_results()["b.one"]

    def edit_during_run(self):
        """Edits a declared input, or an unnamed file, which the next resume then lists."""
        name = self.rng.choice(["reference", "notes"])
        with self.holding("a") as has_started:
            command = self.start(self.line(self.front_end(), "one", ""))
            until("the task runs", has_started)
            self.write(name)
        print(command.communicate(timeout=300)[1])
        assert command.returncode == 0
        if name == "notes" and self.files == "in place":
            assert "notes" in self.run_all("--resume-changed")["one"]
            # The results of later steps predate the edit.
            self.run_all("")

    def edit_result(self):
        """An edited result is the one difference from a clean run that a warning excuses."""
        self.check()
        name = self.output(self.steps[-1]).replace("{}", "a")
        self.write(name, "edited")
        assert name in self.run_all("--resume-changed")[self.steps[-1]]
        (self.path / name).unlink()

    @contextmanager
    def holding(self, sample):
        count, gate = len(self.ledger()), self.control / f"hold-one-{sample}"
        gate.touch()
        try:
            yield lambda: any(entry[:2] == ("one", sample) for entry in self.ledger()[count:])
        finally:
            gate.unlink()

    # Commands

    def run_all(self, resume, steps=None):
        """Runs or submits each step, and waits. Returns the messages of each command."""
        front_end = self.rng.choice(self.waiting_front_ends() + ["submit", "submit"] * (not self.is_local))
        messages = {step: self.muster(self.line(front_end, step, resume)) for step in steps or self.steps}
        if front_end == "submit":
            messages["wait"] = self.muster("wait all")
        return messages

    def fail_first_step(self, resume, command=None):
        self.muster(self.line(self.rng.choice(self.waiting_front_ends()), "one", resume, command), status=1)

    def front_end(self):
        return self.waiting_front_ends()[0]

    def waiting_front_ends(self):
        return ["run"] if self.is_local else ["run --on lab", "submit --wait"]

    def inputs(self, step):
        return {"one": "{}.in reference", "two": "{}.one"}.get(step) or " ".join(f"*.{name}" for name in self.steps[:-1])

    def output(self, step):
        return "all.merge" if step == "merge" else f"{{}}.{step}"

    def command(self, step):
        inputs = "" if self.files == "whole" else self.inputs(step)
        return f"sh {step}.sh {'all' if step == 'merge' else '{}'} {self.output(step)} {inputs}"

    def line(self, front_end, step, options, command=None):
        options += {"named": "", "whole": " --input .", "in place": " --in-place"}[self.files]
        if self.declares_outputs or self.files == "whole":
            options += f" --output {self.output(step) if self.declares_outputs else '.'}"
        if step == "one" and self.files == "in place":
            options += " --input reference"
        if step != "one" and not self.is_local:
            options += " --after here" if step == "merge" else " --after-each here"
        arguments = "" if step == "merge" else f" ::: {' '.join(self.samples)}"
        return f"{front_end} {options} '{command or self.command(step)}'{arguments}"

    def start(self, line, directory=None):
        print(f"$ muster {line}")
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        return subprocess.Popen(
            f"exec env --default-signal=INT {MUSTER} {line}", shell=True, cwd=directory or self.path, text=True, **pipes
        )

    def muster(self, line, status=0, directory=None):
        """Runs a command, and returns its messages."""
        command = self.start(line, directory)
        output, message = command.communicate(timeout=300)
        print(output + message, end="")
        assert command.returncode == status
        return message


class PythonStudy(Study):
    """A study whose steps are calls of `map`. Cancellations and interrupts still come from the command line."""

    def run_all(self, resume, steps=None):
        messages, after = {}, None
        with self.queue() as queue:
            for step in steps or self.steps:
                after, messages[step] = self.map(queue, step, resume, after)
                assert all([result.ok for result in after.results()])
        return messages

    def fail_first_step(self, resume, command=None):
        with self.queue() as queue:
            assert not all([result.ok for result in self.map(queue, "one", resume, None, command)[0].results()])

    @contextmanager
    def queue(self):
        os.chdir(self.path)
        with muster.Federation.local(workers=2) if self.is_local else muster.connect("lab") as queue, warnings.catch_warnings():
            warnings.simplefilter("ignore")
            yield queue
        os.chdir(self.path.parent)

    def map(self, queue, step, resume, after, command=None):
        options = {"named": {}, "whole": {"inputs": "."}, "in place": {"in_place": True}}[self.files]
        if self.declares_outputs or self.files == "whole":
            options["outputs"] = self.output(step).replace("{}", "{s}") if self.declares_outputs else "."
        if step == "one" and self.files == "in place":
            options["inputs"] = "reference"
        options.update({"after": after} if step == "merge" else {"after_each": after, "s": self.samples})
        options["resume"] = {"": False, "--resume-changed": True}.get(resume, "failed")
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            tasks = queue.map((command or self.command(step)).replace("{}", "{s}"), **options)
            print(f">>> map({step}, {options}):", [result.task_number for result in tasks.results()])
        print(text := "".join(f" warning: {warning.message}\n" for warning in caught), end="")
        return tasks, text
