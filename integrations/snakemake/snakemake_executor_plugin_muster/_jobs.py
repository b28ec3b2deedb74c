"""Reads the command, the files and the resources of a job."""

import os
import shlex
from typing import Any, Iterable

from snakemake.shell import MAX_ARG_LEN, shell

#: Output flags that work without Snakemake on the worker.
_PLAIN_FLAGS = {"temp", "protected", "report", "multiext", "nodelocal"}


def is_plain_command(job: Any, workflow: Any) -> bool:
    """Whether a shell is enough to run the job. It then starts a second sooner, and its worker needs no Snakemake."""
    if job.is_group() or not job.is_shell or job.is_shadow or job.benchmark or workflow.deployment_settings.deployment_method:
        return False
    if workflow.workflow_settings.cache is not None or "shell_exec" in job.resources.keys():
        return False
    return (
        len(job.shellcmd.encode()) < MAX_ARG_LEN // 2
        # Snakemake evaluates the directory for temporary files at the worker.
        and "<TBD>" not in job.shellcmd
        and not any(path.is_storage or "sourcecache_entry" in path.flags for path in [*job.input, *job.log])
        and all(path.flags.keys() <= _PLAIN_FLAGS for path in job.output)
    )


def shell_command(job: Any) -> list[str]:
    """Returns the command of a plain job, with the shell, prefix and suffix of the workflow."""
    command = [shell.get_executable() or "/bin/sh", "-c", f"{shell._get_process_prefix()} {job.shellcmd} {shell._process_suffix}"]
    directory = str(job.resources.get("tmpdir", "<TBD>"))
    if directory == "<TBD>":
        return command
    return _after(f'export TMPDIR={shlex.quote(directory)} && mkdir -p "$TMPDIR"', command)


def thread_variables(job: Any) -> dict[str, str]:
    """Returns the variables by which Snakemake limits the threads of numerical libraries."""
    names = [f"{library}_NUM_THREADS" for library in ("OMP", "GOTO", "OPENBLAS", "MKL", "NUMEXPR")]
    return dict.fromkeys([*names, "VECLIB_MAXIMUM_THREADS"], str(job.threads))


def resource(job: Any, name: str) -> int:
    """Returns the amount of a resource, or 0 if the job states none."""
    value = job.resources.get(name)
    return value if isinstance(value, int) else 0


def for_sandbox(job: Any, command: list[str], sources: list[str]) -> tuple[list[str], list[str], list[str]]:
    """Returns the command, inputs and outputs of a job that runs without a shared file system."""
    members = list(job.jobs) if job.is_group() else [job]
    final = set(job.output)
    kept = [path for member in members for path in member.output if path in final or not {"temp", "pipe", "service"} & path.flags.keys()]
    logs = _names(path for member in members for path in member.log)
    outputs = _names([*kept, *logs, *(member.benchmark for member in members if member.benchmark)])
    # An absolute input is a file that each worker has, such as a reference database.
    inputs = _names(path for path in [*job.input, *sources] if not os.path.isabs(path))
    setup = shlex.join(["mkdir", "-p", "--", *sorted({".", *(os.path.dirname(name) or "." for name in outputs)})])
    # Create the logs, because they are optional in Snakemake but Muster requires every output.
    setup += "".join(f" && : > {shlex.quote(name)}" for name in logs)
    return _after(setup, command), inputs, outputs


def _after(setup: str, command: list[str]) -> list[str]:
    return ["/bin/sh", "-c", f'{setup} && exec "$@"', "sh", *command]


def _names(paths: Iterable[str]) -> list[str]:
    names = sorted({os.path.normpath(str(path)) for path in paths if not getattr(path, "is_storage", False)})
    for name in names:
        if name.startswith(("/", "../")):
            raise ValueError(f"without a shared file system, {name} needs a relative path below the working directory")
    return names
