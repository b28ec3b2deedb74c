"""Generated jobs give the same files, warnings and records through every front end.

Each job goes through ``muster run``, ``muster submit`` with ``muster wait``, ``muster.map`` and plain
tasks on a queue, in a directory for each. A plain shell gives the right files, and a ledger that the
tasks write shows which tasks have started. The front ends may differ only as ``DIFFERENCES`` states.
"""

from __future__ import annotations

import csv
import json
import os
import random
import re
import shlex
import signal
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

from conftest import until

#: The documented differences, each with the front ends that have it.
DIFFERENCES = {
    # errors/MU0507.md: a command is refused if two of its tasks declare the same output file.
    "accepts equal output files": {"map", "queue"},
    # tasks/reruns.md, "Maps in Python": there is no run to list, resume or retry, so the script selects the tasks itself.
    "has no record": {"queue"},
    # guides/python.md, "Several steps": the script lists the inputs and gives them their names in the sandbox.
    "uploads only declared inputs": {"queue"},
    # commands/retry.md: a retry waits only if the original command waited. The record has no exit status either.
    "does not wait": {"submit"},
}

MUSTER = os.environ.get("MUSTER_BIN", "muster")
COMMAND = "sh work.sh {name} {file} {result}"
# The ledger has the task's name, the name of its input and its resources. The input says whether the task fails.
PROGRAM = """echo $1 $2 $CORES $MEMORY >> {control}/ledger
while [ -e {control}/hold-$1 ]; do sleep 0.02; done
text=$(cat $2) || exit 1
[ $text = fail-early ] && exit 3
for output in {outputs}; do
    mkdir -p $(dirname $output)
    echo $1 $text ${{SETTING:-}} > $output
    [ $text = fail-late ] && exit 3
done
exit 0
"""
#: For each kind of output, its declaration and the files that the program writes.
OUTPUTS = {
    "file": ("{result}.out", ["{result}.out"]),
    "directory": ("out/{result}/", ["out/{result}/first", "out/{result}/deep/second"]),
    "pattern": ("{result}.*.txt", ["{result}.1.txt", "{result}.2.txt"]),
}
#: For each resource, the value of its option and the amounts that samples can have.
RESOURCES = {
    "memory": ("{amount}M", ["100", "200"]),
    "cores": ("{amount}", ["1", "2"]),
    "time_limit": ("{amount}m", ["10", "20"]),
    "gpus": ("{amount}", ["0"]),
}
#: The kinds of warnings. A line of standard error that matches neither these nor `NOTICES` is a kind of its own.
WARNINGS = {
    "failed": r"ended with exit code 3|\d+ tasks? failed|^also t\d+: ",
    "refused": r"\[MU0507\]",
    "edited": r"was changed here after task \d+ was submitted",
    "clash": r"tasks \d+ and \d+ both returned|give each task its own",
}
#: Progress and summaries, which are not compared.
NOTICES = [
    r"^\d+/\d+ tasks ",
    r"^\d+ ok, \d+ failed",
    r"^all tasks are done$",
    r"^\d+ rows? to run",
    r"^`muster retry \.` runs the unsuccessful tasks again",
    r"^run \d+, in ",
    r"^retrying tasks? ",
]

#: For each job: where it runs, its kind of output, the resource that has a placeholder, and its events.
#: Any four consecutive sequences have all of them.
STORIES = [
    ("sandbox", "file", "memory", ["fail", "retry", "resume"]),
    ("in place", "directory", None, ["fail", "resume", "edit and rerun"]),
    ("sandbox", "pattern", None, ["fail", "resume", "edit result"]),
    ("sandbox", "file", None, ["clash"]),
    ("in place", "pattern", "time_limit", ["fail", "retry", "edit result"]),
    ("sandbox", "directory", None, ["run", "edit and resume"]),
    ("sandbox", "directory", "cores", ["fail", "retry"]),
    ("sandbox", "file", "gpus", ["fail", "retry", "edit result"]),
    ("sandbox", "pattern", None, ["fail", "retry", "edit and rerun"]),
    ("sandbox", "directory", None, ["clash"]),
    ("in place", "file", None, ["run", "edit and resume"]),
    ("sandbox", "directory", None, ["edit result"]),
]


