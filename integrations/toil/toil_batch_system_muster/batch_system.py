"""Runs Toil jobs as Muster tasks."""

import logging
import os
import re
import time
from argparse import ArgumentParser
from contextlib import suppress
from typing import Any, Callable

import muster
from toil.batchSystems.abstractBatchSystem import EXIT_STATUS_UNAVAILABLE_VALUE, BatchJobExitReason, UpdatedBatchJobInfo
from toil.batchSystems.cleanup_support import BatchSystemCleanupSupport

logger = logging.getLogger(__name__)

#: Seconds between polls of the jobs that Toil runs locally.
_LOCAL_INTERVAL = 0.05

_REASONS = {
    "done": BatchJobExitReason.FINISHED,
    "cancelled": BatchJobExitReason.KILLED,
    "time_limit": BatchJobExitReason.MAXJOBDURATION,
    "exhausted": BatchJobExitReason.MEMLIMIT,
    "lost_too_often": BatchJobExitReason.LOST,
}


class MusterBatchSystem(BatchSystemCleanupSupport):
    """Submits one task per job. Toil transfers the files through its job store."""

    @classmethod
    def supportsAutoDeployment(cls) -> bool:
        return False

    @classmethod
    def add_options(cls, parser: ArgumentParser) -> None:
        parser.add_argument(
            "--musterProject",
            dest="muster_project",
            help="Project or HOST:PORT of a running master. Default: MUSTER_PROJECT, else a worker on this host.",
        )

    @classmethod
    def setOptions(cls, setOption: Callable[[str], None]) -> None:
        setOption("muster_project")

    def __init__(self, config: Any, maxCores: float, maxMemory: float, maxDisk: int) -> None:
        project = getattr(config, "muster_project", None) or os.environ.get("MUSTER_PROJECT")
        self._queue = muster.connect(project) if project else muster.Federation.local(sites=0, workers=1)
        super().__init__(config, maxCores if project else min(maxCores, os.cpu_count() or 1), maxMemory, maxDisk)
        self._tasks: dict[int, muster.Task] = {}
        self._running_since: dict[int, float] = {}

    def _check_accelerator_request(self, requirer: Any) -> None:
        if any(accelerator["kind"] != "gpu" for accelerator in requirer.accelerators):
            super()._check_accelerator_request(requirer)

    def issueBatchJob(self, command: str, job_desc: Any, job_environment: dict[str, str] | None = None) -> int:
        local: int | None = self.handleLocalJob(command, job_desc)
        if local is not None:
            return local
        self.check_resource_request(job_desc)
        number: int = self.getNextJobID()
        self._tasks[number] = self._queue.submit(
            command,
            env={**self.environment, **(job_environment or {})},
            cores=job_desc.cores or 1,
            memory=int(job_desc.memory) or None,
            gpus=sum(accelerator["count"] for accelerator in job_desc.accelerators),
            time_limit=getattr(job_desc, "walltime", None) or None,
            category=re.sub(r"[^ -~]", "_", job_desc.jobName)[-64:],
            # A file-based job store needs workers that can access its directory.
            in_place=self.config.jobStore.startswith("file:"),
            tag=number,
        )
        return number

    def killBatchJobs(self, jobIDs: list[int]) -> None:
        tasks = [self._tasks.pop(number) for number in jobIDs if number in self._tasks]
        self.killLocalJobs(jobIDs)
        if tasks:
            self._queue.cancel(*tasks)
        for task in tasks:
            self._queue.wait_for(task)

    def getIssuedBatchJobIDs(self) -> list[int]:
        return [*self._tasks, *self.getIssuedLocalJobIDs()]

    def getRunningBatchJobIDs(self) -> dict[int, float]:
        """Returns the seconds since each running job was first seen running."""
        now = time.monotonic()
        self._running_since = {task.tag: self._running_since.get(task.tag, now) for task in self._queue.running()}
        return {**{number: now - since for number, since in self._running_since.items()}, **self.getRunningLocalJobIDs()}

    def getUpdatedBatchJob(self, maxWait: float) -> UpdatedBatchJobInfo | None:
        if not self._tasks:
            return self.getUpdatedLocalJob(maxWait)
        until = time.monotonic() + maxWait
        while not (local := self.getUpdatedLocalJob(0)):
            if result := self._queue.wait(min(maxWait, _LOCAL_INTERVAL)):
                del self._tasks[result.tag]
                return _describe(result)
            if time.monotonic() >= until:
                break
        return local

    def shutdown(self) -> None:
        self.shutdownLocal()
        with suppress(OSError, muster.MusterError):
            self._queue.cancel()
        self._queue.close()


def _describe(result: muster.Result) -> UpdatedBatchJobInfo:
    if not result.ok:
        logger.warning("Task %s at %s %s. %s", result.task_number, result.worker, result.error, result.stderr[-2000:])
    return UpdatedBatchJobInfo(
        jobID=result.tag,
        exitStatus=0 if result.ok else result.exit_code or EXIT_STATUS_UNAVAILABLE_VALUE,
        exitReason=_REASONS.get(result.status, BatchJobExitReason.FAILED),
        wallTime=result.seconds,
        backing_id=str(result.task_number),
    )
