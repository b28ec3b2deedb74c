"""A local federation that starts and stops with the script."""

from __future__ import annotations

import os

from . import _amounts, _binary, _places
from ._amounts import Size
from ._core import parse_memory
from ._queue import Queue, _name, start_master


class Federation(Queue):
    """A queue with its own foremen and workers on this host. Create it with
    :meth:`Federation.local`.

    The foremen and workers are child processes, and are restarted if they die. They stop when the
    queue is closed or this process exits, even if this process is killed.
    """

    def __init__(self) -> None:
        raise TypeError("use Federation.local() to create a federation")

    @classmethod
    def local(
        cls,
        sites: int = 1,
        workers: int | None = None,
        *,
        cores: int | None = None,
        memory: Size | None = None,
        project: str | None = None,
    ) -> Federation:
        """Starts a master in this process, and foremen and workers as child processes.

        :param sites: Number of sites, each with one foreman. With 0, the workers connect directly
            to the master.
        :param workers: Total number of workers. Defaults to one per CPU core, and at least one per
            site.
        :param cores: CPU cores per worker. By default, the workers divide the host's cores.
        :param memory: Memory per worker. Defaults to all available memory.
        :param project: A name under which you can reopen the queue; see :class:`Queue`.
        """
        host = os.cpu_count() or 1
        sites = _amounts.whole(sites, "sites", 0, 1000)
        if workers is None:
            workers = max(host if cores is None else host // cores, sites, 1)
        workers = _amounts.whole(workers, "workers", 1, 10_000)
        if workers < sites:
            raise ValueError(f"workers ({workers}) must be at least sites ({sites}): each site needs a worker")
        each = max(1, host // workers) if cores is None else _amounts.whole(cores, "cores", 1, 100_000)
        federation = cls.__new__(cls)
        kept = None if project is None else str(_places.master(_name(project)))
        core = start_master(project or "python", kept=kept)
        try:
            core.add_sites(
                {
                    "binary": _binary.find(),
                    "sites": sites,
                    "workers": workers,
                    "cores": each,
                    "memory_bytes": None if memory is None else parse_memory(memory),
                }
            )
        except BaseException:
            core.close(True)
            raise
        federation._begin(core, kept is not None)
        federation._local = True
        federation._maps_in_place = sites <= 1
        return federation
