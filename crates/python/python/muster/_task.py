"""Tasks and their results."""

from __future__ import annotations

import difflib
import functools
import inspect
import os
import re
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Callable, Iterable, Mapping, Sequence, TypeVar

from . import _amounts, _files
from ._core import Template

if TYPE_CHECKING:
    from ._amounts import Seconds, Size
    from ._core import Outcome
    from ._files import Inputs, Outputs

Call = TypeVar("Call", bound=Callable[..., None])

#: The algorithms that choose a worker.
ALGORITHMS = ("fcfs", "files", "time", "hosts", "random", "worst")

#: A command that a shell would run as it is: an absolute program and words without meaning to the shell.
_PLAIN = re.compile(r"/[\w./+-]+(?: +[\w./:=,+@%-]+)*")

_templates: dict[tuple[Any, ...], Template] = {}


#: Other words for fields, for suggestions.
_MEANT = {
    "output": "outputs", "outfile": "outputs", "outfiles": "outputs", "input": "inputs", "infile": "inputs", "files": "inputs",
    "timeout": "time_limit", "time": "time_limit", "walltime": "time_limit", "wall_time": "time_limit", "max_time": "time_limit",
    "environment": "env", "environ": "env", "core": "cores", "cpu": "cores", "cpus": "cores", "ncores": "cores", "threads": "cores",
    "mem": "memory", "ram": "memory", "gpu": "gpus", "retry": "retries", "max_retries": "retries", "hosts": "prefer", "host": "prefer",
    "conda": "software", "image": "software",
    "outdir": "output_dir", "out_dir": "output_dir", "output_directory": "output_dir",
}  # fmt: skip


def meant(word: str, fields: Iterable[str]) -> str | None:
    """Returns the field that an unknown word resembles, or ``None``."""
    fields = list(fields)
    if _MEANT.get(word.lower()) in fields:
        return _MEANT[word.lower()]
    return next(iter(difflib.get_close_matches(word.lower(), fields, 1, 0.75)), None)


def _known_fields(init: Call) -> Call:
    """Says which field is meant by an argument that does not exist."""
    fields = [name for name in inspect.signature(init).parameters if name not in ("self", "command")]
    known = {*fields, "command"}

    @functools.wraps(init)
    def checked(self: Any, *args: Any, **given: Any) -> None:
        for name in given.keys() - known if given else ():
            field = meant(name, fields)
            raise TypeError(f"Task() got an unexpected keyword argument {name!r}" + (f": did you mean {field!r}?" if field else ""))
        init(self, *args, **given)

    return checked  # type: ignore[return-value]


