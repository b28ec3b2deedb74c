"""Gives the hosts of a `World` real accounts, a real sshd and a real Slurm.

The caller must have a mount namespace of its own, because /etc/passwd and /etc/group are covered with copies.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from pathlib import Path

from hosts import Host, World, run

BATCH = Path(__file__).parents[1] / "batch"


def add_accounts(world: World) -> None:
    """Makes an account for the user of each host, and replaces the stand-in for ssh with the real one."""
    (world.programs / "ssh").unlink()
    homes = {host.user: host.home for host in world.hosts.values()}
    for name, line in (("passwd", "u{0}:*:{0}:{0}::{1}:/bin/bash\n"), ("group", "u{0}:x:{0}:\n")):
        copy = world.directory / name
        copy.write_text(Path("/etc", name).read_text() + "".join(line.format(*account) for account in homes.items()))
        run(f"mount --bind {copy} /etc/{name}")
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", world.directory / "host-key"], check=True)
    Path("/run/sshd").mkdir(exist_ok=True)


def start_sshd(world: World, host: Host, settings: str = "") -> Path:
    """Starts sshd on a host, and returns the path of its log."""
    config, log = (world.directory / f"sshd-{host.name}.{ending}" for ending in ("conf", "log"))
    variables = f"PATH={world.programs}:/usr/bin:/bin TMPDIR={host.home}/tmp"
    config.write_text(
        f"HostKey {world.directory}/host-key\nPidFile none\nStrictModes no\nLogLevel VERBOSE\nSetEnv {variables}\n{settings}\n"
    )
    line = f"hostname {host.name} && exec /usr/sbin/sshd -f {config} -E {log}"
    subprocess.run(["ip", "netns", "exec", host.namespace, "unshare", "--uts", "sh", "-c", line], check=True)
    return log


def allow_login(client: Host, server: Host, name: str, address: str) -> None:
    """Lets the user of `client` log in at `server` under the host name `name`."""
    client.must("mkdir -p .ssh; test -e .ssh/id_ed25519 || ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519")
    client.must(f"printf 'Host {name}\\n HostName {address}\\n User u{server.user}\\n StrictHostKeyChecking accept-new\\n' >> .ssh/config")
    server.must(f"mkdir -p .ssh; echo '{client.must('cat .ssh/id_ed25519.pub').strip()}' >> .ssh/authorized_keys")


def start_slurm(world: World, host: Host, account: str) -> None:
    """Starts a Slurm that refuses jobs without this account. Only a login shell knows its configuration."""
    directory, user = world.directory / "slurm", f"u{host.user}"
    line = f"""set -e; BATCH_USERS={user} {BATCH}/slurm-up {directory}; . {directory}/env
        sacctmgr -i add account {account}; sacctmgr -i add user {user} account={account}
        scontrol update PartitionName=main AllowAccounts={account}"""
    # `ip netns exec` would hide the cgroups, which slurmd needs.
    subprocess.run(["nsenter", f"--net=/run/netns/{host.namespace}", "sh", "-c", line], check=True, stdout=subprocess.DEVNULL)
    host.must(f"cat {directory}/env >> .profile")


def kill_processes(host: Host, part_of_command: str = "", sent: int = signal.SIGKILL) -> None:
    """Kills the processes of the host's user, or those whose command line has this part."""
    for process in subprocess.check_output(["ip", "netns", "pids", host.namespace], text=True).split():
        with contextlib.suppress(ProcessLookupError, FileNotFoundError):
            command = Path("/proc", process, "cmdline").read_text(errors="replace").replace("\0", " ")
            if f"Uid:\t{host.user}\t" in Path("/proc", process, "status").read_text() and part_of_command in command:
                os.kill(int(process), sent)