def test_front_ends_give_the_same_files_warnings_and_records(sequence, lab, tmp_path):
    rng = random.Random(sequence)
    for number, story in enumerate(STORIES[sequence % 4 :: 4]):
        job = generate_job(rng, *story, is_local=(sequence // 4 + sequence + number) % 2 == 0)
        print(f"# {job}")
        shell = Shell(job, tmp_path / f"{number}-shell")
        front_ends = [kind(job, tmp_path / f"{number}-{kind.name}") for kind in (Run, Submit, Map, Queue)]
        for step in job.steps:
            print(f"# {step}")
            shell.perform(step)
            for front_end in front_ends:
                assert front_end.perform(step) == expected_outcome(job, step, shell, front_end), front_end.name
            check_records(job, step, front_ends)


def expected_outcome(job, step, shell, front_end):
    """Returns what the shell has produced, adjusted for the documented differences."""
    if front_end.refuses(step):
        inputs = {path: text for path, text in step.edits.items() if not path.startswith("../")}
        return Outcome(status=2, started=[], files=inputs, warnings={"refused"})
    files = shell.files()
    warnings = {"failed"} if step.failing else set()
    is_kept_apart = step.conflict and not job.is_in_place
    if is_kept_apart:
        warnings.add(step.conflict)
        for name, text in shell.overwritten.items():
            files[f"{name}.tN"] = files[name]
            files[name] = text
    started = sorted(job.ledger_entry(sample) for sample in step.starting)
    return Outcome(
        status=1 if step.failing or is_kept_apart and step.conflict == "clash" else 0, started=started, files=files, warnings=warnings
    )


def check_records(job, step, front_ends):
    """All front ends that keep records have the same, and the last run has a row for each sample."""
    records = {front_end: front_end.records() for front_end in front_ends}
    reference = next(records[front_end] for front_end in front_ends if not front_end.refuses(step))
    failed = len(step.failing) + (step.conflict == "clash" and not job.is_in_place)
    assert reference[-1]["rows"] == {"total": len(job.samples), "ok": len(job.samples) - failed, "failed": failed, "cancelled": 0}
    for front_end in front_ends:
        expected = [] if front_end.has("has no record") or front_end.refuses(step) else reference
        if front_end.has("does not wait"):
            expected = [{**run, "exit_code": None} for run in expected]
        assert records[front_end] == expected, front_end.name


@dataclass
class Outcome:
    """What the user sees after a step."""

    status: int
    started: list[str]
    files: dict[str, str]
    warnings: set[str]


# Jobs


@dataclass
class Step:
    """The user edits inputs, and then runs, resumes or retries the job."""

    action: str
    #: The new contents of input files, by their paths.
    edits: dict[str, str]
    starting: list[dict[str, str]]
    failing: list[dict[str, str]] = field(default_factory=list)
    #: "edited" if the user edits a result of `held` while that task runs, and "clash" if another task returns its files first.
    conflict: str | None = None
    held: dict[str, str] | None = None


@dataclass
class Job:
    #: The values of the placeholders, for each task.
    samples: list[dict[str, str]]
    is_in_place: bool
    #: Whether the front ends start their own workers. `muster submit` always uses the project.
    is_local: bool
    output_kind: str
    resource: str | None
    steps: list[Step] = field(default_factory=list, repr=False)

    def options(self):
        """Returns the options with their placeholders, under their names in Python."""
        options = {"output": OUTPUTS[self.output_kind][0]}
        if self.resource:
            options[self.resource] = RESOURCES[self.resource][0]
        options["env"] = "SETTING={setting}"
        return options

    def outputs(self, sample):
        return [name.format(**sample) for name in OUTPUTS[self.output_kind][1]]

    def input_name(self, sample):
        """Returns the name under which a task sees its input."""
        is_renamed = sample["file"].startswith("../") and not self.is_in_place
        return os.path.basename(sample["file"]) if is_renamed else sample["file"]

    def ledger_entry(self, sample):
        cores = sample["amount"] if self.resource == "cores" else "1"
        memory = sample["amount"] if self.resource == "memory" else "0"
        return f"{sample['name']} {self.input_name(sample)} {cores} {memory}"


def generate_job(rng, place, output_kind, resource, events, is_local):
    paths = [
        "top.in",
        "data/deep/nested.in",
        "../left/same.in",
        "../right/same.in",
        *rng.sample(["data/same.in", "more.in"], rng.randint(0, 1)),
    ]
    rng.shuffle(paths)
    samples = [{"name": f"s{index}", "file": path, "result": f"r{index}"} for index, path in enumerate(paths)]
    # Only the project's worker is known to have two cores.
    is_local = is_local and resource != "cores"
    job = Job(samples, place == "in place", is_local, output_kind, resource)
    for index, sample in enumerate(samples):
        sample["setting"] = f"v{rng.randrange(1000)}"
        if resource:
            amounts = RESOURCES[resource][1]
            sample["amount"] = amounts[index % len(amounts)]
    for event in events:
        job.steps.append(generate_step(rng, job, event))
    return job


def generate_step(rng, job, event):
    """Returns the next step of the job. The first step writes all inputs, and the step after a failure repairs the bad inputs."""
    samples = job.samples
    changed = list(job.steps[-1].failing if job.steps else samples)
    if event in ("edit and resume", "edit and rerun", "edit result") and not changed:
        changed = [rng.choice(samples)]
    edits = {sample["file"]: str(rng.random()) for sample in changed}
    if event in ("retry", "resume", "edit and resume"):
        return Step(event.split()[-1], edits, starting=changed)
    step = Step("run", edits, starting=samples)
    if event == "fail":
        step.failing = rng.sample(samples, 2)
        edits.update(zip((sample["file"] for sample in step.failing), ["fail-early", "fail-late"]))
    elif event == "edit result":
        step.conflict = "edited"
        step.held = rng.choice(samples)
    elif event == "clash":
        step.conflict = "clash"
        step.held = rng.choice(samples[1:])
        step.held["result"] = samples[0]["result"]
    return step


# Front ends


class Workplace:
    """The directories of one job. The user works in `study`, and the ledger and the gates are outside it."""

    def __init__(self, job, control):
        self.job = job
        self.control = control
        self.study = control / "study"
        outputs = " ".join(job.outputs({"result": "$3"}))
        self.write("work.sh", PROGRAM.format(control=control, outputs=outputs))

    def prepare(self, step):
        (self.control / "ledger").write_text("")
        for path, text in step.edits.items():
            self.write(path, text)

    def edit_result(self, sample):
        self.write(self.job.outputs(sample)[0], "edited by the user")

    def write(self, name, text):
        path = Path(os.path.normpath(self.study / name))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    def ledger(self):
        return (self.control / "ledger").read_text().splitlines()

    def files(self):
        paths = [path for path in self.study.rglob("*") if path.is_file() and path.name != "work.sh"]
        files = {re.sub(r"\.t\d+$", ".tN", str(path.relative_to(self.study))): path.read_text() for path in paths}
        assert len(files) == len(paths), f"a result was renamed twice: {paths}"
        return files


class Shell(Workplace):
    """The oracle, which runs all tasks one after the other in every step."""

    def perform(self, step):
        self.prepare(step)
        for sample in self.job.samples:
            if sample is not step.held:
                self.run_task(sample)
        #: The files that the held task overwrites, with their earlier contents.
        self.overwritten = {}
        if step.conflict == "edited":
            self.edit_result(step.held)
        if step.conflict:
            names = self.job.outputs(step.held)[: 1 if step.conflict == "edited" else None]
            self.overwritten = {name: (self.study / name).read_text() for name in names}
            self.run_task(step.held)

    def run_task(self, sample):
        env = {**os.environ, "SETTING": sample.get("setting", "")}
        subprocess.run(COMMAND.format(**sample), shell=True, cwd=self.study, env=env, check=False)


class FrontEnd(Workplace):
    """A way to run a job. A subclass has a `name`, and a method `commands` that returns what the user types for a step."""

    def has(self, difference):
        return self.name in DIFFERENCES[difference]

    def refuses(self, step):
        return step.conflict == "clash" and self.job.output_kind == "file" and not self.has("accepts equal output files")

    def perform(self, step):
        self.prepare(step)
        if step.held:
            self.gate(step.held).touch()
        if step.conflict == "clash":
            self.gate(self.job.samples[0]).touch()
        commands = self.commands(step) if step.action != "retry" or self.has("has no record") else self.retry_commands()
        if self.has("does not wait"):
            commands.append([MUSTER, "wait", "."])
        line = " && ".join(shlex.join(command) for command in commands)
        print(f"$ {line}")
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.PIPE}
        with subprocess.Popen(line, shell=True, cwd=self.study, text=True, start_new_session=True, **pipes) as process:
            try:
                if step.conflict and not self.refuses(step):
                    self.cause_conflict(step, process)
                messages = process.communicate(timeout=120)[1]
            finally:
                for gate in self.control.glob("hold-*"):
                    gate.unlink()
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)
        print(messages, end="")
        return Outcome(process.returncode, sorted(self.ledger()), self.files(), classify(messages))

    def retry_commands(self):
        return [[MUSTER, "retry", "--run", str(self.runs()[-1]["run"])]]

    def cause_conflict(self, step, process):
        """Lets the held task continue once another file is in the place of its result."""

        def wait(what, true_yet):
            until(what, lambda: true_yet() or process.poll() is not None)
            assert true_yet(), process.communicate()[1]

        wait("the task runs", lambda: any(entry.split()[0] == step.held["name"] for entry in self.ledger()))
        if step.conflict == "edited":
            self.edit_result(step.held)
        else:
            # The first task ends only now, so that both tasks were unfinished at the same time.
            self.gate(self.job.samples[0]).unlink()
            wait("the first result arrives", lambda: all((self.study / name).exists() for name in self.job.outputs(step.held)))
        self.gate(step.held).unlink()

    def gate(self, sample):
        return self.control / f"hold-{sample['name']}"

    def runs(self):
        return [run for run in list_runs()["runs"] if run["directory"] == str(self.study)]

    def records(self):
        """Returns the counts of this directory's runs, and the tasks of the last run."""
        runs = self.runs()
        records = [{key: run[key] for key in ("state", "exit_code", "tasks", "ok", "failed", "rows")} for run in runs]
        if runs:
            records[-1]["ended"] = sorted(summarize_task(task) for task in list_runs(str(runs[-1]["run"]))["ended"])
        return records


