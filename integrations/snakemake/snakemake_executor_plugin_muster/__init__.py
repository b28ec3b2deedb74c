"""Runs Snakemake jobs as Muster tasks: ``snakemake --executor muster``."""

import os
import shlex
import sys
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Optional

import muster
from snakemake_interface_common.exceptions import WorkflowError
from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.real import RealExecutor
from snakemake_interface_executor_plugins.settings import CommonSettings, ExecMode, ExecutorSettingsBase, SharedFSUsage

from . import _jobs


@dataclass
class ExecutorSettings(ExecutorSettingsBase):
    """The options that begin with ``--muster-``."""

    project: Optional[str] = field(
        default=None, metadata={"help": "Project or HOST:PORT of a running master. Default: MUSTER_PROJECT, else a worker on this host."}
    )
    software: Optional[str] = field(default=None, metadata={"help": "Packed environment or Apptainer image in which jobs run."})


common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=False,
    job_deploy_sources=False,
    can_transfer_local_files=True,
    pass_envvar_declarations_to_cmd=False,
    auto_deploy_default_storage_provider=False,
)


class Executor(RealExecutor):
    """Submits one task for each job or group, and reports each result when it arrives."""

    def __post_init__(self) -> None:
        self._shared = self.workflow.storage_settings.shared_fs_usage
        self._in_place = SharedFSUsage.INPUT_OUTPUT in self._shared
        self._cores_max = sys.maxsize
        project = self.executor_settings.project or os.environ.get("MUSTER_PROJECT")
        if project:
            try:
                self._queue = muster.connect(project)
            except (ConnectionError, ValueError, muster.MusterError) as error:
                raise WorkflowError(str(error)) from None
        else:
            jobs = self.workflow.resource_settings.nodes
            self._cores_max = jobs if jobs and jobs < sys.maxsize else os.cpu_count() or 1
            self._queue = muster.Federation.local(sites=0, workers=1, cores=self._cores_max)
        self._submitted = threading.Semaphore(0)
        # Held until a job is registered, so that its end is never reported before its start.
        self._submitting = threading.Lock()
        self._is_closing = False
        self._receiver = threading.Thread(target=self._receive, daemon=True)
        self._receiver.start()

    @property
    def cores(self) -> str:
        return "all"

    def get_exec_mode(self) -> ExecMode:
        return ExecMode.REMOTE

    def get_python_executable(self) -> str:
        is_same = SharedFSUsage.SOFTWARE_DEPLOYMENT in self._shared or self._queue.is_local
        return shlex.quote(sys.executable) if is_same and not self.executor_settings.software else "python3"

    def get_snakefile(self) -> str:
        return str(self.snakefile if self._in_place else os.path.relpath(self.snakefile))

    def get_job_exec_prefix(self, job: Any) -> str:
        return f"cd {shlex.quote(str(self.workflow.workdir_init))}" if self._in_place else ""

    def get_job_args(self, job: Any, **kwargs: Any) -> str:
        return f"{super().get_job_args(job, cores=max(job.threads, 1))} {self.get_resource_declarations(job)}"

    def run_job(self, job: Any) -> None:
        try:
            task = self._make_task(job)
            with self._submitting:
                self._queue.submit(task)
                self.report_job_submission(task.tag)
        except (OSError, ValueError, muster.MusterError) as error:
            self.report_job_error(SubmittedJobInfo(job), msg=f"The job cannot be submitted: {error}")
        else:
            self._submitted.release()

    def _make_task(self, job: Any) -> muster.Task:
        is_plain = _jobs.is_plain_command(job, self.workflow)
        if is_plain:
            self.workflow.async_run(job.prepare())
        command = _jobs.shell_command(job) if is_plain else ["/bin/sh", "-c", self.format_job_exec(job)]
        inputs: list[str] = []
        outputs: list[str] = []
        if not self._in_place:
            sources = [] if is_plain else [os.path.relpath(path) for path in self.dag.get_sources()]
            command, inputs, outputs = _jobs.for_sandbox(job, command, sources)
        return muster.Task(
            command,
            inputs=inputs,
            outputs=outputs,
            in_place=self._in_place,
            env={**_jobs.thread_variables(job), **self.envvars()},
            cores=min(max(job.threads, 1), self._cores_max),
            memory=_jobs.resource(job, "mem_mb") * 10**6 or None,
            gpus=_jobs.resource(job, "gpu"),
            time_limit=_jobs.resource(job, "runtime") * 60 or None,
            category=str(job.groupid if job.is_group() else job.rule.name)[:60],
            software=self.executor_settings.software,
            tag=SubmittedJobInfo(job),
        )

    def _receive(self) -> None:
        try:
            while self._submitted.acquire() and (result := self._queue.wait()):
                with self._submitting:
                    is_wanted = not self._is_closing
                if is_wanted:
                    self._report(result)
        except Exception as error:
            if not self._is_closing:
                self.workflow.scheduler.executor_error_callback(WorkflowError(error))

    def _report(self, result: muster.Result) -> None:
        print(result.stdout, end="", flush=True)
        print(result.stderr, end="", file=sys.stderr, flush=True)
        if result.ok:
            self.report_job_success(result.tag)
        else:
            where = f" at {result.worker}" if result.worker else ""
            self.report_job_error(result.tag, msg=f"Task {result.task_number}{where} {result.error}.")

    def cancel(self) -> None:
        self.shutdown()

    def shutdown(self) -> None:
        self._is_closing = True
        self._submitted.release()
        with suppress(OSError, muster.MusterError):
            self._queue.cancel()
        self._queue.close()
        self._receiver.join()
