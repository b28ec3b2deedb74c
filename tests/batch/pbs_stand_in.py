"""Mock OpenPBS commands: ``pbs_stand_in.py COMMAND ARGUMENT...``. ``test_pbs.py`` compares them with real outputs.

Jobs start immediately as local processes. As on a PBS without its cgroups hook, a job consists of sessions, and is not
told which GPUs to use. The directory ``PBS_STAND_IN`` holds one file per job.
"""

from __future__ import annotations

import getopt
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any, NoReturn

STATE = Path(os.environ["PBS_STAND_IN"])
CHUNK_RESOURCES = ("ncpus", "mem", "ngpus")
RESOURCES = {
    "select": r"\d+(:((ncpus|ngpus|mpiprocs|ompthreads)=\d+|mem=\d+[kmg]b))*",
    "place": r"(free|pack|scatter)(:excl)?|excl",
    "walltime": r"\d+:\d\d:\d\d",
    "ncpus": r"\d+",
    "ngpus": r"\d+",
    "mem": r"\d+[kmg]b",
}


def fail(status: int, message: str) -> NoReturn:
    print(message, file=sys.stderr)
    sys.exit(status)


def jobs() -> dict[str, dict[str, Any]]:
    """Returns the jobs that have not finished."""
    known = {file.stem: json.loads(file.read_text()) for file in sorted(STATE.glob("*.json"))}
    return {id: job for id, job in known.items() if not (STATE / f"{id}.ended").exists()}


def check_request(queue: str, resources: dict[str, str]) -> None:
    for name, value in resources.items():
        if name not in RESOURCES:
            fail(187, f"qsub: Unknown resource Resource_List.{name}")
        if not re.fullmatch(RESOURCES[name], value):
            fail(1, f"qsub: Illegal attribute or resource value Resource_List.{name}")
    for name in CHUNK_RESOURCES:
        if name in resources and {"select", "place"} & resources.keys():
            fail(5, f'qsub: "-lresource=" cannot be used with "select" or "place", resource is: {name}')
    if queue not in ("workq", "whole", "short"):
        fail(170, "qsub: Unknown queue")
    if queue == "short" and resources.get("walltime", "").zfill(8) > "00:01:00":
        fail(188, "qsub: Job violates queue and/or server resource limits")


