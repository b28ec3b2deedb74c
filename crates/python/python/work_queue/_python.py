"""Tasks that are Python functions."""

from __future__ import annotations

import os
import tempfile
from typing import Any, Callable

from muster import _answers, _call_words, _files, _interpreter, _runner
from muster._calls import WorkerCrashed, WrongPython
from muster._core import TaskReport

from . import _constants as wq
from ._refusals import refuse
from ._task import ServerCall, Task, interpreter


class PythonTaskNoResult(Exception):
    """The output of a :class:`PythonTask` whose process exited without returning a result."""


class PythonTask(Task):
    """A call of a Python function, pickled by cloudpickle and run by the workers' ``python3``.

    The workers must have the same Python version as your script. Set ``MUSTER_PYTHON`` to use
    another interpreter on the workers. :attr:`output` holds the function's return value or
    exception.
    """

    def __init__(self, func: Callable[..., Any], *args: Any, **kwargs: Any) -> None:
        super().__init__(f"call of {getattr(func, '__qualname__', repr(func))}")
        if not callable(func):
            raise TypeError(f"{func!r} is not callable")
        self._muster_call = (func, args, kwargs)
        self._muster_value: Any = None
        self._muster_software: list[Any] = []

    def specify_environment(self, env_file: str) -> None:
        """Runs the function with the Python of a conda-pack or venv-pack environment."""
        self._muster_software = [_files.software(env_file)]

    def specify_package(self, env_file: str) -> None:
        """The former name of :meth:`specify_environment`."""
        self.specify_environment(env_file)

    def specify_command(self, command: str) -> None:
        """Not supported, because this task runs a function."""
        raise refuse("specify_command of a PythonTask", "a PythonTask runs a function; use a Task for a command")

    def specify_file_command(self, cmd: str, remote_name: str, *others: Any, **more: Any) -> bool:
        """Not supported, because the function runs in an existing process. Run the command from the
        function instead.
        """
        raise refuse("a file command of a PythonTask", "let the function run the command")

    def specify_url(self, url: str, remote_name: str, *others: Any, **more: Any) -> bool:
        """Not supported; see :meth:`specify_file_command`."""
        raise refuse("a URL of a PythonTask", "let the function fetch it")

    @property
    def output(self) -> Any:
        """The function's return value or exception, or :class:`PythonTaskNoResult`. ``None`` until
        the task has been returned.
        """
        return self._muster_value

    @property
    def std_output(self) -> str | None:
        """What the function printed."""
        if self._muster_outcome is None:
            return self._muster_written()
        written: bytes = _answers.split(self._muster_outcome)[0] + self._muster_outcome.stderr
        return written.decode(errors="replace")

    def _muster_reset(self) -> None:
        super()._muster_reset()
        self._muster_value = None

    def _muster_server_call(self, queue: Any) -> ServerCall:
        unset = [word for name, value in self._muster_env.items() if value is None for word in ("-u", name)]
        start = _interpreter.runner(self._muster_interpreter())
        packer: _call_words.Packer = queue._muster_packer()
        function, args, kwargs = self._muster_call
        packer.is_thorough = True
        words, pickles, self._muster_handles, _ = packer.words(packer.prepare(function), args, kwargs, _call_words.ELSEWHERE)
        handle, self._muster_place = tempfile.mkstemp(prefix="muster-answer-")
        os.close(handle)
        answer = (_runner.ANSWER, self._muster_place, False, "always")
        return ("/usr/bin/env", *unset, *start) if unset else start, words, [*pickles, *self._muster_software], [answer]

    def _muster_interpreter(self) -> str:
        return "python3" if self._muster_software else interpreter()

    def _muster_cancel(self) -> None:
        super()._muster_cancel()
        self._muster_value = PythonTaskNoResult("the task was not run")
        self._muster_forget()

    def _muster_end(self, report: TaskReport) -> None:
        super()._muster_end(report)
        try:
            if report.outcome is None:
                raise PythonTaskNoResult(report.reason or "the task was not run")
            self._muster_value = _answers.answer(report.outcome, self._muster_interpreter())
        except WrongPython as error:
            self._muster_value = error
            self._muster_result, self._muster_return_status = wq.WORK_QUEUE_RESULT_FORSAKEN, -1
        except WorkerCrashed as error:
            self._muster_value = PythonTaskNoResult(str(error))
        except BaseException as error:
            self._muster_value = error
        self._muster_forget()

    def _muster_forget(self) -> None:
        place = getattr(self, "_muster_place", None)
        if place is not None and os.path.exists(place):
            os.unlink(place)