class Task(_files.Maker):
    """One run of an external program.

    :param command: A list of words, which is executed as it is, or a text for ``/bin/sh -c``.
    :param inputs: Files and directories that go along, also tasks and their outputs (:meth:`output`): paths (a relative one keeps its name, an absolute one is known
        by its base name), pairs ``(path, name)``, or a mapping of names to paths or bytes. In place of a path a URL will do;
        it is fetched once, by ``curl``.
    :param outputs: Files, directories or patterns that come back: names, which are placed under the same name below the
        working directory, or a mapping of names to paths. :data:`AT_SITE` in place of a path leaves the file at the site
        that made it; :attr:`Result.staying` has the input for later tasks, which preferably run there.
    :param env: Variables of the task's environment, beyond what each worker gives.
    :param cores: What the task occupies; also ``memory``, ``disk`` (bytes or texts such as ``"2 GB"``) and ``gpus``.
    :param category: Tasks of one category are alike and share run-time statistics; else it is the program's name.
    :param priority: Greater goes first.
    :param tag: Anything that helps you to recognise the task.
    :param retries: How often a failed attempt is followed by another. Losing a worker is never charged.
    :param time_limit: Seconds, or a text such as ``"90 min"``, after which a running attempt is ended as failed.
    :param prefer: Hosts or sites to run at, best first.
    :param algorithm: How a worker is chosen: ``fcfs``, ``files``, ``time``, ``hosts``, ``random`` or ``worst``.
    :param fast_abort: Give up an attempt that runs longer than this multiple of its category's mean; try elsewhere.
    :param in_place: Run in the current directory instead of a sandbox, with the whole environment of this process. Workers that
        do not see the directory run no such task. Inputs are there already, and ``outputs`` only checks that they were written.
    :param allow_unchanged: Accept outputs that were there before and were not written.
    :param software: What the program runs in: an environment packed by conda-pack or venv-pack, or an image of Apptainer. Each worker
        unpacks it once.
    :param checkpoint: Names or patterns of files by which the program goes on after an interruption. They are saved when its worker
        leaves and tells it to exit, and when it ends with code 85. The next attempt finds them, with the other outputs.
    :param after: Tasks that must have succeeded before. If one fails, this one fails as well, with the status ``dependency``.
    :param grace: Seconds that the program has to save and exit after SIGTERM, 10 if nothing is said.
    """

    @_known_fields
    def __init__(
        self,
        command: str | Sequence[str],
        *,
        inputs: Inputs | None = None,
        outputs: Outputs | None = None,
        env: Mapping[str, str] | None = None,
        cores: float = 1,
        memory: Size | None = None,
        disk: Size | None = None,
        gpus: int = 0,
        category: str | None = None,
        priority: int = 0,
        tag: Any = None,
        retries: int = 0,
        time_limit: Seconds | None = None,
        prefer: str | Sequence[str] = (),
        algorithm: str | None = None,
        fast_abort: float | None = None,
        in_place: bool = False,
        allow_unchanged: bool = False,
        grace: Seconds | None = None,
        software: _files.PathLike | None = None,
        checkpoint: str | Sequence[str] = (),
        after: Task | Iterable[Task] = (),
    ) -> None:
        self.command = command
        self.words = _words(command)
        self.inputs = _files.inputs(inputs)
        self.outputs = _files.outputs(outputs)
        self.env = {str(name): str(value) for name, value in (env or {}).items()}
        self.cores = cores
        self.memory = memory
        self.disk = disk
        self.gpus = gpus
        self.category = category
        self.priority = priority
        self.tag = tag
        self.retries = retries
        self.time_limit = time_limit
        self.prefer = (prefer,) if isinstance(prefer, str) else tuple(prefer)
        self.algorithm = algorithm
        self.fast_abort = fast_abort
        self.in_place = in_place
        self.allow_unchanged = allow_unchanged
        self.grace = grace
        self.software = software
        self.checkpoint = (checkpoint,) if isinstance(checkpoint, str) else tuple(checkpoint)
        self.after = [after] if isinstance(after, Task) else list(after)
        #: The task's number at its queue, once it is submitted.
        self.id: int | None = None
        #: The result, when the task has ended.
        self.result: Result | None = None
        self._template()

    def __repr__(self) -> str:
        state = "new" if self.id is None else f"{self.id}{'' if self.result is None else ' ' + self.result.status}"
        return f"<Task {state} {self.command!r}>"

    def output(self, name: str) -> _files.TaskOutput:
        """An output of this task as an input of another, which then waits for this one and gets the file under the same name."""
        return _files.TaskOutput(self, name)

    def _template(self) -> Template:
        category = self.category
        if category is None:
            program = self.words[0] if len(self.words) == 1 else _program(self.command)
            category = _category_of(program)
        return template(
            env={**environment(), **self.env} if self.in_place else self.env,
            place=os.getcwd() if self.in_place else None,
            grace=self.grace,
            cores=self.cores,
            memory=self.memory,
            disk=self.disk,
            gpus=self.gpus,
            category=category,
            priority=self.priority,
            retries=self.retries,
            time_limit=self.time_limit,
            prefer=self.prefer,
            algorithm=self.algorithm,
            fast_abort=self.fast_abort,
            checkpoint=bool(self.checkpoint),
        )

    def _landings(self, base: str) -> list[tuple[str, str | None, bool, str]]:
        # What an earlier attempt has written is there before the last one.
        may_be_there = self.allow_unchanged or self.checkpoint
        saved = _files.landings(dict.fromkeys(self.checkpoint), base, "failure")
        return _files.landings(self.outputs, base, "present" if may_be_there else "always") + saved


