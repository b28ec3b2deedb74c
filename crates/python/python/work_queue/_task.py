"""The task and resource classes of the Work Queue compatibility module."""

from __future__ import annotations

import copy
import json
import os
import sys
import time
from pathlib import Path
from typing import Any, Mapping, Sequence

from muster import _core
from muster._core import TaskReport

from . import _constants as wq
from . import _coprocess
from ._refusals import refuse, tell

#: A server's command, and a call's arguments, inputs and outputs.
ServerCall = tuple[Sequence[str], list[str], list[Any], list[Any]]


class Resources:
    """An amount of each resource; -1 if it is unknown or not requested."""

    _names = (
        "cores", "memory", "disk", "gpus", "wall_time", "cpu_time", "end", "start", "cores_avg", "virtual_memory", "swap_memory",
        "bytes_read", "bytes_written", "bytes_received", "bytes_sent", "bandwidth", "total_files", "max_concurrent_processes",
        "total_processes", "context_switches", "machine_cpus", "machine_load",
    )  # fmt: skip
    #: The limits that the task was killed for exceeding.
    limits_exceeded: Resources | None = None
    #: Set only for measured resources: the task and how it ended. The exit type is "normal",
    #: "signal" or "limits".
    command: str | None = None
    category: str | None = None
    taskid: str | None = None
    exit_type: str | None = None
    exit_status = 0
    signal = 0

    def __init__(self, **known: float) -> None:
        for name in self._names:
            setattr(self, name, known.get(name, -1))

    def __getattr__(self, name: str) -> float:
        # The names above, for type checkers.
        raise AttributeError(f"unknown resource {name!r}")

    @classmethod
    def list_resources(cls) -> list[str]:
        """The names of all resources."""
        return list(cls._names)

    def to_dict(self) -> dict[str, Any]:
        """Returns the known values as a dictionary."""
        return {name: value for name, value in vars(self).items() if value not in (-1, None)}

    def __repr__(self) -> str:
        told = ", ".join(f"{n}={getattr(self, n)}" for n in self._names if getattr(self, n) != -1)
        return f"<Resources {told}>"


def default_cache() -> bool:
    """Whether files are cached by default, which is true only for versions 3 and 4. See
    :func:`compat`.
    """
    return _era["cache"]


_era = {"cache": os.environ.get("WORK_QUEUE_ERA", "") in ("3", "4", "talk")}


def compat(era: str | int) -> None:
    """Chooses the defaults of a version of Work Queue: 3 or 4 (files are cached by default), or ``"current"``.

    Muster identifies files by their contents. With either default, a file is transferred to each
    site once and is never out of date. The cache flag has no other effect.
    """
    if str(era) not in ("talk", "3", "4", "7", "current"):
        raise ValueError(f"unknown version {era!r}: use 3, 4, 7 or current")
    _era["cache"] = str(era) in ("talk", "3", "4")


