"""Submits, suspends and inspects jobs with each batch system's own commands, independently of Muster."""

from __future__ import annotations

import json
import re
from abc import ABC, abstractmethod
from typing import NamedTuple

from federation import Site

#: The memory of a job for which the batch system states no limit.
UNLIMITED_MIB = 1 << 30


class Grant(NamedTuple):
    """The resources of a job on one node."""

    cores: int
    memory_mib: int
    gpus: int


class Scheduler(ABC):
    #: Shell text that expands to ``JOB/NODE`` in a task.
    location: str
    #: Commands that take a job ID as their last argument.
    suspend: str
    resume: str
    cancel: str

    @abstractmethod
    def grants(self, site: Site, job: str) -> dict[str, Grant]:
        """Returns the resources of a running job by node."""

    @abstractmethod
    def submit(self, site: Site, options: list[str], script: str) -> None:
        """Submits a hand-written job script."""


class Slurm(Scheduler):
    location = "$SLURM_JOB_ID/$SLURMD_NODENAME"
    suspend, resume, cancel = "scontrol suspend", "scontrol resume", "scancel --signal=KILL"

    def grants(self, site: Site, job: str) -> dict[str, Grant]:
        details = site.run("scontrol", "--details", "show", "job", job)
        return {
            node: Grant(int(last or first) - int(first) + 1, int(memory), int(gpus or 0))
            for nodes, first, last, memory, gpus in re.findall(r" Nodes=(\S+) CPU_IDs=(\d)-?(\d?) Mem=(\d+) GRES=(?:gpu:(\d))?", details)
            for node in site.run("scontrol", "show", "hostnames", nodes).split()
        }

    def submit(self, site: Site, options: list[str], script: str) -> None:
        site.run("sbatch", *options, script)


class Pbs(Scheduler):
    location = "$PBS_JOBID/${PBS_NODE_STAND_IN:-$(hostname)}"
    suspend, resume, cancel = "qsig -s suspend", "qsig -s resume", "qdel"

    def grants(self, site: Site, job: str) -> dict[str, Grant]:
        record = site.run("qstat", "-f", job).replace("\n\t", "")
        totals: dict[str, dict[str, int]] = {}
        for node, chunk in re.findall(r"\((\w+)(.*?)\)", record.split("exec_vnode = ")[1].splitlines()[0]):
            total = totals.setdefault(node, {})
            for name, amount in re.findall(r":(\w+)=(\d+)", chunk):
                total[name] = total.get(name, 0) + int(amount)
            if re.search("place = .*excl", record):
                whole = re.findall(r"resources_available.(n.pus) = (\d+)", site.run("pbsnodes", "-v", node))
                total.update((name, int(amount)) for name, amount in whole)
        return {node: Grant(has["ncpus"], has.get("mem", 0) >> 10 or UNLIMITED_MIB, has.get("ngpus", 0)) for node, has in totals.items()}

    def submit(self, site: Site, options: list[str], script: str) -> None:
        site.run("qsub", "-S", "/bin/sh", "-j", "oe", "-o", f"{script}.log", *options, script)


class GridEngine(Scheduler):
    location = "$JOB_ID/host"
    suspend, resume, cancel = "qmod -sj", "qmod -usj", "qdel"

    def grants(self, site: Site, job: str) -> dict[str, Grant]:
        (slots,) = (int(line.split()[-1]) for line in site.run("qstat").splitlines() if line.split()[0] == job)
        per_slot = re.search(r"h_vmem=(\d+)M", site.run("qstat", "-j", job))
        return {"host": Grant(slots, slots * int(per_slot[1]) if per_slot else UNLIMITED_MIB, 0)}

    def submit(self, site: Site, options: list[str], script: str) -> None:
        site.run("qsub", "-S", "/bin/sh", "-cwd", *options, script)


class HtCondor(Scheduler):
    location = '$(sed -n "s/^ClusterId = //p" "$_CONDOR_JOB_AD")/host'
    suspend, resume, cancel = "condor_suspend", "condor_continue", "condor_rm"

    def grants(self, site: Site, job: str) -> dict[str, Grant]:
        (record,) = json.loads(site.run("condor_q", "-allusers", "-json", job))
        return {"host": Grant(record["CpusProvisioned"], record["MemoryProvisioned"], 0)}

    def submit(self, site: Site, options: list[str], script: str) -> None:
        (site.place / "job.condor").write_text(f"executable = {script}\nqueue\n")
        site.run("condor_submit", *options, "job.condor")


SCHEDULERS: dict[str, Scheduler] = {"slurm": Slurm(), "pbs": Pbs(), "gridengine": GridEngine(), "htcondor": HtCondor()}
