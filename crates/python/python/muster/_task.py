"""Tasks and their results."""

from __future__ import annotations

import difflib
import functools
import inspect
import operator
import os
import re
import warnings
import weakref
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Callable, Iterable, Mapping, Sequence, TypeVar

from . import _files, _options
from ._core import error_message, shell_words
from ._newest_outputs import link_aside

if TYPE_CHECKING:
    from ._amounts import Seconds, Size
    from ._core import FailureLimit, Options, Outcome
    from ._files import Command, Inputs, MadeInput, Outputs, PathLike
    from ._map import Ensemble
    from ._newest_outputs import NewestDir
    from ._options import Amounts, Names, Sources

Call = TypeVar("Call", bound=Callable[..., None])

#: Matches a command that needs no shell: an absolute program path and arguments without special
#: characters.
_PLAIN = re.compile(r"/[\w./+-]+(?: +[\w./:=,+@%-]+)*")

_option_values = operator.attrgetter(*_options.NAMES)


#: Synonyms of option names, for "did you mean" suggestions.
_MEANT = {
    "outfile": "outputs", "outfiles": "outputs", "infile": "inputs", "files": "inputs",
    "timeout": "time_limit", "time": "time_limit", "walltime": "time_limit", "wall_time": "time_limit", "max_time": "time_limit",
    "environment": "env", "environ": "env", "core": "cores", "cpu": "cores", "cpus": "cores", "ncores": "cores", "threads": "cores",
    "mem": "memory", "ram": "memory", "gpu": "gpus", "retry": "retries", "max_retries": "retries", "hosts": "prefer", "host": "prefer",
    "conda": "software", "image": "software", "features": "feature", "resources": "resource", "urls": "url",
    "outdir": "output_dir", "out_dir": "output_dir", "output_directory": "output_dir",
}  # fmt: skip


def meant(word: str, fields: Iterable[str]) -> str | None:
    """Returns the option that an unknown keyword resembles, or ``None``."""
    fields = list(fields)
    if _MEANT.get(word.lower()) in fields:
        return _MEANT[word.lower()]
    return next(iter(difflib.get_close_matches(word.lower(), fields, 1, 0.75)), None)