class Task:
    """A command for ``/bin/sh`` with its input and output files."""

    def __init__(self, command: str) -> None:
        if isinstance(command, bytes):
            command = command.decode()
        if not isinstance(command, str):
            raise TypeError(f"the command of a task must be a string, not {type(command).__name__}")
        self._muster_command = command
        #: The kind of each file, its name in the sandbox, and what the kind needs.
        self._muster_files: list[tuple[str, str, Any]] = []
        self._muster_coprocess: str | None = None
        self._muster_env: dict[str, str | None] = {}
        self._muster_resources: dict[str, float] = {}
        self._muster_category = "default"
        self._muster_tag: str | None = None
        self._muster_priority = 0.0
        self._muster_algorithm = wq.WORK_QUEUE_SCHEDULE_UNSET
        self._muster_preferred: list[str] = []
        self._muster_features: list[str] = []
        self._muster_running_time_max: float | None = None
        self._muster_end_time: float | None = None
        self._muster_reset()

    def _muster_reset(self) -> None:
        self._muster_id = 0
        self._muster_state = wq.WORK_QUEUE_TASK_UNKNOWN
        self._muster_outcome: Any = None
        self._muster_result = wq.WORK_QUEUE_RESULT_UNKNOWN
        self._muster_return_status = -1
        self._muster_submitted_us = 0
        self._muster_allocated: dict[str, float] = {}
        self._muster_report: TaskReport | None = None

    # -- command and names

    def __repr__(self) -> str:
        state = self.result_str if self._muster_state == wq.WORK_QUEUE_TASK_DONE else "submitted" if self._muster_id else "new"
        return f"<{type(self).__name__} {self._muster_id or ''} {self._muster_command!r}, {state}>".replace("  ", " ")

    def clone(self) -> Task:
        """A new task with the same specification."""
        other = copy.copy(self)
        for name in ("_muster_files", "_muster_preferred", "_muster_features"):
            setattr(other, name, list(getattr(self, name)))
        other._muster_env, other._muster_resources = dict(self._muster_env), dict(self._muster_resources)
        other._muster_reset()
        return other

    def specify_command(self, command: str) -> None:
        """Replaces the command."""
        self._muster_command = str(command)

    def specify_algorithm(self, algorithm: int) -> None:
        """Chooses the scheduling algorithm: one of ``WORK_QUEUE_SCHEDULE_*``."""
        if algorithm not in range(wq.WORK_QUEUE_SCHEDULE_PREFERRED_HOSTS + 1):
            raise ValueError(f"{algorithm!r} is not one of WORK_QUEUE_SCHEDULE_*")
        self._muster_algorithm = algorithm

    def specify_tag(self, tag: str | None) -> None:
        """Sets a string that your script can use to identify the task."""
        self._muster_tag = None if tag is None else str(tag)

    def specify_category(self, name: str) -> None:
        """Sets the category. Tasks of one category share run time statistics and settings."""
        self._muster_category = str(name)

    def specify_preferred_host(self, hostname: str) -> None:
        """Prefers a host or site (version 3)."""
        self._muster_preferred.append(str(hostname))

    def specify_feature(self, name: str) -> None:
        """Runs the task only on workers that were started with ``--feature NAME``."""
        if not str(name) or str(name).split() != [str(name)]:
            raise ValueError(f"a feature's name must be one word, not {str(name)!r}")
        self._muster_features.append(str(name))

    def specify_coprocess(self, name: str) -> None:
        """Runs the task in the coprocess of a worker that was started with ``--coprocess``.

        The task's command is then a function name, and the file ``infile`` holds the event that is
        passed to the function.
        """
        self._muster_coprocess = str(name)

    # -- files

    def specify_file(
        self,
        local_name: str,
        remote_name: str | None = None,
        type: int | None = None,
        flags: int | None = None,
        cache: bool | None = None,
        failure_only: bool | None = None,
    ) -> bool:
        """Adds an input file, or an output file (``type=WORK_QUEUE_OUTPUT``)."""
        remote = _remote(local_name, remote_name)
        flags = _flags(flags, cache, failure_only)
        local = os.fspath(local_name)
        self._muster_files.append(("output", remote, (local, flags)) if _is_output(type) else ("input", remote, local))
        return True

    def specify_input_file(
        self, local_name: str, remote_name: str | None = None, flags: int | None = None, cache: bool | None = None
    ) -> bool:
        """Adds an input file. The task sees it as ``remote_name``, which defaults to its base name."""
        return self.specify_file(local_name, remote_name, wq.WORK_QUEUE_INPUT, flags, cache)

    def specify_output_file(
        self,
        local_name: str,
        remote_name: str | None = None,
        flags: int | None = None,
        cache: bool | None = None,
        failure_only: bool | None = None,
    ) -> bool:
        """Adds an output file, which is written to ``local_name``."""
        return self.specify_file(local_name, remote_name, wq.WORK_QUEUE_OUTPUT, flags, cache, failure_only)

    def specify_directory(
        self,
        local_name: str,
        remote_name: str | None = None,
        type: int | None = None,
        flags: int | None = None,
        recursive: bool = False,
        cache: bool | None = None,
        failure_only: bool | None = None,
    ) -> bool:
        """Adds an input or output directory. An input that is not ``recursive`` is an empty directory."""
        remote = _remote(local_name, remote_name)
        if _is_output(type):
            return self.specify_file(local_name, remote, type, flags, cache, failure_only)
        if recursive:
            return self.specify_file(local_name, remote, type, flags, cache)
        self._muster_files.append(("directory", remote, None))
        return True

    def specify_buffer(self, buffer: str | bytes, remote_name: str, flags: int | None = None, cache: bool | None = None) -> bool:
        """Adds an input file with these bytes or this text."""
        _flags(flags, cache, None)
        contents = buffer.encode() if isinstance(buffer, str) else bytes(buffer)
        self._muster_files.append(("buffer", str(remote_name), contents))
        return True

    def specify_input_buf(self, buffer: str | bytes, remote_name: str) -> bool:
        """The name of :meth:`specify_buffer` in version 3."""
        return self.specify_buffer(buffer, remote_name)

    def specify_url(
        self,
        url: str,
        remote_name: str,
        type: int | None = None,
        flags: int | None = None,
        cache: bool | None = None,
        failure_only: bool | None = None,
    ) -> bool:
        """Adds an input file that ``curl`` downloads at the worker."""
        if _is_output(type):
            raise refuse("a URL for an output", "let the task's own command do it")
        _flags(flags, cache, failure_only)
        self._muster_files.append(("url", str(remote_name), url))
        return True

    def specify_file_command(
        self,
        cmd: str,
        remote_name: str,
        type: int | None = None,
        flags: int | None = None,
        cache: bool | None = None,
        failure_only: bool | None = None,
    ) -> bool:
        """Adds an input file that another command first creates on the worker. In that command,
        ``%%`` is the file's name.
        """
        if _is_output(type):
            raise refuse("a file command for an output", "let the task's own command do it")
        _flags(flags, cache, failure_only)
        if "%%" not in cmd and "%%" in str(remote_name):
            # Version 3 had the two the other way round.
            cmd, remote_name = remote_name, cmd
        self._muster_files.append(("command", str(remote_name), cmd))
        return True

    def specify_file_piece(
        self,
        local_name: str,
        remote_name: str | None = None,
        start_byte: int = 0,
        end_byte: int = 0,
        type: int | None = None,
        flags: int | None = None,
        cache: bool | None = None,
        failure_only: bool | None = None,
    ) -> bool:
        """Adds bytes ``start_byte`` to ``end_byte`` of a file, inclusive, as an input. An
        ``end_byte`` of 0 means the end of the file.
        """
        if _is_output(type):
            raise refuse("a piece of a file as an output", "name the whole file")
        remote = _remote(local_name, remote_name)
        _flags(flags, cache, failure_only)
        if start_byte < 0 or (end_byte and end_byte < start_byte):
            raise ValueError(f"invalid byte range {start_byte} to {end_byte}: start_byte must be from 0 to end_byte")
        self._muster_files.append(("piece", remote, (os.fspath(local_name), start_byte, end_byte or None)))
        return os.access(local_name, os.R_OK)

    def specify_snapshot_file(self, filename: str) -> None:
        """Accepted with a warning: there is no resource monitor."""
        tell("specify_snapshot_file")

    def specify_monitor_output(self, directory: str) -> None:
        """Accepted with a warning: there is no resource monitor."""
        tell("specify_monitor_output")

    # -- resources and limits

    def specify_max_retries(self, max_retries: int) -> None:
        """Only issues a warning, because losing a worker never uses up a retry in Muster."""
        if max_retries:
            tell("specify_max_retries")

    def specify_cores(self, cores: float) -> None:
        """Sets the number of CPU cores that the task needs."""
        self._muster_resources["cores"] = _amount(cores, "cores")

    def specify_memory(self, memory: float) -> None:
        """Sets the memory of the task in MB."""
        self._muster_resources["memory"] = _amount(memory, "memory")

    def specify_disk(self, disk: float) -> None:
        """Sets the task's disk space in MB. A task that uses more is killed."""
        self._muster_resources["disk"] = _amount(disk, "disk")

    def specify_gpus(self, gpus: int) -> None:
        """Sets the GPUs of the task."""
        self._muster_resources["gpus"] = _amount(gpus, "gpus")

    def specify_priority(self, priority: float) -> None:
        """Sets the priority. Greater numbers run first."""
        self._muster_priority = float(priority)

    def specify_running_time(self, useconds: float) -> None:
        """Sets the time limit in microseconds."""
        self._muster_running_time_max = float(useconds) / 1e6 or None

    def specify_running_time_max(self, seconds: float) -> None:
        """Sets the time limit in seconds."""
        self._muster_running_time_max = float(seconds) or None

    def specify_running_time_min(self, seconds: float) -> None:
        """Accepted with a warning: the remaining time of workers is unknown."""
        if seconds:
            tell("specify_running_time_min")

    def specify_end_time(self, useconds: float) -> None:
        """Sets the time by which the task must have ended, in microseconds since 1970 (seconds in version 3)."""
        # Version 3 used seconds. The magnitude shows which unit the caller means.
        self._muster_end_time = float(useconds) / (1e6 if useconds > 1e12 else 1.0) if useconds else None

    def specify_start_time_min(self, useconds: float) -> None:
        """Not supported for times in the future, because a master starts tasks as soon as it can."""
        if useconds / 1e6 > time.time():
            raise refuse("specify_start_time_min")

    def specify_environment_variable(self, name: str, value: str | None = None) -> None:
        """Sets an environment variable of the command; without a value, removes it."""
        if not name or "=" in name or "\0" in name:
            raise ValueError(f"{name!r} is not a valid variable name")
        self._muster_env[name] = None if value is None else str(value)

    # -- properties and result

    @property
    def tag(self) -> str | None:
        """The text given by :meth:`specify_tag`."""
        return self._muster_tag

    @tag.setter
    def tag(self, tag: str) -> None:
        self.specify_tag(tag)

    @property
    def category(self) -> str:
        """The name given by :meth:`specify_category`."""
        return self._muster_category

    @property
    def command(self) -> str:
        """The command."""
        return self._muster_command

    @command.setter
    def command(self, command: str) -> None:
        self.specify_command(command)

    @property
    def priority(self) -> float:
        """The number given by :meth:`specify_priority`."""
        return self._muster_priority

    @property
    def algorithm(self) -> int:
        """The choice of :meth:`specify_algorithm`."""
        return self._muster_algorithm

    @algorithm.setter
    def algorithm(self, algorithm: int) -> None:
        self.specify_algorithm(algorithm)

    @property
    def preferred_host(self) -> str | None:
        """The first host of :meth:`specify_preferred_host`."""
        return self._muster_preferred[0] if self._muster_preferred else None

    @property
    def output(self) -> str | None:
        """The command's standard output and standard error, or ``None`` until the task has ended."""
        return self._muster_written()

    @property
    def id(self) -> int:
        """The number that ``submit`` returned."""
        return self._muster_id

    @property
    def return_status(self) -> int:
        """The exit status, the signal that killed the command, or -1 if the command did not run."""
        return self._muster_return_status

    @property
    def result(self) -> int:
        """One of ``WORK_QUEUE_RESULT_*``."""
        return self._muster_result

    @property
    def result_str(self) -> str:
        """The name of :attr:`result`."""
        return _core.result_name(self._muster_result)

    @property
    def total_submissions(self) -> int:
        """The number of attempts."""
        return self._muster_outcome.attempts if self._muster_outcome else 0

    @property
    def exhausted_attempts(self) -> int:
        """The number of attempts that exceeded a resource."""
        return int(self._muster_result == wq.WORK_QUEUE_RESULT_RESOURCE_EXHAUSTION)

    @property
    def host(self) -> str:
        """The worker and site that ran the task."""
        return f"{self._muster_outcome.worker}@{self._muster_outcome.site}" if self._muster_outcome else ""

    @property
    def hostname(self) -> str:
        """The worker that ran the task."""
        return self._muster_outcome.worker if self._muster_outcome else ""

    @property
    def submit_time(self) -> int:
        """The submission time. Like all task timestamps, it is in microseconds since 1970."""
        return self._muster_submitted_us

    @property
    def finish_time(self) -> int:
        """The time at which its outcome arrived."""
        return self._muster_outcome.finished_ms * 1000 if self._muster_outcome else 0

    @property
    def execute_cmd_start(self) -> int:
        """The time at which the command began, computed from its end and run time."""
        return max(0, self.finish_time - self.cmd_execution_time) if self._muster_outcome else 0

    @property
    def execute_cmd_finish(self) -> int:
        """The time at which the command ended, which is never later than :attr:`finish_time`."""
        return self.finish_time

    @property
    def app_delay(self) -> int:
        """Always 0, because a finished task does not wait for your script in Muster."""
        return 0

    @property
    def cmd_execution_time(self) -> int:
        """The run time of the last attempt in microseconds."""
        return round(self._muster_outcome.seconds * 1e6) if self._muster_outcome else 0

    @property
    def total_bytes_received(self) -> int:
        """The total size of the outputs in bytes."""
        return sum(size for _, _, size in self._muster_outcome.outputs) if self._muster_outcome else 0

    @property
    def resources_requested(self) -> Resources:
        """The requested resources."""
        return Resources(**self._muster_resources)

    @property
    def resources_allocated(self) -> Resources:
        """The resources allocated at submission: the requested resources within the category's
        limits, or one CPU core by default.
        """
        return Resources(**self._muster_allocated)

    @property
    def resources_measured(self) -> Resources:
        """The measured resources: memory in MB, times in microseconds."""
        known = self._muster_report.measured if self._muster_report else {}
        for name in known.keys() - {"cores_avg"}:
            known[name] = round(known[name] * (1e6 if name in ("wall_time", "cpu_time", "start", "end") else 1))
        measured = Resources(**known)
        measured.limits_exceeded = self.limits_exceeded
        measured.command, measured.category, measured.taskid = self.command, self.category, str(self.id)
        if self.result == wq.WORK_QUEUE_RESULT_SIGNAL:
            measured.exit_type, measured.signal = "signal", self.return_status
        else:
            measured.exit_type, measured.exit_status = "limits" if measured.limits_exceeded else "normal", self.return_status
        return measured

    @property
    def limits_exceeded(self) -> Resources | None:
        """The limit that the task was killed for exceeding, if any."""
        limits = self._muster_report.limits_exceeded if self._muster_report else None
        return None if limits is None else Resources(**limits)

    # Former names.
    std_output, taskid, status = output, id, return_status
    # Transfers have no timestamps of their own, because files move between daemons rather than
    # between a task and this process.
    send_input_start = submit_time
    send_input_finish = execute_cmd_start
    receive_output_start = execute_cmd_finish
    receive_output_finish = finish_time
    total_cmd_execution_time = cmd_execution_time

    @property
    def total_cmd_exhausted_execute_time(self) -> int:
        """The run time of attempts that exceeded a resource."""
        return self.cmd_execution_time if self.exhausted_attempts else 0

    @property
    def total_bytes_sent(self) -> int:
        """The total size of the inputs whose size is known locally."""
        return sum(len(value) for kind, _, value in self._muster_files if kind == "buffer")

    @property
    def total_bytes_transferred(self) -> int:
        """Bytes of inputs and outputs."""
        return self.total_bytes_sent + self.total_bytes_received

    @property
    def total_transfer_time(self) -> int:
        """Always 0, because transfer time is not measured per task."""
        return 0

    # -- used by the queue

    def _muster_written(self) -> str | None:
        if self._muster_outcome is None:
            return self._muster_report.reason if self._muster_report else None
        written: bytes = self._muster_outcome.stdout + self._muster_outcome.stderr
        return written.decode(errors="replace")

    def _muster_fields(self, queue: Any) -> dict[str, Any]:
        """Converts the task for the Rust core."""
        return {
            "command": self._muster_command,
            "tag": self._muster_tag,
            "category": self._muster_category,
            "priority": self._muster_priority,
            "algorithm": self._muster_algorithm,
            "preferred": self._muster_preferred,
            "features": self._muster_features + ["coprocess"] * (self._muster_coprocess is not None),
            "environment": self._muster_env,
            "resources": self._muster_resources,
            "time_limit_s": self._muster_running_time_max,
            "end_ms": None if self._muster_end_time is None else max(0, round(self._muster_end_time * 1e3)),
            "files": self._muster_files,
            "call": self._muster_server_call(queue),
        }

    def _muster_server_call(self, queue: Any) -> ServerCall | None:
        if self._muster_coprocess is None:
            return None
        server = interpreter(), "-u", "-c", Path(_coprocess.__file__).read_text(), self._muster_coprocess
        return server, [self._muster_command], [], []

    def _muster_begin(self, number: int, allocated: dict[str, float], submitted_us: int) -> None:
        self._muster_reset()
        self._muster_id, self._muster_allocated, self._muster_submitted_us = number, allocated, submitted_us
        self._muster_state = wq.WORK_QUEUE_TASK_READY

    def _muster_cancel(self) -> None:
        self._muster_state = wq.WORK_QUEUE_TASK_CANCELED

    def _muster_end(self, report: TaskReport) -> None:
        self._muster_report, self._muster_outcome = report, report.outcome
        self._muster_result, self._muster_return_status = report.result, report.return_status