class Result:
    """The result of a task, which has exactly one."""

    __slots__ = ("task", "id", "_outcome", "outputs", "staying")

    def __init__(self, task: Task | None, outcome: Outcome) -> None:
        #: The task, if it was submitted by this process.
        self.task = task
        #: Its number.
        self.id: int = outcome.number
        self._outcome = outcome
        #: The outputs that came back, by their names in the sandbox, with their paths.
        self.outputs: dict[str, Path] = {
            name: Path(path) for name, path, _ in outcome.outputs if path is not None
        }
        if task is not None and task.in_place and self.ok:
            self.outputs = {name: Path(name) for name in task.outputs if not _files.is_pattern(name)}
        #: The outputs that stay at their site, by their names in the sandbox: each is an input of other tasks,
        #: ``inputs={"name": result.staying["name"]}``, for a day after the last that needed it.
        self.staying: dict[str, str] = dict(outcome.staying)

    @property
    def ok(self) -> bool:
        """Whether the task succeeded: exit code 0, and all declared outputs."""
        return self._outcome.kind == "done"

    @property
    def status(self) -> str:
        """In one word: ``done``, ``exit``, ``signal``, ``time_limit``, ``cancelled``, ``output_missing``, ..."""
        return self._outcome.kind

    @property
    def exit_code(self) -> int | None:
        """The exit code, if the program ended by itself."""
        kind = self._outcome.kind
        if kind in ("done", "exit", "not_found", "not_executable"):
            return self._outcome.code
        return 0 if kind == "output_missing" else None

    @property
    def signal(self) -> int | None:
        """The signal that ended the program, if one did."""
        return self._outcome.code if self._outcome.kind == "signal" else None

    @property
    def error(self) -> str | None:
        """A sentence about the error, if there was one."""
        return sentence(self._outcome)

    @property
    def stdout(self) -> str:
        """All that the program wrote to standard output."""
        return self._outcome.stdout.decode(errors="replace")

    @property
    def stderr(self) -> str:
        """All that the program wrote to standard error."""
        return self._outcome.stderr.decode(errors="replace")

    @property
    def stdout_bytes(self) -> bytes:
        """Standard output as it was written."""
        return self._outcome.stdout

    @property
    def tag(self) -> Any:
        """The task's tag."""
        return self.task.tag if self.task is not None else None

    @property
    def task_number(self) -> int:
        """The master's number of the task; 0 if it never had it."""
        return self._outcome.task

    @property
    def site(self) -> str:
        """The site where it ran."""
        return self._outcome.site

    @property
    def worker(self) -> str:
        """The worker that ran it."""
        return self._outcome.worker

    @property
    def attempts(self) -> int:
        """How many attempts were made."""
        return self._outcome.attempts

    @property
    def seconds(self) -> float:
        """How long the attempt that counts ran."""
        return self._outcome.seconds

    @property
    def cpu_seconds(self) -> float:
        """Processor time, user and system."""
        return self._outcome.cpu_seconds

    @property
    def rss_bytes(self) -> int:
        """The greatest resident size of one of its processes."""
        return self._outcome.rss_bytes

    def check(self) -> Result:
        """Returns the result if the task succeeded.

        :raises TaskFailed: if it did not.
        """
        if not self.ok:
            raise TaskFailed(self)
        return self

    def row(self) -> dict[str, Any]:
        """The result as one row of a table."""
        return {
            "id": self.id,
            "tag": self.tag,
            "command": None if self.task is None else self.task.command,
            "ok": self.ok,
            "status": self.status,
            "exit_code": self.exit_code,
            "site": self.site,
            "worker": self.worker,
            "attempts": self.attempts,
            "seconds": self.seconds,
            "cpu_seconds": self.cpu_seconds,
            "rss_bytes": self.rss_bytes,
            "error": self.error,
        }

    def __repr__(self) -> str:
        what = "" if self.task is None else f" of {self.task.command!r}"
        where = f" at {self.site}" if self.site else ""
        return f"<Result {self.id}{what}: {self.error or f'done in {self.seconds:.3f} s'}{where}>"

    def __getstate__(self) -> tuple[Any, ...]:
        outcome = SimpleNamespace(**{name: getattr(self._outcome, name) for name in _RECORDED})
        return self.task, self.id, outcome, self.outputs, self.staying

    def __setstate__(self, state: Any) -> None:
        self.task, self.id, self._outcome, self.outputs, self.staying = state


#: What an outcome consists of.
_RECORDED = (
    "number", "task", "kind", "code", "detail", "worker", "site", "attempts", "seconds", "cpu_seconds", "rss_bytes", "submitted_ms",
    "finished_ms", "outputs", "staying", "missing", "note", "stdout", "stderr",
)  # fmt: skip


class TaskFailed(Exception):
    """A task has failed. ``result`` has the details."""

    def __init__(self, result: Result) -> None:
        self.result = result
        end = result.stderr.strip().splitlines()[-1:] if result.stderr else []
        super().__init__(": ".join([f"task {result.id} {result.error}", *end]))

    def __reduce__(self) -> tuple[Any, ...]:
        return TaskFailed, (self.result,)


