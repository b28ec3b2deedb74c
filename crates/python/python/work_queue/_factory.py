"""Keeps workers running on this host or in jobs of a batch system."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from typing import Any, TypeVar

from muster import _binary

from ._refusals import refuse, tell

#: Where workers can run.
_BATCH_TYPES = ("local", "slurm", "sge", "uge", "pbs", "condor", "k8s")
#: Options that can be changed while the factory runs.
_WHILE_RUNNING = frozenset(
    "autosize capacity cores disk factory-timeout foremen-name manager-name max-workers memory min-workers "
    "tasks-per-worker timeout workers-per-cycle condor-requirements".replace("-", "_").split()
)
#: All options, and their defaults.
_OPTIONS: dict[str, Any] = {
    "autosize": None, "capacity": None, "cores": None, "disk": None, "factory_timeout": None, "foremen_name": None,
    "gpus": None, "manager_name": None, "max_workers": None, "memory": None, "min_workers": None,
    "tasks_per_worker": None, "timeout": None, "workers_per_cycle": None, "amazon_config": None, "batch_options": None,
    "catalog": None, "condor_requirements": None, "config_file": None, "debug": None, "debug_file": None,
    "debug_file_size": None, "env": None, "extra_options": None, "k8s_image": None, "k8s_worker_image": None,
    "password": None, "python_env": None, "python_package": None, "run_factory_as_manager": None, "runos": None,
    "scratch_dir": None, "ssl": None, "wrapper": None, "wrapper_input": None, "worker_binary": None,
}  # fmt: skip
#: The options that Muster implements.
_MEANT = frozenset(
    "cores disk gpus manager_name max_workers memory min_workers password scratch_dir timeout factory_timeout "
    "workers_per_cycle catalog debug debug_file batch_options env wrapper tasks_per_worker condor_requirements extra_options "
    "k8s_image k8s_worker_image".split()
)
#: Numeric options that the running factory rereads from its configuration file.
_NUMBERS = ("min_workers", "max_workers", "workers_per_cycle", "cores", "memory", "disk", "gpus", "factory_timeout", "tasks_per_worker")


Self = TypeVar("Self", bound="Factory")


class Factory:
    """Keeps between ``min_workers`` and ``max_workers`` workers running, depending on the number of
    tasks.

    :param batch_type: ``"local"`` to run workers on this host, or ``"slurm"``, ``"sge"``,
        ``"condor"`` or ``"k8s"`` to submit them as batch jobs.
    :param manager: The :class:`WorkQueue` that the workers connect to.
    :param manager_host_port: The manager's ``HOST:PORT``, as an alternative to ``manager``.
    :param manager_name: The manager's name, as an alternative to ``manager``.
    :param log_file: Log file for the workers.
    """

    def __init__(
        self,
        batch_type: str = "local",
        manager: Any = None,
        manager_host_port: str | None = None,
        manager_name: str | None = None,
        factory_binary: str | None = None,
        worker_binary: str | None = None,
        log_file: str = os.devnull,
    ) -> None:
        if batch_type not in _BATCH_TYPES:
            raise refuse(f"a factory of type {batch_type!r}", "`muster pool add command` covers other systems")
        if manager is None and manager_host_port is None and manager_name is None:
            raise ValueError("Either manager, manager_name, or manager_host_port must be specified")
        if factory_binary is not None:
            tell("factory_binary", "the factory is the command that belongs to this package")
        options = dict(_OPTIONS)
        options.update(max_workers=10, min_workers=5, workers_per_cycle=5, timeout=300)
        options.update(manager_name=manager_name, worker_binary=worker_binary)
        self.__dict__["_muster_options"] = options
        self._muster_process: subprocess.Popen[bytes] | None = None
        self._muster_batch_type = batch_type
        self._muster_manager = manager
        self._muster_host_port = manager_host_port
        self._muster_log_file = log_file

    def __getattr__(self, name: str) -> Any:
        options = self.__dict__.get("_muster_options", {})
        if name in options:
            return options[name]
        raise AttributeError(f"Factory has no option {name!r}")

    def __setattr__(self, name: str, value: Any) -> None:
        if name.startswith("_"):
            self.__dict__[name] = value
            return
        if name not in _OPTIONS:
            raise AttributeError(f"Factory has no option {name!r}")
        is_running = self.__dict__.get("_muster_process") is not None
        if is_running and name not in _WHILE_RUNNING:
            raise AttributeError(f"{name} cannot be changed while the factory runs")
        if name not in _MEANT:
            tell(f"Factory.{name}", "the option has no effect on local workers")
        self._muster_options[name] = value
        if is_running and name == "manager_name":
            # A different manager needs new workers.
            self.stop()
            self.start()
        elif is_running:
            self._muster_write_config()

    def specify_environment(self, env: str) -> None:
        """Not supported: workers use the programs installed on their host."""
        raise refuse("specify_environment of a factory", "set the environment on each task with PythonTask.specify_environment")

    def specify_package(self, env: str) -> None:
        """The former name of :meth:`specify_environment`."""
        self.specify_environment(env)

    def start(self) -> None:
        """Starts the factory."""
        if self._muster_process is not None:
            raise RuntimeError("Factory was already started")
        self._muster_scratch = tempfile.TemporaryDirectory(prefix="muster-factory-", dir=self.scratch_dir)
        self._muster_write_config()
        log = self.debug_file or self._muster_log_file
        words = [_binary.find(), "work_queue_factory", *self._muster_address(), "--end-with-input"]
        words += ["--batch-type", self._muster_batch_type, "--config-file", self._muster_config(), "--debug-file", log]
        if self._muster_batch_type == "local" or self.scratch_dir:
            # The default is in the home directory, which compute nodes can access.
            words += ["--scratch-dir", self._muster_scratch.name]
        if self.batch_options:
            words += [f"--batch-options={self.batch_options}"]
        for name in ("env", "wrapper", "condor_requirements", "extra_options", "k8s_image", "k8s_worker_image"):
            if self._muster_options[name]:
                words += [f"--{name.replace('_', '-')}={self._muster_options[name]}"]
        if self.password:
            words += ["--password", self.password]
        environment = dict(os.environ)
        if self._muster_manager is not None:
            environment["MUSTER_KEYS"] = os.fspath(self._muster_manager._muster_rules.keys())
        with open(log, "ab") as file:
            # The factory's standard input closes when this process exits for any reason.
            self._muster_process = subprocess.Popen(
                words, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=file, env=environment, start_new_session=True
            )

    def stop(self) -> None:
        """Stops the factory and its workers."""
        process = self._muster_process
        if process is None:
            raise RuntimeError("Factory not yet started")
        self._muster_process = None
        process.communicate()
        self._muster_scratch.cleanup()

    def __repr__(self) -> str:
        return f"<Factory, {'not started' if self._muster_process is None else 'running'}>"

    def __enter__(self: Self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: Any) -> None:
        self.stop()

    def __del__(self) -> None:
        if self.__dict__.get("_muster_process") is not None:
            self.stop()

    # -- the command's options

    def _muster_address(self) -> list[str]:
        if self._muster_manager is not None:
            return [f"127.0.0.1:{self._muster_manager.port}"]
        if self._muster_host_port is not None:
            return [self._muster_host_port]
        return ["--manager-name", str(self.manager_name)]

    def _muster_config(self) -> str:
        return os.path.join(self._muster_scratch.name, "config.json")

    def _muster_write_config(self) -> None:
        """Writes the options that may change while the factory runs. It reads them again every second."""
        numbers = {name.replace("_", "-"): self._muster_options[name] for name in _NUMBERS}
        draft = self._muster_config() + ".new"
        with open(draft, "w", encoding="utf-8") as file:
            json.dump({name: int(value) for name, value in numbers.items() if value is not None}, file)
        os.replace(draft, self._muster_config())