def _known_fields(init: Call) -> Call:
    """Suggests the closest option when a caller passes an unknown keyword."""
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
    """A command to run, with its files and options.

    The options match ``muster submit``, with underscores instead of dashes. A size is a number of
    bytes or a string such as ``"4G"``. A time is a number of seconds or a string such as
    ``"1h30m"``. Strings are parsed as on the command line, so ``"4096"`` means 4 GiB of memory.
    Repeatable options take one value or a list.

    The task gets the files that its command names, and its ``input``. If you declare no output, every
    new or changed file is downloaded.

    :param command: A list of arguments, which is executed without a shell, or a command for bash. A
        worker without bash uses ``sh``, with a warning.
    :param shell: The shell to use instead of bash, for example ``"sh"`` or ``"bash -o pipefail"``.
    :param input: Files and directories to upload: paths, ``(path, name)`` pairs, or a mapping of
        names to paths or bytes. A relative path stays the same in the sandbox, and an absolute path
        is placed under its base name. ``"."`` uploads the current directory. You can also pass
        other tasks, their outputs (:meth:`output`), or URLs, which are downloaded once with
        ``curl``.
    :param exclude_input: Patterns to exclude from input directories and from ``output="."``, for
        example ``".git"`` or ``"*.tmp"``.
    :param unpack: tar or tar.gz archives to unpack in the sandbox: paths, or a mapping of
        directories to paths.
    :param software: The environment to run the program in: a conda-pack or venv-pack archive, or an
        Apptainer image. Each worker unpacks it once.
    :param url: A mapping of input names to URLs, each downloaded once with ``curl``.
    :param piece: Byte ranges of files, for example ``"data:0-1023"``, or a mapping of names to
        ranges. Both ends are included.
    :param output: Files, directories or patterns to download. Give names, which are downloaded to
        the same relative path in your working directory, or a mapping of names to paths. Using
        :data:`AT_SITE` as a path is the same as ``output_at_site``. ``"."`` downloads every new or
        changed file.
    :param output_on_success: Outputs to download only if the task succeeds.
    :param output_on_failure: Outputs to download only if the task fails, for example a log.
    :param output_to: Outputs to write to a site's storage instead of downloading them, for example
        ``{"out.bam": "nd:results/s1.bam"}``. Later tasks can use the location as an input.
    :param output_at_site: Outputs to keep at the site that produced them. Pass entries of
        :attr:`Result.staying` as inputs to later tasks, which then prefer that site.
    :param output_dir: The base directory for relative output paths.
    :param checkpoint: Names or patterns of the files that the program needs to resume after an
        interruption. They are saved when the program is asked to stop, and when it exits with
        status 85. The next attempt gets these files and the other outputs.
    :param allow_unchanged: Accept outputs that already existed and that the task did not write.
    :param in_place: Run in the current directory instead of a sandbox, with the whole environment
        of this process. Only workers that can access the directory run the task. No files are
        transferred, and ``output`` only checks that the outputs were written.
    :param sandbox: Give the task only the files that its command names, and its ``input``. This is
        the default, except in a ``map``.
    :param cores: CPU cores that the task needs. Request other resources with ``memory``, ``disk``
        and ``gpus``. A fraction such as ``gpus=0.25`` lets tasks share a GPU.
    :param nodes: Number of nodes, for an MPI program. ``cores``, ``memory`` and ``gpus`` then count
        for each node. Such a task needs a project with a Slurm or PBS pool.
    :param resource: Counted resources that the task needs from its worker or project, for example
        ``{"matlab": 1}``. A local federation ignores this requirement.
    :param allocation: ``fixed`` uses the resources that you request. ``max``, ``min-waste`` and
        ``max-throughput`` choose resources from the measured usage of the task's category.
    :param time_limit: Fail an attempt that runs longer than this.
    :param checkpoint_every: Stop the task at this interval, save its ``checkpoint`` and restart it.
    :param grace: How long the program may take to save its state and exit after SIGTERM. Defaults
        to 10 seconds.
    :param jobs: Maximum number of tasks running at once. The limit applies to the queue's tasks
        that have the same category and options, even if their commands and files differ.
    :param delay: Minimum time between task starts. It applies to the same tasks as ``jobs``.
    :param feature: Features that the worker must have. A local federation ignores this requirement.
    :param keep_failed: How long to keep the sandbox of a failed task for ``muster shell``.
    :param priority: Tasks with higher numbers run first.
    :param retries: Number of times to retry after a failure. Losing a worker does not use up a
        retry.
    :param category: A name for similar tasks, which share run time statistics. Defaults to the
        program's name.
    :param fast_abort: Abort an attempt that exceeds this multiple of the category's mean run time,
        and retry on another worker.
    :param speculate: Start a second attempt on another worker after this multiple of the mean run
        time; ``True`` means 2. The first result is accepted.
    :param side_effects: Declare that the task changes something besides its outputs. A site then
        waits for the master before starting the task or its successors.
    :param algorithm: How a worker is chosen: ``fcfs``, ``files``, ``time``, ``hosts``, ``random``
        or ``worst``.
    :param prefer: Preferred hosts or sites, best first.
    :param exclude: Hosts or sites on which the task must not run. A string may be a host list such
        as ``node[01-04],login2``.
    :param env: Additional environment variables. Give a mapping, or names and patterns such as
        ``"PYTHON*"`` to copy variables from this process.
    :param env_all: Also send the variables that stay behind by default: secrets, search paths and HOME.
    :param after: Tasks that must succeed first. If any of them fails, this task fails with the
        status ``dependency``.
    :param after_end: Tasks that must end first, whatever their outcome.
    :param after_failure: Tasks that must fail before this task runs.
    :param input_from: Outputs of other tasks to wait for and use as inputs: ``(task, output)``,
        ``(task, output, new_name)`` or a value from :meth:`output`.
    :param tag: Any object that helps you identify the task.
    :param key: A unique name for this work, so that a restarted script does not repeat it. If the
        master already has a task of yours with the same key and category, you get that task's
        result. The earlier task is replaced instead if it failed, if its command, environment
        variables, outputs, software or input contents differ, or if a predecessor runs again. An
        unfinished task is updated like ``muster update``, or replaced if other options differ.
        Files that a task reads in place are
        not compared, so include their version in the key. The key stays valid until you have
        collected the result of the task or of a successor, and have closed the queue without an
        exception.
    :param inputs: An alias of ``input``. Likewise, ``outputs`` is an alias of ``output``.
    """

    #: The default for a pickled task that lacks these attributes.
    shell: str | None = None
    sandbox = False
    exclude_input: tuple[Any, ...] = ()
    #: The directory that links to the task's outputs until a later ``map`` reuses it.
    _newest_dir: NewestDir | None = None
    #: The limit of the ``map`` that the task belongs to.
    _failure_limit: FailureLimit | None = None
    #: The recorded run that has submitted the task, if it belongs to a ``map``.
    _run = 0
    #: The time of the ``map`` call that is submitting the task. Its tasks share their options.
    _moment: int | None = None
    #: The number of tasks in the longest chain before this task.
    _depth = 0
    #: The digests of the commands of that run and of the steps before it.
    _steps: frozenset[int] = frozenset()

    @_known_fields
    def __init__(
        self,
        command: Command,
        *,
        input: Inputs | None = None,
        exclude_input: Names = (),
        unpack: Sources = (),
        software: PathLike | None = None,
        url: Sources = (),
        piece: Sources = (),
        output: Outputs | None = None,
        output_on_success: Names = (),
        output_on_failure: Names = (),
        output_at_site: Names = (),
        output_to: Sources = (),
        output_dir: PathLike | None = None,
        checkpoint: Names = (),
        allow_unchanged: bool = False,
        in_place: bool = False,
        sandbox: bool = False,
        cores: float | str = 1,
        memory: Size | None = None,
        disk: Size | None = None,
        gpus: float = 0,
        nodes: int | str | None = None,
        resource: Amounts = (),
        allocation: str | None = None,
        time_limit: Seconds | None = None,
        grace: Seconds | None = None,
        checkpoint_every: Seconds | None = None,
        jobs: int | str | None = None,
        delay: Seconds | None = None,
        feature: str | Sequence[str] = (),
        keep_failed: Seconds | None = None,
        priority: int = 0,
        retries: int = 0,
        category: str | None = None,
        fast_abort: float | None = None,
        speculate: float | None = None,
        side_effects: bool = False,
        algorithm: str | None = None,
        prefer: str | Sequence[str] = (),
        exclude: str | Sequence[str] = (),
        env: Mapping[str, str] | str | Sequence[str] | None = None,
        env_all: bool = False,
        shell: str | None = None,
        after: Task | Iterable[Task] | Ensemble = (),
        after_end: Task | Iterable[Task] | Ensemble = (),
        after_failure: Task | Iterable[Task] | Ensemble = (),
        input_from: MadeInput | Sequence[MadeInput] = (),
        tag: Any = None,
        key: str | None = None,
        inputs: Inputs | None = None,
        outputs: Outputs | None = None,
    ) -> None:
        self.command = command
        self.shell = shell
        self.words = _words(command, shell)
        self.inputs = _files.inputs(input) + _files.inputs(inputs) + _files.made_inputs(input_from)
        self.exclude_input = _options.repeated(exclude_input)
        self.unpack = _options.repeated(unpack)
        self.software = software
        self.url = _options.repeated(url)
        self.piece = _options.repeated(piece)
        self.outputs = {**_files.outputs(output), **_files.outputs(outputs)}
        self.output_on_success = _options.repeated(output_on_success)
        self.output_on_failure = _options.repeated(output_on_failure)
        self.output_at_site = _options.repeated(output_at_site)
        self.output_to = _options.repeated(output_to)
        self.output_dir = output_dir
        self.checkpoint = _options.repeated(checkpoint)
        self.allow_unchanged = allow_unchanged
        self.in_place = in_place
        self.sandbox = sandbox
        self.cores = cores
        self.memory = memory
        self.disk = disk
        self.gpus = gpus
        self.nodes = nodes
        self.resource = _options.amounts(resource)
        self.allocation = allocation
        self.time_limit = time_limit
        self.grace = grace
        self.checkpoint_every = checkpoint_every
        self.jobs = jobs
        self.delay = delay
        self.feature = _options.repeated(feature)
        self.keep_failed = keep_failed
        self.priority = priority
        self.retries = retries
        self.category = category
        self.fast_abort = fast_abort
        self.speculate = speculate
        self.side_effects = side_effects
        self.algorithm = algorithm
        self.prefer = _options.repeated(prefer)
        self.exclude = _options.repeated(exclude)
        self.env = _options.variables(env)
        self.env_all = env_all
        self.after = task_list(after)
        self.after_end = task_list(after_end)
        self.after_failure = task_list(after_failure)
        self.tag = tag
        if key is not None and not isinstance(key, str):
            raise TypeError(f"key must be a string, not {type(key).__name__}")
        self.key = key
        #: The task's number at its queue, once it is submitted.
        self.id: int | None = None
        #: The result, when the task has ended.
        self.result: Result | None = None
        self._options()

    def __repr__(self) -> str:
        state = "new" if self.id is None else f"{self.id}{'' if self.result is None else ' ' + self.result.status}"
        return f"<Task {state} {self.command!r}>"

    def output(self, name: str) -> _files.TaskOutput:
        """Returns a reference to an output of this task, for use as another task's input. The other
        task waits for this task, and gets the file under the same name.
        """
        return _files.TaskOutput(self, name)

    def _options(self) -> Options:
        """Checks the options as they are now."""
        program = self.words[0] if len(self.words) == 1 else _program(self.command)
        moment = self._moment if self.in_place or self.env_all else 0
        return _options.for_program(program, self.env, _option_values(self), moment, self._prefers_bash())

    def _prefers_bash(self) -> bool:
        """Whether the command uses the default shell. Its arguments name ``sh``, which workers
        replace with bash.
        """
        return self.shell is None and self.words == ["/bin/sh", "-c", self.command]