class Run(FrontEnd):
    name = "run"

    def commands(self, step):
        with open(self.control / "samples.csv", "w", newline="") as file:
            table = csv.DictWriter(file, list(self.job.samples[0]))
            table.writeheader()
            table.writerows(self.job.samples)
        options = [f"--{name.replace('_', '-')}={value}" for name, value in self.job.options().items()]
        options += ["--in-place"] * self.job.is_in_place + ["--resume-changed"] * (step.action == "resume")
        return [[MUSTER, self.name, *self.destination(), "--from-csv=../samples.csv", *options, COMMAND]]

    def destination(self):
        return ["--workers=2"] if self.job.is_local else ["--on=lab"]


class Submit(Run):
    name = "submit"

    def destination(self):
        return []


class Map(FrontEnd):
    name = "map"

    def commands(self, step):
        options = {**self.job.options(), "cases": self.job.samples, "in_place": self.job.is_in_place, "resume": step.action == "resume"}
        options.update({"workers": 2} if self.job.is_local else {"on": "lab"})
        return [python_command(f"results = muster.map({COMMAND!r}, **{options!r})")]


class Queue(FrontEnd):
    name = "queue"

    def commands(self, step):
        queue = "muster.Federation.local(workers=2)" if self.job.is_local else "muster.connect('lab')"
        tasks = [self.describe_task(sample) for sample in step.starting]
        script = f"with {queue} as queue:\n    for task in {tasks!r}: queue.submit(muster.Task(**task))\n    results = list(queue.as_completed())"
        return [python_command(script)]

    def describe_task(self, sample):
        name = self.job.input_name(sample)
        task = {option: value.format(**sample) for option, value in self.job.options().items()}
        task.update(command=COMMAND.format(**{**sample, "file": name}), in_place=self.job.is_in_place)
        if self.has("uploads only declared inputs") and not self.job.is_in_place:
            task["input"] = {"work.sh": "work.sh", name: sample["file"]}
        return task


def python_command(script):
    """Returns a command that runs the script, prints each warning on one line, and exits with status 1 if one of `results` has failed."""
    start = "import muster, warnings\nwarnings.formatwarning = lambda message, *_: f'Python warning: {message}\\n'"
    return [sys.executable, "-W", "always", "-c", f"{start}\n{script}\nraise SystemExit(not all(result.ok for result in results))"]


def classify(messages):
    """Returns the kinds of warnings in the standard error of a front end."""
    kinds = set()
    for line in filter(None, map(str.strip, messages.splitlines())):
        if not any(re.search(notice, line) for notice in NOTICES):
            kinds |= {kind for kind, pattern in WARNINGS.items() if re.search(pattern, line)} or {line}
    return kinds


def list_runs(*arguments):
    return json.loads(subprocess.run([MUSTER, "runs", "--json", *arguments], capture_output=True, check=True, timeout=120).stdout)


def summarize_task(task):
    """Returns the comparable part of a task's record. The comparison of the directories covers the renaming of files."""
    failure = re.sub(r"tasks \d+ and \d+ both returned.*", "clash", (task["failure"] or "").partition(" (on ")[0])
    return task["task"], task["command"], failure, sorted(re.sub(r"\.t\d+$", "", name) for name in task["files"])
