"""Mock OpenPBS commands, based on their man pages: ``pbs_stand_in.py COMMAND ARGUMENT...``.

Jobs start immediately as local processes. The directory ``PBS_STAND_IN`` holds one file per job.
"""

from __future__ import annotations

import getopt
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

STATE = Path(os.environ["PBS_STAND_IN"])
RESOURCES = {
    "select": r"\d+(:(ncpus=\d+|mem=\d+[kmg]b|ngpus=\d+|mpiprocs=\d+))*",
    "place": r"(free|pack|scatter)(:excl)?",
    "walltime": r"\d+:\d\d:\d\d",
}


def jobs() -> dict[str, dict[str, Any]]:
    """Returns the jobs that have not finished."""
    known = {file.stem: json.loads(file.read_text()) for file in sorted(STATE.glob("*.json"))}
    return {id: job for id, job in known.items() if not (STATE / f"{id}.ended").exists()}


def qsub(words: list[str]) -> None:
    pairs, (script,) = getopt.getopt(words, "a:A:c:C:e:fhIj:J:k:l:m:M:N:o:p:P:q:r:R:S:u:v:VW:Xz")
    options = dict(pairs)
    resources = dict(value.split("=", 1) for name, value in pairs if name == "-l")
    for name, value in resources.items():
        if not re.fullmatch(RESOURCES.get(name, ""), value):
            sys.exit(f"qsub: Illegal attribute or resource value Resource_List.{name}")
    if options.get("-q", "workq") != "workq":
        sys.exit("qsub: Unknown queue")
    id = f"{os.getpid()}.server"
    count, *parts = resources.get("select", "1").split(":")
    chunk = dict(part.split("=") for part in parts)
    (STATE / f"{id}.nodes").write_text("".join(f"node{n}\n" * int(chunk.get("mpiprocs", 1)) for n in range(int(count))))
    # The server runs a copy of the script in the home directory, without the variables of qsub.
    (STATE / f"{id}.SC").write_text(Path(script).read_text())
    env = {name: os.environ[name] for name in ("HOME", "PBS_STAND_IN")}
    env.update(PATH=f"{STATE}/bin:/usr/bin:/bin", PBS_JOBID=id, PBS_NODEFILE=f"{STATE}/{id}.nodes", PBS_NODENUM="0")
    env.update(PBS_ENVIRONMENT="PBS_BATCH", NCPUS=chunk.get("ncpus", "1"), OMP_NUM_THREADS=chunk.get("ncpus", "1"))
    run = ["sh", "-c", 'trap : TERM; "$1" "$0.SC" > "$0.OU" 2>&1; mv "$0.OU" "$2"; touch "$0.ended"', STATE / id]
    silent: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    job = subprocess.Popen([*run, options["-S"], options["-o"]], cwd=env["HOME"], env=env, start_new_session=True, **silent)
    (STATE / "draft").write_text(json.dumps({"name": options["-N"], "session": job.pid, "resources": resources}))
    (STATE / "draft").rename(STATE / f"{id}.json")
    print(id)


def qselect(words: list[str]) -> None:
    getopt.getopt(words, "u:q:")
    for id in jobs():
        print(id)


def qstat(words: list[str]) -> None:
    for id in getopt.getopt(words, "f")[1]:
        job = jobs().get(id)
        if job is None:
            print(f"qstat: {id} Job has finished, use -x or -H to obtain historical job information", file=sys.stderr)
            sys.exit(35)
        print(f"Job Id: {id}")
        for line in (f"    Job_Name = {job['name']}", "    job_state = R", f"    comment = Job run on {'(node0:ncpus=1)+' * 9}"):
            print("\n\t".join(line[at : at + 78] for at in range(0, len(line), 78)))
        print()


def qdel(ids: list[str]) -> None:
    for id in ids:
        os.killpg(jobs()[id]["session"], signal.SIGTERM)


def pbsdsh(words: list[str]) -> None:
    signal.signal(signal.SIGTERM, lambda *_: None)
    nodes = Path(os.environ["PBS_NODEFILE"]).read_text().split()
    command = getopt.getopt(words, "c:n:svo")[1]
    tasks = [subprocess.Popen(command, cwd=os.environ["HOME"], env={**os.environ, "PBS_NODENUM": node[4:]}) for node in nodes]
    for task in tasks:
        task.wait()


COMMANDS = {"qsub": qsub, "qselect": qselect, "qstat": qstat, "qdel": qdel, "pbsdsh": pbsdsh}

if __name__ == "__main__":
    COMMANDS[sys.argv[1]](sys.argv[2:])