def task_list(given: Task | Iterable[Task] | Ensemble) -> list[Task]:
    """Returns the tasks that an option such as ``after`` names."""
    if isinstance(given, Task):
        return [given]
    tasks: Any = getattr(given, "tasks", given)
    return list(tasks)


#: The last result that has written each file.
_writers: weakref.WeakValueDictionary[str, Result] = weakref.WeakValueDictionary()


def protect_earlier_results(tasks: Iterable[Task]) -> None:
    """Preserves the files of results that the script still holds, in case these tasks download
    files with the same names.
    """
    places = set()
    for task in tasks if _writers else ():
        for name in () if task.in_place else (*task.outputs, *task.output_on_success):
            # A pattern stands for its directory.
            place = re.sub(r"[^/]*[*?[].*", "", task.outputs.get(name) or os.fspath(name))
            places.add(Path(os.path.abspath(os.path.join(task.output_dir or "", place))))
    for path, result in list(_writers.items()) if places else ():
        if path not in result._aside and not places.isdisjoint((Path(path), *Path(path).parents)):
            result._aside[path] = link_aside(result, path)


class Result:
    """The result of a task. Every task has exactly one result."""

    __slots__ = ("task", "id", "_outcome", "outputs", "staying", "_replaced", "_aside", "__weakref__")

    def __init__(self, task: Task | None, outcome: Outcome) -> None:
        #: The task, if it was submitted by this process.
        self.task = task
        #: The task's number.
        self.id: int = outcome.number
        self._outcome = outcome
        if outcome.warning:
            warnings.warn(f"task {outcome.number}: {outcome.warning}", stacklevel=2)
        if task is not None and outcome.task and outcome.seconds > 0 and task._prefers_bash() and not getattr(outcome, "ran_in_bash", True):
            warnings.warn(f"a command line ran in sh: worker {outcome.worker} has no bash", stacklevel=2)
        #: The local paths of the downloaded outputs, keyed by their names in the sandbox.
        self.outputs: dict[str, Path] = {name: Path(path) for name, path, _ in outcome.outputs if path is not None}
        #: The outputs whose files a later result has replaced.
        self._replaced: tuple[str, ...] = ()
        #: Second names of outputs that a later ``map`` may replace, by their paths.
        self._aside: dict[str, Path | None] = {}
        for path in self.outputs.values():
            earlier = _writers.get(os.path.abspath(path))
            if earlier is not None and earlier._outcome is not outcome:
                names, aside = (
                    tuple(name for name, other in earlier.outputs.items() if other == path),
                    earlier._aside.get(os.path.abspath(path)),
                )
                if aside is None:
                    earlier._replaced += names
                else:
                    earlier.outputs.update(dict.fromkeys(names, aside))
            _writers[os.path.abspath(path)] = self
        if task is not None and task._newest_dir is not None:
            task._newest_dir.show()
        if task is not None and task.in_place and self.ok:
            self.outputs = {name: Path(name) for name in task.outputs if not _files.is_pattern(name)}
        #: Outputs kept at their site, keyed by their names in the sandbox. Use them as in
        #: ``inputs={"name": result.staying["name"]}``. A file is kept for a day after its last use.
        self.staying: dict[str, str] = dict(outcome.staying)

    @property
    def stored(self) -> dict[str, dict[str, Any]]:
        """The files written by ``output_to``, keyed by their names in the sandbox. Each entry has a
        ``place``, a size in ``bytes`` and a BLAKE3 ``digest``.
        """
        # A pickled result may lack this field.
        files = getattr(self._outcome, "stored", ())
        return {name: {"place": place, "bytes": size, "digest": digest} for name, place, size, digest in files}

    @property
    def ok(self) -> bool:
        """Whether the task exited with status 0 and wrote all declared outputs."""
        return self._outcome.kind == "done"

    @property
    def status(self) -> str:
        """How the task ended: ``done``, ``exit``, ``signal``, ``time_limit``, ``cancelled``,
        ``output_missing``, ...
        """
        return self._outcome.kind

    @property
    def exit_code(self) -> int | None:
        """The exit status, if the program exited by itself."""
        kind = self._outcome.kind
        if kind in ("done", "exit", "not_found", "not_executable"):
            return self._outcome.code
        return 0 if kind == "output_missing" else None

    @property
    def signal(self) -> int | None:
        """The signal that killed the program, if any."""
        return self._outcome.code if self._outcome.kind == "signal" else None

    @property
    def error(self) -> str | None:
        """The error message, if the task failed."""
        return self._outcome.error

    @property
    def stdout(self) -> str:
        """The program's complete standard output, as text."""
        return self._outcome.stdout.decode(errors="replace")

    @property
    def stderr(self) -> str:
        """The program's complete standard error, as text."""
        return self._outcome.stderr.decode(errors="replace")

    @property
    def stdout_bytes(self) -> bytes:
        """The program's standard output, as raw bytes."""
        return self._outcome.stdout

    @property
    def tag(self) -> Any:
        """The task's tag."""
        return self.task.tag if self.task is not None else None

    @property
    def task_number(self) -> int:
        """The task's number at the master, or 0 if the task never reached the master or a resume has kept it."""
        return self._outcome.task

    @property
    def site(self) -> str:
        """The site that ran the task."""
        return self._outcome.site

    @property
    def worker(self) -> str:
        """The worker that ran the task."""
        return self._outcome.worker

    @property
    def attempts(self) -> int:
        """How many attempts were made."""
        return self._outcome.attempts

    @property
    def seconds(self) -> float:
        """The run time of the accepted attempt, in seconds."""
        return self._outcome.seconds

    @property
    def cpu_seconds(self) -> float:
        """User plus system CPU time, in seconds."""
        return self._outcome.cpu_seconds

    @property
    def rss_bytes(self) -> int:
        """The peak resident memory of the task's largest process."""
        return self._outcome.rss_bytes

    def check(self) -> Result:
        """Returns the result if the task succeeded.

        :raises TaskFailed: if the task failed.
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
        outcome = SimpleNamespace(**{name: getattr(self._outcome, name) for name in _RECORDED if hasattr(self._outcome, name)})
        return self.task, self.id, outcome, self.outputs, self.staying

    def __setstate__(self, state: Any) -> None:
        self.task, self.id, self._outcome, self.outputs, self.staying = state
        outcome = state[2]
        if not hasattr(outcome, "error"):
            # A pickled result may hold a detail instead of the full message.
            words = ("ended with status", outcome.kind, outcome.code, outcome.detail)
            outcome.error = None if self.ok else " ".join(str(word) for word in words if word)


#: The fields of an outcome.
_RECORDED = (
    "number", "task", "kind", "code", "error", "worker", "site", "attempts", "seconds", "cpu_seconds", "rss_bytes", "submitted_ms",
    "finished_ms", "outputs", "staying", "stored", "missing", "note", "stdout", "stderr",
)  # fmt: skip


class TaskFailed(Exception):
    """A task has failed. ``result`` has the details."""

    def __init__(self, result: Result) -> None:
        self.result = result
        end = [error_message(result.stderr, result.stdout)] if result.stderr.strip() else []
        super().__init__(": ".join([f"task {result.id} {result.error}", *end]))

    def __reduce__(self) -> tuple[Any, ...]:
        return TaskFailed, (self.result,)


def environment() -> dict[str, str]:
    """Returns the environment of this process, omitting variables that are not valid text."""
    return {name: value for name, value in os.environ.items() if _is_text(name + value)}


def _is_text(value: str) -> bool:
    try:
        value.encode()
    except UnicodeEncodeError:
        return False
    return True


def refuse_function(command: object) -> None:
    """Raises an error if a function is given in place of a command."""
    if callable(command):
        raise TypeError("a task runs a command, not a Python function: use muster.Executor() or queue.executor(), which have map() and submit()")


def _words(command: Command, shell: str | None) -> list[str]:
    refuse_function(command)
    if isinstance(command, str):
        if not command.strip():
            raise ValueError("a task needs a command")
        if shell is not None:
            return [*shell_words(shell), command]
        if _PLAIN.fullmatch(command):
            return command.split()
        return ["/bin/sh", "-c", command]
    if isinstance(command, (bytes, bytearray)):
        raise TypeError("command must be a string or a list of strings, not bytes")
    words = [word if isinstance(word, str) else _path(word) for word in command]
    if not words:
        raise ValueError("a task needs a command")
    return words


def _path(word: Any) -> str:
    path = os.fspath(word) if isinstance(word, os.PathLike) else word
    if not isinstance(path, str):
        raise TypeError(f"each argument of a command must be a string or a path, not {type(path).__name__}")
    return path


def _program(command: Command) -> str:
    if isinstance(command, str):
        words = command.split()
        return words[0] if words else ""
    return os.fspath(command[0])