class RemoteTask(Task):
    """A function call in a coprocess, which is a program that a worker keeps running. See
    :meth:`Task.specify_coprocess`.

    :attr:`output` is the reply as JSON: ``{"Result": ..., "StatusCode": 200}``.
    """

    def __init__(self, fn: str, coprocess: str, *args: Any, **kwargs: Any) -> None:
        super().__init__(fn)
        self.specify_coprocess(coprocess)
        self._muster_event: dict[str, Any] = {}
        self.specify_fn_args(args, kwargs)

    def specify_fn_args(self, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None) -> None:
        """Replaces the arguments."""
        self._muster_event.update(fn_args=list(args), fn_kwargs=dict(kwargs or {}))

    def specify_exec_method(self, remote_task_exec_method: str) -> None:
        """How the coprocess calls the function: in a ``fork``, in a ``thread``, or ``direct``."""
        if remote_task_exec_method not in ("fork", "direct", "thread"):
            raise ValueError("the method must be fork, direct or thread")
        self._muster_event["remote_task_exec_method"] = remote_task_exec_method

    def _muster_fields(self, queue: Any) -> dict[str, Any]:
        event = ("buffer", "infile", json.dumps(self._muster_event).encode())
        return {**super()._muster_fields(queue), "files": [*self._muster_files, event]}


