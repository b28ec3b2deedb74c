"""A Parsl executor that runs apps on Muster workers."""

import os
import shutil
import sys
import tempfile
import threading
import uuid
from concurrent.futures import Future
from typing import Any, Callable

import muster
from parsl.data_provider.files import File
from parsl.executors.base import ParslExecutor
from parsl.executors.errors import InvalidResourceSpecification
from parsl.serialize import deserialize, pack_apply_message
from parsl.utils import RepresentationMixin

__all__ = ["MusterExecutor"]

#: The keys of ``parsl_resource_specification``, each with the size of its unit.
_UNITS = {"cores": 1, "memory": 10**6, "disk": 10**6, "gpus": 1, "priority": 1, "time_limit": 1}
_append_lock = threading.Lock()


class MusterExecutor(ParslExecutor, RepresentationMixin):
    """An executor for Parsl's ``Config``.

    :param project: The project name or ``HOST:PORT`` of a running master. Defaults to
        ``MUSTER_PROJECT``. Without either, a worker is started on this host.
    :param label: The name that apps use to select this executor.
    :param cores: CPU cores for the local worker. Defaults to all cores.
    :param shared_fs: Whether workers can access the current directory. If not, files with relative
        paths are uploaded and downloaded.
    :param python: The interpreter to use on the workers. It must have Parsl installed.
    :param software: A packed environment or Apptainer image that contains the interpreter.
    """

    def __init__(
        self,
        project: str | None = None,
        *,
        label: str = "muster",
        cores: int | None = None,
        shared_fs: bool = False,
        python: str | None = None,
        software: str | None = None,
    ) -> None:
        super().__init__()
        self.project = project or os.environ.get("MUSTER_PROJECT")
        self.label = label
        self.cores = cores
        self.shared_fs = shared_fs
        self.python = python
        self.software = software
        self._queue: muster.Queue | None = None
        self._executors: dict[frozenset[tuple[str, Any]], muster.Executor] = {}
        self._lock = threading.Lock()
        self._streams = tempfile.TemporaryDirectory(prefix="muster-parsl-")

    def start(self) -> None:
        self._queue = muster.connect(self.project) if self.project else muster.Federation.local(sites=0, workers=1, cores=self.cores)

    def submit(self, func: Callable[..., Any], resource_specification: dict[str, Any], *args: Any, **kwargs: Any) -> Future[Any]:
        executor = self._executor_for(resource_specification or {})
        inputs, outputs = ([], []) if self.shared_fs else _find_files(args, kwargs)
        # A stream in append mode is first downloaded to a temporary file.
        appended = {name: f"{self._streams.name}/{uuid.uuid4().hex}" for name in _find_appended(kwargs) if name in outputs}
        if inputs or outputs:
            executor = executor.with_files(inputs=inputs, outputs={name: appended.get(name) for name in outputs})
        places = {os.path.abspath(name): part for name, part in appended.items()}
        directory = os.getcwd() if self.shared_fs else "."
        modules = [os.path.abspath(path) for path in sys.path if not path.startswith((sys.prefix, sys.base_prefix))]
        result: Future[Any] = Future()
        call = executor.submit(_run_app, pack_apply_message(func, args, kwargs), directory, outputs, modules)
        call.add_done_callback(lambda ended: _pass_on(ended, result, places))
        return result

    def _executor_for(self, resources: dict[str, Any]) -> muster.Executor:
        if unknown := resources.keys() - _UNITS.keys():
            raise InvalidResourceSpecification(unknown, f"MusterExecutor knows {', '.join(_UNITS)}")
        key = frozenset(resources.items())
        with self._lock:
            if key not in self._executors:
                amounts: dict[str, Any] = {name: value if isinstance(value, str) else value * _UNITS[name] for name, value in key}
                self._executors[key] = muster.Executor(self._queue, python=self.python, software=self.software, **amounts)
            return self._executors[key]

    def shutdown(self) -> None:
        for executor in self._executors.values():
            executor.kill_workers()
        if self._queue is not None:
            self._queue.close()
        self._streams.cleanup()
        super().shutdown()


def _make_runner() -> Callable[[bytes, str, list[str], list[str]], Any]:
    # A nested function is sent as code, so workers need neither this package nor the module muster.
    def run_app(message: bytes, directory: str, outputs: list[str], modules: list[str]) -> Any:
        from parsl.app.errors import RemoteExceptionWrapper
        from parsl.serialize import serialize, unpack_apply_message

        sys.path.extend(path for path in modules if path not in sys.path)
        os.chdir(directory)
        for name in outputs:
            os.makedirs(os.path.dirname(name) or ".", exist_ok=True)
        function, args, kwargs = unpack_apply_message(message)
        value = function(*args, **kwargs)
        if isinstance(value, RemoteExceptionWrapper):
            # Else a missing output would be reported in place of its cause.
            value.reraise()
        return serialize(value)

    return run_app


_run_app = _make_runner()


def _pass_on(call: Future[Any], result: Future[Any], appended: dict[str, str]) -> None:
    try:
        for path, part in appended.items():
            _append(part, path)
        value = deserialize(call.result())
    except BaseException as error:
        result.set_exception(error)
    else:
        result.set_result(value)


def _append(part: str, path: str) -> None:
    """Appends what one app has written to a stream's file."""
    if os.path.exists(part):
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with _append_lock, open(part, "rb") as source, open(path, "ab") as target:
            shutil.copyfileobj(source, target)
        os.unlink(part)


def _find_appended(kwargs: dict[str, Any]) -> list[str]:
    """Returns the streams that Parsl opens for appending, which is its default."""
    streams = [stream if isinstance(stream, tuple) else (stream, "a") for stream in map(kwargs.get, ("stdout", "stderr")) if stream]
    return _relative({os.fspath(path) for path, mode in streams if "a" in mode})


def _find_files(args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[list[str], list[str]]:
    """Returns the inputs and the outputs of an app that have relative paths."""
    streams = [stream[0] if isinstance(stream, tuple) else stream for stream in map(kwargs.get, ("stdout", "stderr")) if stream]
    outputs = {os.fspath(path) for path in [*kwargs.get("outputs", ()), *streams]}
    lists = [value if isinstance(value, (list, tuple)) else [value] for value in (*args, *kwargs.values())]
    inputs = {os.fspath(value) for values in lists for value in values if isinstance(value, File)}
    return _relative(inputs - outputs), _relative(outputs)


def _relative(paths: set[str]) -> list[str]:
    return sorted(os.path.normpath(path) for path in paths if not os.path.isabs(path))
