"""A host with three real Unix users, in its own mount, process, network and host name namespaces.

Its users, mounts, ports and daemons do not exist outside, and they all end with its first process. Needs root.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from federation import HERE, ROOT, until

# A file system of the namespace's own, with a directory for each user.
HOMES = "/home"
UIDS = {"alice": 48821, "carol": 48822, "dave": 48823}
#: The directories that start empty on each host.
SYSTEM_DIRECTORIES = ["home", "run", "etc/slurm", "usr/local/bin"]
TEMPORARY_DIRECTORIES = ["srv", "var/tmp", "dev/shm", "tmp"]
LAB = "127.0.0.1:9123"
FOREMAN = "127.0.0.1:9124"

# The paths are relative, because the mounts hide the directory in which this script runs. Slurm resolves no names
# unless the host has an address besides 127.0.0.1. The shell reaps orphans until its standard input is closed.
BOOT = """mount --bind "$0" usr/local/bin/muster
for path; do mount --no-canonicalize --rbind "$path" "/$path"; done
hostname head; ip link set lo up; ip address add 127.0.0.2/8 dev lo
echo ready; read -r || true
"""


class LoginHost:
    """The host. Alice owns the federation, and Carol and Dave are her colleagues. All homes have the mode 755."""

    def __init__(self) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="muster-accounts-"))
        for name in SYSTEM_DIRECTORIES + TEMPORARY_DIRECTORIES:
            self.path(name).mkdir(parents=True)
            self.path(name).chmod(0o755 if name in SYSTEM_DIRECTORIES else 0o1777)
        users = "".join(f"{name}:*:{uid}:{uid}::{HOMES}/{name}:/bin/bash\n" for name, uid in UIDS.items())
        groups = "".join(f"{name}:x:{uid}:\n" for name, uid in UIDS.items())
        files = {
            "etc/passwd": Path("/etc/passwd").read_text() + users,
            "etc/group": Path("/etc/group").read_text() + groups,
            "etc/hosts": "127.0.0.1 localhost head\n",
        }
        for name, text in files.items():
            self.path(name).write_text(text)
            self.path(name).chmod(0o644)
        self.path("usr/local/bin/muster").touch()
        # Services must not reach the real systemd or cron.
        for name in ("systemctl", "crontab"):
            self.path(f"usr/local/bin/{name}").symlink_to("/bin/false")
        binary = Path(os.environ.get("MUSTER_BIN", ROOT / "target" / "debug" / "muster")).resolve()
        unshare = "unshare --mount --net --uts --ipc --pid --fork --mount-proc --kill-child".split()
        boot = ["bash", "-ec", BOOT, binary, *files, *SYSTEM_DIRECTORIES, *TEMPORARY_DIRECTORIES]
        self.first_process = subprocess.Popen(unshare + boot, cwd=self.directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.first_process.stdout.readline() == b"ready\n"
        self.must("root", f"mkdir /run/logs; for user in {' '.join(UIDS)}; do install -d -o $user -g $user {HOMES}/$user; done")

    def __enter__(self) -> LoginHost:
        return self

    def __exit__(self, *_: object) -> None:
        self.first_process.communicate()
        # pytest shows this output only for a failed test.
        for log in sorted(self.path("run/logs").iterdir()):
            print(f"--- {log.name}\n{log.read_text(errors='replace')[-3_000:]}")
        shutil.rmtree(self.directory)

    def path(self, path: str) -> Path:
        """Returns where this process finds a file of the host."""
        return self.directory / path.lstrip("/")

    def write(self, user: str, path: str, text: str, mode: int = 0o644) -> None:
        """Writes a file as a user. A relative path starts in the user's home."""
        self.must(user, f"mkdir -p $(dirname {path}); printf %s {shlex.quote(text)} > {path}; chmod {mode:o} {path}")

    def command(self, user: str, script: str) -> list[str]:
        """Returns the command that runs a script in a user's home, with the umask 022."""
        namespaces = {"mount": "mnt", "net": "net", "uts": "uts", "ipc": "ipc", "pid": "pid_for_children"}
        enter = [f"--{option}=/proc/{self.first_process.pid}/ns/{name}" for option, name in namespaces.items()]
        uid, home = (0, "/run") if user == "root" else (UIDS[user], f"{HOMES}/{user}")
        become = f"setpriv --reuid={uid} --regid={uid} --clear-groups"
        login = f"env -i -C {home} HOME={home} USER={user} PATH=/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"
        return ["nsenter", *enter, *become.split(), *login.split(), "bash", "--norc", "-ec", f"umask 022\n{script}"]

    def run(self, user: str, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a script to its end."""
        command = self.command(user, script)
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", timeout=120, check=False)

    def must(self, user: str, script: str) -> str:
        """Runs a script that has to succeed, and returns its standard output."""
        done = self.run(user, script)
        assert done.returncode == 0, f"{user}: {script}: exit status {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def json_lines(self, user: str, script: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.must(user, script).splitlines()]

    def start(self, user: str, line: str) -> int:
        """Starts a command in the background, and returns its process ID on the host."""
        logs = self.path("run/logs")
        with open(logs / f"{len(list(logs.iterdir()))}-{user}", "w") as log:
            command = self.command(user, f"{line} >&2 & echo $!")
            return int(subprocess.check_output(command, stdin=subprocess.DEVNULL, stderr=log))

    def start_daemon(self, user: str, line: str) -> int:
        """Starts a master, foreman or worker, and returns its process ID when it is ready."""
        port_file = f"{HOMES}/{user}/port"
        # Only a daemon that listens writes the file.
        listen = "" if "--listen" in line else "--listen 127.0.0.1:0"
        pid = self.start(user, f"{line} {listen} --port-file {port_file}")
        until(f"`{line}` is ready", lambda: self.path(port_file).exists() or not self.is_alive(pid), 60)
        assert self.is_alive(pid), f"`{line}` has exited"
        self.path(port_file).unlink()
        return pid

    def is_alive(self, pid: int) -> bool:
        return self.run("root", f"grep -q '^State:.[^Z]' /proc/{pid}/status").returncode == 0

    def start_lab(self, *submitters: str) -> None:
        """Starts the master of Alice's project ``lab``, and lets the submitters join."""
        self.start_daemon("alice", f"muster master --project lab --listen {LAB}")
        for user in submitters:
            self.join(user, "--role submitter")

    def start_foreman(self, variables: str = "") -> None:
        self.start_daemon("alice", f"{variables} muster foreman --site campus --parent {LAB} --listen {FOREMAN}")

    def invite(self, user: str, options: str) -> str:
        return self.must("alice", f"muster key invite {options} --name {user} --address {LAB}").strip()

    def join(self, user: str, options: str) -> None:
        self.must(user, f"echo {self.invite(user, options)} | muster join")

    def add_pool(self, system: str, options: str = "") -> None:
        """Starts the system, which is ``local``, ``slurm`` or ``ssh``, and adds a pool of one worker with two cores."""
        if system == "slurm":
            # As in Debian's packages, the configuration is in /etc, and the socket of MUNGE is in /run.
            self.start_system("slurm")
            self.must("root", "cp /run/slurm/{slurm,gres,cgroup}.conf /etc/slurm")
        if system == "ssh":
            self.start_system("ssh")
            self.write("alice", ".ssh/client", self.path("run/ssh/keys/client").read_text(), 0o600)
            self.write("alice", ".ssh/config", self.path("run/ssh/config").read_text().replace("/run/ssh/keys", "~/.ssh"))
            system = "ssh h1"
        size = "" if "--max-workers" in options else "--max-workers 1 --cores 2"
        self.must("alice", f"muster pool add {system} --address {FOREMAN} {size} {options}")

    def start_system(self, name: str) -> None:
        for script in ("common.sh", f"{name}-up"):
            shutil.copy(HERE / script, self.path("run"))
        self.must("root", f"BATCH_USERS=alice ./{name}-up /run/{name} > /run/logs/{name} 2>&1")
