"""Settings of a queue."""

from __future__ import annotations

import os
from typing import Any, Mapping

from muster import _places
from muster._core import Manager, limitation

from . import _constants as wq
from ._refusals import refuse, tell
from ._task import amounts


class Settings:
    """The part of :class:`WorkQueue` that changes its settings."""

    _muster_rules: Manager

    def _muster_check_name(self) -> None:
        name = self._muster_rules.name()
        if name not in (None, self._muster_rules.project()):
            tell(f"the name {name!r}", "a project name has 1 to 64 characters of A-Z a-z 0-9 . _ -; other characters become _")

    # -- name, keys and logs

    def specify_name(self, name: str) -> None:
        """Sets the queue's name. Call this before submitting any task."""
        self._muster_rules.set_name(str(name))
        self._muster_check_name()

    def specify_password(self, password: str | bytes) -> None:
        """Sets the password that workers must have. Call this before submitting any task."""
        self._muster_rules.set_password(password.encode() if isinstance(password, str) else bytes(password))

    def specify_password_file(self, filename: str) -> bool:
        """Reads the workers' password from a file. Call this before submitting any task."""
        with open(filename, "rb") as file:
            self.specify_password(file.read())
        return True

    def specify_priority(self, priority: float) -> None:
        """Accepted with a warning: foremen serve masters in the order of their tasks."""
        if priority:
            tell("specify_priority of a queue")

    def specify_catalog_server(self, hostname: str, port: int) -> None:
        """Sets the catalog to register with. Call this before submitting any task."""
        os.environ["MUSTER_CATALOG"] = f"{hostname}:{port}"
        self._muster_rules.set_catalog(f"{hostname}:{port}")

    def specify_manager_mode(self, mode: int) -> None:
        """Does nothing, because a named queue always registers with the catalog, if there is one."""
        if mode not in (wq.WORK_QUEUE_MANAGER_MODE_STANDALONE, wq.WORK_QUEUE_MANAGER_MODE_CATALOG):
            raise ValueError(f"{mode!r} is not one of WORK_QUEUE_MANAGER_MODE_*")
        if mode == wq.WORK_QUEUE_MANAGER_MODE_CATALOG and not _places.catalog(None):
            tell("WORK_QUEUE_MANAGER_MODE_CATALOG", "choose a catalog with MUSTER_CATALOG or specify_catalog_server")

    def specify_master_mode(self, mode: int) -> None:
        """The former name of :meth:`specify_manager_mode`."""
        self.specify_manager_mode(mode)

    def specify_manager_preferred_connection(self, mode: str) -> None:
        """Accepted with a warning: workers connect to the address that they are given."""
        if mode not in ("by_ip", "by_hostname", "by_apparent_ip"):
            raise ValueError("mode must be by_ip, by_hostname or by_apparent_ip")
        tell("specify_manager_preferred_connection")

    def specify_master_preferred_connection(self, mode: str) -> None:
        """The former name of :meth:`specify_manager_preferred_connection`."""
        self.specify_manager_preferred_connection(mode)

    def specify_min_taskid(self, minid: int) -> int:
        """Sets the minimum id of the next task."""
        return self._muster_rules.raise_next_id(int(minid))

    def specify_num_tasks_left(self, count: int) -> None:
        """Accepted with a warning: it has no effect."""
        tell("specify_num_tasks_left")

    def specify_log(self, logfile: str) -> bool:
        """Writes statistics to a file, one line per second."""
        self._muster_rules.open_stats_log(logfile)
        return True

    def specify_transactions_log(self, logfile: str) -> bool:
        """Writes the events of tasks to a file."""
        self._muster_rules.open_transactions_log(logfile)
        return True

    def enable_monitoring(self, dirname: str | None = None, watchdog: bool = True) -> bool:
        """Has no effect, because memory and times are always measured. If you pass a directory,
        warns that no summaries are written.
        """
        if dirname is not None:
            tell("enable_monitoring with a directory")
        return True

    def enable_monitoring_full(self, dirname: str | None = None, watchdog: bool = True) -> bool:
        """Accepted with a warning: there are no time series."""
        tell("enable_monitoring_full")
        return True

    # -- scheduling

    def specify_algorithm(self, algorithm: int) -> None:
        """Sets the default scheduling algorithm: one of ``WORK_QUEUE_SCHEDULE_*``."""
        self._muster_rules.set_algorithm(algorithm)

    def specify_task_order(self, order: int) -> None:
        """Sets whether tasks of equal priority run oldest first (``FIFO``) or newest first
        (``LIFO``).
        """
        self._muster_rules.set_task_order(order)

    def activate_fast_abort(self, multiplier: float) -> int:
        """Aborts attempts that exceed this multiple of their category's mean run time. A value of 0
        or less disables fast abort.
        """
        self._muster_rules.set_fast_abort(None, float(multiplier))
        return 0

    def activate_fast_abort_category(self, name: str, multiplier: float) -> int:
        """Sets the fast abort multiple for one category. A negative value selects the queue's
        setting.
        """
        self._muster_rules.set_fast_abort(str(name), float(multiplier))
        return 0

    def specify_category_mode(self, category: str, mode: int) -> int:
        """Sets whether the category's tasks get the resources that they request (``FIXED``), or
        resources based on the category's measured usage.
        """
        self._muster_rules.set_mode(str(category), mode)
        if mode > wq.WORK_QUEUE_ALLOCATION_MODE_MAX_THROUGHPUT:
            tell("specify_category_mode with a bucketing mode", "MAX_THROUGHPUT is used instead")
        return 1

    def specify_category_autolabel_resource(self, category: str, resource: str, autolabel: bool) -> int:
        """Not supported: tasks get the resources that they request."""
        raise refuse("specify_category_autolabel_resource")

    def initialize_categories(self, filename: str, rm: Any) -> None:
        """Not supported, because Muster has no resource monitor summaries."""
        raise refuse("initialize_categories")

    def specify_max_resources(self, rmd: Mapping[str, float]) -> None:
        """Sets the maximum resources per task. A task that requests nothing gets this maximum."""
        self._muster_rules.set_bound(None, "max", amounts(rmd))

    def specify_min_resources(self, rmd: Mapping[str, float]) -> None:
        """Sets the minimum resources per task."""
        self._muster_rules.set_bound(None, "min", amounts(rmd))

    def specify_category_max_resources(self, category: str, rmd: Mapping[str, float]) -> None:
        """Like :meth:`specify_max_resources`, for the tasks in one category."""
        self._muster_rules.set_bound(category, "max", amounts(rmd))

    def specify_category_min_resources(self, category: str, rmd: Mapping[str, float]) -> None:
        """Sets the minimum resources per task in a category."""
        self._muster_rules.set_bound(category, "min", amounts(rmd))

    def specify_category_first_allocation_guess(self, category: str, rmd: Mapping[str, float]) -> None:
        """Sets the resources for tasks in a category that request none."""
        self._muster_rules.set_bound(category, "first", amounts(rmd))

    def specify_category_max_concurrent(self, category: str, max_concurrent: int) -> None:
        """Limits how many tasks of a category are running or waiting for a worker. Further tasks
        are held in this process. A negative value means no limit.
        """
        self._muster_rules.set_max_concurrent(str(category), int(max_concurrent))

    def specify_draining_by_hostname(self, hostname: str, drain_mode: bool = True) -> int:
        """Stops or resumes starting tasks on a host, and returns its number of workers. The workers
        stay connected.
        """
        if drain_mode:
            tell("specify_draining_by_hostname", "the workers get no more tasks; they end after their --timeout")
            self.block_host(hostname)
        else:
            self.unblock_host(hostname)
        return self._muster_rules.workers_named(hostname)

    def block_host(self, host: str) -> None:
        """Stops starting tasks on a host, worker or site until :meth:`unblock_host` is called."""
        self.block_host_with_timeout(host, 0)

    def blacklist(self, host: str) -> None:
        """The former name of :meth:`block_host`."""
        self.block_host(host)

    def block_host_with_timeout(self, host: str, timeout: float) -> None:
        """Blocks a host for ``timeout`` seconds. A value below 1 blocks it until
        :meth:`unblock_host` is called.
        """
        self._muster_rules.block(host, timeout)

    def blacklist_with_timeout(self, host: str, timeout: float) -> None:
        """The former name of :meth:`block_host_with_timeout`."""
        self.block_host_with_timeout(host, timeout)

    def unblock_host(self, host: str | None = None) -> None:
        """Unblocks a host, or all hosts if no host is given."""
        self._muster_rules.unblock(host)

    def blacklist_clear(self, host: str | None = None) -> None:
        """The former name of :meth:`unblock_host`."""
        self.unblock_host(host)

    def invalidate_cache_file(self, local_name: str) -> None:
        """Does nothing, because caches identify files by their contents."""

    def specify_keepalive_interval(self, interval: float) -> None:
        """Only issues a warning, because QUIC already monitors the connections."""
        tell("specify_keepalive_interval")

    def specify_keepalive_timeout(self, timeout: float) -> None:
        """Only issues a warning, because QUIC already monitors the connections."""
        tell("specify_keepalive_timeout")

    def tune(self, name: str, value: float) -> int:
        """Changes a parameter. Returns -1 if the name is unknown."""
        if not self._muster_rules.tune(name, float(value)):
            return -1
        if limitation(name):
            tell(f"tune({name!r})", limitation(name))
        return 0