def template(
    *,
    env: Mapping[str, str],
    cores: float | None,
    memory: Size | None,
    disk: Size | None,
    gpus: int,
    category: str,
    priority: int,
    retries: int,
    time_limit: Seconds | None,
    prefer: Sequence[str],
    algorithm: str | None,
    fast_abort: float | None,
    server: tuple[str, ...] | None = None,
    place: str | None = None,
    grace: Seconds | None = None,
    checkpoint: bool = False,
) -> Template:
    """The template of these fields: equal fields, the same object."""
    key: tuple[Any, ...] = (server, tuple(env.items()), cores, memory, disk, gpus, category, priority, retries)
    key += (time_limit, tuple(prefer), algorithm, fast_abort, place, grace, checkpoint)
    known = _templates.get(key)
    if known is not None:
        return known
    if algorithm is None:
        algorithm = "hosts" if prefer else "fcfs"
    if algorithm not in ALGORITHMS:
        raise ValueError(f"algorithm is one of {', '.join(ALGORITHMS)}, not {algorithm!r}")
    if fast_abort is not None and not 1 <= fast_abort <= 1000:
        raise ValueError("fast_abort is a multiple from 1 to 1000")
    made = Template(
        {
            "server": None if server is None else list(server),
            "environment": list(env.items()),
            "grace_us": None if grace is None else round(_amounts.seconds(grace, "grace") * 1e6),
            "in_place": place is not None,
            "checkpoint": checkpoint,
            "cores_milli": _amounts.cores(cores if cores is not None else 0),
            "gpus": _amounts.whole(gpus, "gpus"),
            "memory_bytes": _amounts.size(memory if memory is not None else 0, "memory"),
            "disk_bytes": _amounts.size(disk if disk is not None else 0, "disk"),
            "priority": _amounts.whole(priority, "priority", -(2**31)),
            "retries": _amounts.whole(retries, "retries", 0, 65535),
            "wall_us": None if time_limit is None else round(_amounts.seconds(time_limit, "time_limit") * 1e6),
            "fast_abort_percent": None if fast_abort is None else round(fast_abort * 100),
            "algorithm": algorithm,
            "preferred": [str(name) for name in prefer],
            "category": str(category),
        }
    )
    if len(_templates) > 10_000:
        _templates.clear()
    _templates[key] = made
    return made


def sentence(outcome: Outcome) -> str | None:
    """What went wrong, in words that follow "the task"."""
    code, detail = outcome.code, outcome.detail
    return {
        "done": None,
        "exit": f"ended with exit code {code}",
        "signal": f"was ended by signal {code}",
        "time_limit": "ran longer than its limit",
        "not_found": "names a program that is not there",
        "not_executable": "names a program that cannot be executed",
        "cannot_start": f"could not be started: {os.strerror(code)}",
        "input_missing": f"has an input that could not be had: {detail}",
        "output_missing": f"did not leave {detail}",
        "too_much_output": "wrote more than it may",
        "lost_too_often": "was lost too often",
        "exhausted": f"occupied {detail}",
        "bad_archive": f"has an input that cannot be unpacked: {detail}",
        "cancelled": "was cancelled",
        "dependency": f"did not run, because {detail} ended otherwise than it needs",
        "delivered": "has ended, and another command has taken its result",
        "refused": f"was not taken: {detail}",
        "not_brought": f"has an output that could not be written here: {detail}",
    }.get(outcome.kind, f"ended as {outcome.kind}")


def environment() -> dict[str, str]:
    """The environment of this process, without what is no text."""
    return {name: value for name, value in os.environ.items() if _is_text(name + value)}


def _is_text(value: str) -> bool:
    try:
        value.encode()
    except UnicodeEncodeError:
        return False
    return True


def _words(command: str | Sequence[str]) -> list[str]:
    if isinstance(command, str):
        if not command.strip():
            raise ValueError("a task needs a command")
        if _PLAIN.fullmatch(command):
            return command.split()
        return ["/bin/sh", "-c", command]
    if isinstance(command, (bytes, bytearray)):
        raise TypeError("command is a text or a list of texts, not bytes")
    words = [word if isinstance(word, str) else _path(word) for word in command]
    if not words:
        raise ValueError("a task needs a command")
    return words


def _path(word: Any) -> str:
    path = os.fspath(word) if isinstance(word, os.PathLike) else word
    if not isinstance(path, str):
        raise TypeError(f"a word of a command is a text, not {type(path).__name__}")
    return path


@functools.lru_cache(maxsize=64)
def _category_of(program: str) -> str:
    """Returns the name of a program, as far as it fits the limits of a category."""
    name = "".join(filter(str.isprintable, program.rpartition("/")[2]))
    return name.encode()[:64].decode(errors="ignore") or "task"


def _program(command: str | Sequence[str]) -> str:
    if isinstance(command, str):
        words = command.split()
        return words[0] if words else ""
    return os.fspath(command[0])