def interpreter() -> str:
    """Returns the Python interpreter to use on workers."""
    return os.environ.get("MUSTER_PYTHON") or "python3"


def _remote(local: Any, remote: str | None) -> str:
    return _core.remote_name(local, None) if remote is None else _core.remote_name("", str(remote))


def _is_output(type: int | None) -> bool:
    if type not in (None, wq.WORK_QUEUE_INPUT, wq.WORK_QUEUE_OUTPUT):
        raise ValueError("type must be WORK_QUEUE_INPUT or WORK_QUEUE_OUTPUT")
    return type == wq.WORK_QUEUE_OUTPUT


def _flags(flags: int | None, cache: bool | None, failure_only: bool | None) -> int:
    given = (wq.WORK_QUEUE_CACHE if default_cache() else wq.WORK_QUEUE_NOCACHE) if flags is None else int(flags)
    for flag, wish in ((wq.WORK_QUEUE_CACHE, cache), (wq.WORK_QUEUE_FAILURE_ONLY, failure_only)):
        if wish is not None:
            given = given | flag if wish else given & ~flag
    if given & (wq.WORK_QUEUE_SYMLINK | wq.WORK_QUEUE_PREEXIST | wq.WORK_QUEUE_THIRDGET):
        tell("WORK_QUEUE_SYMLINK, _PREEXIST, _THIRDGET", "the flags have no effect: files are cached by content and linked where possible")
    return given


def amounts(given: Mapping[str, float]) -> dict[str, float]:
    """Returns resources by name, as in the dictionaries of Work Queue."""
    known = {}
    for name, value in given.items():
        if name not in Resources._names:
            raise ValueError(f"unknown resource {name!r}; known resources: {', '.join(Resources._names)}")
        if name in ("cores", "memory", "disk", "gpus", "wall_time") and _amount(value, name) >= 0:
            # Work Queue gives times in microseconds.
            known[name] = float(value) / 1e6 if name == "wall_time" else float(value)
    return known


def _amount(value: float, name: str) -> float:
    value = float(value)
    if value != value or value > sys.maxsize:
        raise ValueError(f"{name} must be a finite number, not {value}")
    # A negative value counts as none.
    return value if value >= 0 else -1
