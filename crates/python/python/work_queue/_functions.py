"""Work Queue's C-style functions, for scripts that use ``from work_queue import *``.

Each function calls the corresponding method. For example, ``work_queue_submit(q, t)`` calls
``q.submit(t)``.
"""

from __future__ import annotations

from typing import Any, Callable

from muster._core import result_name

from ._queue import WorkQueue
from ._stats import Stats
from ._task import Task


def work_queue_create(port: int) -> WorkQueue | None:
    """Creates a queue; returns ``None`` if that fails."""
    try:
        return WorkQueue(port)
    except Exception:
        return None


def work_queue_ssl_create(port: int, key: str, cert: str) -> WorkQueue | None:
    """Creates a queue. ``key`` and ``cert`` are ignored, because Muster always uses its own TLS
    keys.
    """
    return work_queue_create(port)


def work_queue_delete(q: WorkQueue) -> None:
    """Closes a queue."""
    q.delete()


def work_queue_port(q: WorkQueue) -> int:
    """Returns the port of a queue."""
    return q.port


def work_queue_name(q: WorkQueue) -> str | None:
    """Returns the name of a queue."""
    return q.name


def work_queue_task_create(command: str) -> Task:
    """Creates a task."""
    return Task(command)


def work_queue_task_clone(t: Task) -> Task:
    """Copies a task."""
    return t.clone()


def work_queue_task_delete(t: Task) -> None:
    """Does nothing: Python frees the task."""


def work_queue_cancel_all_tasks(q: WorkQueue) -> list[Task]:
    """Cancels all tasks of a queue."""
    cancelled = [q.cancel_by_taskid(task) for task in list(q._muster_tasks)]
    return [task for task in cancelled if task is not None]


def work_queue_result_str(result: int) -> str:
    """Returns the name of a result."""
    return result_name(result)


def work_queue_stats() -> Stats:
    """Creates statistics that are filled by ``work_queue_get_stats``."""
    return Stats({})


def _fill(source: str) -> Callable[..., None]:
    def fill(q: WorkQueue, *args: Any) -> None:
        *category, stats = args
        found = q.stats_category(*category) if source == "stats_category" else getattr(q, source)
        stats.__dict__.update(found.__dict__)

    fill.__doc__ = f"Fills the last argument with ``{source}``."
    return fill


def _method(name: str) -> Callable[..., Any]:
    def call(self: Any, *args: Any, **kwargs: Any) -> Any:
        return getattr(self, name)(*args, **kwargs)

    call.__doc__ = f"The method ``{name}``."
    return call


work_queue_get_stats = _fill("stats")
work_queue_get_stats_hierarchy = _fill("stats_hierarchy")
work_queue_get_stats_category = _fill("stats_category")

#: Queue methods that have a C-style function, in addition to the ``specify_*`` methods.
_OF_QUEUES = (
    "submit wait wait_for_tag hungry empty cancel_by_taskid cancel_by_tasktag cancel_by_category block_host "
    "block_host_with_timeout unblock_host tune status activate_fast_abort activate_fast_abort_category task_state "
    "enable_monitoring enable_monitoring_full invalidate_cache_file shutdown_workers estimate_capacity workers_summary"
).split()

for _name in [*_OF_QUEUES, *(name for name in dir(WorkQueue) if name.startswith("specify_"))]:
    globals()[f"work_queue_{_name}"] = _method(_name)
for _name in (name for name in dir(Task) if name.startswith("specify_")):
    globals()[f"work_queue_task_{_name}"] = _method(_name)
for _name, _its_method in (
    ("unblock_all", "unblock_host"),
    ("shut_down_workers", "shutdown_workers"),
    ("get_worker_summary", "workers_summary"),
    ("invalidate_cached_file", "invalidate_cache_file"),
    ("manager_preferred_connection", "specify_manager_preferred_connection"),
    ("task_specify_input_file_do_not_cache", "specify_input_file"),
    ("task_specify_output_file_do_not_cache", "specify_output_file"),
    ("task_specify_enviroment_variable", "specify_environment_variable"),
):
    globals()[f"work_queue_{_name}"] = _method(_its_method)

__all__ = [name for name in globals() if name.startswith("work_queue_")]