def qsub(words: list[str]) -> None:
    pairs, command = getopt.getopt(words, "a:A:c:C:e:fhIj:J:k:l:m:M:N:o:p:P:q:r:R:S:u:v:VW:Xz")
    options = dict(pairs)
    resources = dict(part.split("=", 1) for name, value in pairs if name == "-l" for part in value.split(","))
    check_request(options.get("-q", "workq"), resources)
    id = f"{os.getpid()}.server"
    count, *parts = resources.get("select", "1").split(":")
    chunk = {"ncpus": "1", **resources, **dict(part.split("=") for part in parts)}
    if "mem" in chunk:
        chunk["mem"] = f"{int(chunk['mem'][:-2]) << 10 * 'kmg'.index(chunk['mem'][-2])}kb"
    nodes = [f"n{number + 1}" for number in range(int(count))]
    record = {"Job_Name": options.get("-N", "STDIN"), "job_state": "H" if "-h" in options else "R"}
    if "-h" not in options:
        amounts = "".join(f":{name}={chunk[name]}" for name in CHUNK_RESOURCES if name in chunk)
        record["exec_host"] = "+".join(f"{node}/0*{chunk['ncpus']}".removesuffix("*1") for node in nodes)
        record["exec_vnode"] = "+".join(f"({node}{amounts})" for node in nodes)
    record["Resource_List.select"] = resources.get("select", f"1:ncpus={chunk['ncpus']}")
    record["Resource_List.place"] = resources.get("place", "excl" if options.get("-q") == "whole" else "free")
    (STATE / f"{id}.draft").write_text(json.dumps({"record": record, "resources": resources}))
    (STATE / f"{id}.draft").rename(STATE / f"{id}.json")
    if "-h" not in options:
        ranks = int(chunk.get("mpiprocs", 1))
        (STATE / f"{id}.nodes").write_text("".join(f"{node}\n" * ranks for node in nodes))
        (STATE / f"{id}.SC").write_text(" ".join(command) if "--" in words else Path(command[0]).read_text())
        start(id, options, chunk.get("ompthreads", str(max(int(chunk["ncpus"]) // ranks, 1))))
    print(id)


def start(id: str, options: dict[str, str], threads: str) -> None:
    """Runs the copy of a job's script in the home directory, with only the variables that the options export."""
    env = dict(os.environ) if "-V" in options else {name: os.environ[name] for name in ("HOME", "PBS_STAND_IN")}
    for name, _, value in (part.partition("=") for part in options.get("-v", "").split(",") if part):
        env[name] = value or os.environ[name]
    env.update(PATH=f"{STATE}/bin:/usr/bin:/bin", PBS_O_PATH=os.environ["PATH"], PBS_JOBID=id, PBS_NODEFILE=f"{STATE}/{id}.nodes")
    env.update(PBS_ENVIRONMENT="PBS_BATCH", NCPUS=threads, OMP_NUM_THREADS=threads)
    env.update(PBS_NODENUM="0", PBS_TASKNUM="1", PBS_NODE_STAND_IN="n1")
    (STATE / f"{id}.env").write_text(json.dumps(env))
    line = 'trap : TERM; "$1" "$0.SC" > "$0.OU" 2>&1; mv "$0.OU" "$2"; touch "$0.ended"; pkill -KILL --session 0'
    silent: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    words = ["sh", "-c", line, f"{STATE}/{id}", options.get("-S", "/bin/sh"), options.get("-o", f"{STATE}/{id}.output")]
    job = subprocess.Popen(words, cwd=env["HOME"], env=env, start_new_session=True, **silent)
    (STATE / f"{id}.session").write_text(str(job.pid))


def qselect(words: list[str]) -> None:
    getopt.getopt(words, "u:q:")
    # A test lists a job in this file to simulate that it ends between qselect and qstat.
    late = STATE / "ends-during-listing"
    for id in [*(late.read_text().split() if late.exists() else ()), *jobs()]:
        print(id)


def qstat(words: list[str]) -> None:
    status, unfinished = 0, jobs()
    for id in getopt.getopt(words, "fx")[1]:
        if id in unfinished:
            print(f"Job Id: {id}")
            for line in (f"    {name} = {value}" for name, value in unfinished[id]["record"].items()):
                print("\n\t".join(line[at : at + 78] for at in range(0, len(line), 78)))
            print()
        elif (STATE / f"{id}.ended").exists():
            status = 35
            print(f"qstat: {id} Job has finished, use -x or -H to obtain historical job information", file=sys.stderr)
        else:
            status = 153
            print(f"qstat: Unknown Job Id {id}", file=sys.stderr)
    sys.exit(status)


def signal_job(id: str, name: str) -> None:
    subprocess.run(["pkill", f"-{name}", "--session", (STATE / f"{id}.session").read_text()], check=False)


def qdel(ids: list[str]) -> None:
    for id in ids:
        if jobs()[id]["record"]["job_state"] == "H":
            (STATE / f"{id}.json").unlink()
        else:
            signal_job(id, "TERM")


def qsig(words: list[str]) -> None:
    _, action, id = words
    if action == "suspend":
        suspend(id)
    else:
        signal_job(id, "CONT" if action == "resume" else action)


def suspend(id: str) -> None:
    """Stops a job's processes, including those that were forked while `pkill` listed their parents."""
    listing = ["pgrep", "--session", (STATE / f"{id}.session").read_text()]
    stopped = None
    while (processes := subprocess.run(listing, capture_output=True, check=False).stdout) != stopped:
        signal_job(id, "STOP")
        stopped = processes


def pbsnodes(words: list[str]) -> None:
    for node in getopt.getopt(words, "av")[1] or ("n1", "n2", "n3"):
        print(node, *(f"     resources_available.{size}" for size in ("mem = 4gb", "ncpus = 4", "ngpus = 2")), "", sep="\n")


def pbsdsh(words: list[str]) -> None:
    env = json.loads((STATE / f"{os.environ['PBS_JOBID']}.env").read_text())
    tasks = []
    for task, node in enumerate(Path(env["PBS_NODEFILE"]).read_text().split()):
        # A test creates this file to simulate the loss of a node.
        if (STATE / f"{env['PBS_JOBID']}.{node}.down").exists():
            continue
        env.update(PATH="/bin:/usr/bin", PBS_NODENUM=str(int(node[1:]) - 1), PBS_TASKNUM=f"{task + 2:08X}", PBS_NODE_STAND_IN=node)
        # OpenPBS omits the node file on the job's first node.
        own = {name: value for name, value in env.items() if (name, node) != ("PBS_NODEFILE", "n1")}
        tasks.append(subprocess.Popen(getopt.getopt(words, "c:n:svo")[1], cwd=env["HOME"], env=own))
    for process in tasks:
        process.wait()
    sys.exit(any(STATE.glob(f"{env['PBS_JOBID']}.*.down")))


COMMANDS = {"qsub": qsub, "qselect": qselect, "qstat": qstat, "qdel": qdel, "qsig": qsig, "pbsnodes": pbsnodes, "pbsdsh": pbsdsh}

if __name__ == "__main__":
    COMMANDS[sys.argv[1]](sys.argv[2:])
