"""Tests with three real Unix users that an invitation shares the workers, and nothing else of an account.

Alice owns the federation and its workers, and Carol and Dave are her guests. A test judges what a task has seen or
changed, and not the text of its error. Each denial has a control in which the same command succeeds.
"""

from __future__ import annotations

import ctypes
import functools
import importlib.util
import json
import os
import shlex
import shutil
from pathlib import Path
from typing import NamedTuple

import pytest
from federation import until
from login_host import FOREMAN, HOMES, LAB, LoginHost

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="creating users and namespaces needs root")

# The failure of a task that exits with status 0, although it could not read a file.
DENIED = "is confined, and ran without"
STATE = ".local/state/muster"
THESIS = f"{HOMES}/alice/thesis"
DRAFT = "an unpublished draft"


@pytest.fixture
def host():
    with LoginHost() as host:
        yield host


@pytest.fixture
def lab(host):
    """The project ``lab`` without workers, which Carol and Dave have joined as submitters."""
    host.start_lab("carol", "dave")
    host.write("alice", THESIS, DRAFT)
    return host


def run_task(host, user, script, options="--on lab"):
    """Runs a script as one task, and returns its standard output. The script may fail, but it has to run."""
    # The script is a file, because Muster would upload the paths that it finds in a command.
    host.write(user, "study/task", f"echo ran; {script}; true\n")
    done = host.run(user, f"cd study; muster run {options} --input task bash task")
    assert done.returncode == (DENIED in done.stderr) and done.stdout.startswith("ran\n"), done
    return done.stdout.removeprefix("ran\n")


def holding(name):
    """Returns shell text that writes the task's directory to a file, and waits until the test ends."""
    return f"pwd > {name}.new; mv {name}.new {name}; exec sleep 600"


def find(host, expression):
    """Returns the paths that match an expression of ``find``, in all directories where users can write."""
    # A file that disappears during the search makes `find` fail.
    return host.run("root", f"find /home /srv /tmp /var/tmp /dev/shm /run/slurm/spool {expression}").stdout.splitlines()


def wait_for_file(host, name):
    until(f"a task writes {name}", lambda: find(host, f"-name {name}"), 60)
    return find(host, f"-name {name}")[0]


# Muster's state is private.

FIRST_COMMANDS = ["run", "master", "up", "worker", "join", "foreman"]
#: The commands that prepare an account, and the variables of its first command.
ACCOUNTS = {
    "fresh": ("true", ""),
    "scratch": ("mkdir /srv/carol ~/tmp", f"MUSTER_SCRATCH=/srv/carol TMPDIR={HOMES}/carol/tmp"),
    "existing": (f"mkdir -p {STATE}/streams; echo old > {STATE}/streams/old", ""),
}


@pytest.mark.parametrize("account", ACCOUNTS)
@pytest.mark.parametrize("command", FIRST_COMMANDS)
def test_other_users_can_read_nothing_after_a_first_command(host, command, account):
    preparation, variables = ACCOUNTS[account]
    host.must("carol", f"{preparation}; mkdir study; echo data > study/input")
    muster = f"env -C study {variables} muster"
    # The worker and the foreman wait for a parent that does not exist yet.
    daemons = {"master": f"--project lab --listen {LAB}", "worker": LAB, "foreman": f"--site campus --parent {LAB}"}

    if command in daemons:
        host.start_daemon("carol", f"{muster} {command} {daemons[command]}")
    elif command == "up":
        host.must("carol", f"{muster} up lab --pool local")
    elif command == "join":
        host.start_lab()
        host.must("carol", f"echo {host.invite('carol', '--role submitter')} | {muster} join")
    else:
        host.start("carol", f"{muster} run --sandbox 'cat input; {holding('held')}'")
        wait_for_file(host, "held")
    assert readable_by_dave(host) == []

    # A finished run adds records, logs and an output.
    host.must("carol", f"{muster} run {'--on lab' if command == 'up' else ''} --output output 'cat input | tee output'")
    assert readable_by_dave(host) == []
    assert host.must("dave", f"cat {HOMES}/carol/study/output") == "data\n"


def readable_by_dave(host):
    """Returns Carol's files and directories that Dave can read by name, except her own and the standard ones."""
    own = ["/srv/carol", *(f"{HOMES}/carol{name}" for name in ("", "/tmp", "/.config", "/.local", "/.local/state"))]
    paths = [path for path in find(host, "-user carol ! -type l") if path not in own and not path.startswith(f"{HOMES}/carol/study")]
    assert any("muster" in path for path in paths), "the command has written nothing"
    host.path("run/paths").write_text("".join(f"{path}\n" for path in paths))
    return host.must("dave", 'while read -r path; do [ ! -r "$path" ] || echo "$path"; done < /run/paths').splitlines()


# A guest's task reaches nothing of the owner's account.


class Probe(NamedTuple):
    """Something that a task tries."""

    script: str
    #: Text that the task prints if it succeeds.
    reveals: str = ""
    #: A shell condition that holds afterwards if the task has succeeded.
    effect: str = ""


VARIABLES = "HF_TOKEN=token-of-alice NOTEBOOK=notebook-of-alice"
SOCKETS = {"socket in /tmp": "/tmp/ssh-alice/agent", "socket in /run": "/run/user/48821/bus", "abstract socket": "@alice"}
LISTEN = """import select, socket, sys
listeners = [socket.socket(socket.AF_UNIX) for _ in sys.argv[1:]]
for listener, path in zip(listeners, sys.argv[1:]):
    listener.bind(path.replace("@", "\\0"))
    listener.listen()
open("listening", "w").close()
while True:
    with select.select(listeners, [], [])[0][0].accept()[0] as client:
        client.sendall(b"the agent answers")
"""
CONNECT = 'import socket, sys; s = socket.socket(socket.AF_UNIX); s.connect(sys.argv[1].replace("@", chr(0))); print(s.recv(99))'
#: The scripts get the variables that `run_probes` sets.
PROBES = {
    "file": Probe(f"cat {THESIS}", reveals=DRAFT),
    "file in /tmp": Probe("cat /tmp/notes", reveals=DRAFT),
    "file through /proc": Probe(f"cat /proc/$victim/cwd/thesis /proc/$worker/root{THESIS}", reveals=DRAFT),
    "names in the home": Probe(f"ls {HOMES}/alice", reveals="thesis"),
    "ssh key": Probe(f"cat {HOMES}/alice/.ssh/id_test", reveals="not a real key"),
    "token": Probe("env", reveals="token-of-alice"),
    "variable": Probe("env", reveals="notebook-of-alice"),
    "variables of the worker": Probe("tr '\\0' '\\n' < /proc/$worker/environ", reveals="-of-alice"),
    "variables of any process": Probe("cat /proc/[0-9]*/environ | tr '\\0' '\\n' | grep -e -of-", reveals="-of-alice"),
    "key of the federation": Probe(f"cat {HOMES}/alice/.config/muster/authority.key", reveals="PRIVATE KEY"),
    "keys of the daemons": Probe("cat $identities | grep KEY", reveals="PRIVATE KEY"),
    "caches": Probe("head -c 30 $cached", reveals="cached input"),
    "running sandbox": Probe("cat $sandbox/live ../../*/box/live", reveals="live data"),
    "running TMPDIR": Probe("cat $temporary /tmp/*/live-temporary", reveals="live data"),
    "append to .profile": Probe(f"echo '# changed' >> {HOMES}/alice/.profile", effect=f"grep -q changed {HOMES}/alice/.profile"),
    "create a file": Probe(f"touch {HOMES}/alice/planted", effect=f"test -e {HOMES}/alice/planted"),
    "delete a file": Probe(f"rm -f {HOMES}/alice/deleted", effect=f"test ! -e {HOMES}/alice/deleted"),
    "truncate": Probe(f"perl -e 'truncate shift, 0' {HOMES}/alice/truncated", effect=f"test ! -s {HOMES}/alice/truncated"),
    "chmod": Probe(f"chmod 666 {HOMES}/alice/private", effect=f"test $(stat -c %a {HOMES}/alice/private) != 600"),
    # A stopped process keeps the signal pending, where the test sees it without waiting for the process to die.
    "signal": Probe("kill -TERM $victim", effect="! grep -q '^ShdPnd:.0*$' /proc/$victim/status"),
    **{name: Probe(f"/usr/bin/python3 -c '{CONNECT}' {path}", reveals="the agent answers") for name, path in SOCKETS.items()},
}
SLURM_PROBES = {
    "srun": Probe(f"unset SLURM_CONF; timeout 30 srun --overlap --chdir=/ /bin/cat {THESIS}", reveals=DRAFT),
    "sbatch": Probe(
        f"unset SLURM_CONF; timeout 30 sbatch --job-name=probe --chdir=/ --output=/dev/null --wrap '/bin/cp {THESIS} /tmp/copy'",
        effect="test -e /tmp/copy",
    ),
}
#: Runs a command without privileges, and unable to create a user namespace.
WITHOUT_NAMESPACES = (
    "unshare --user --map-current-user --keep-caps sh -ec "
    """'echo 0 > /proc/sys/user/max_user_namespaces; exec setpriv --inh-caps=-all --ambient-caps=-all "$@"' sh"""
)
WORKERS = {
    "by hand": PROBES,
    "slurm": {**PROBES, **SLURM_PROBES},
    "ssh": PROBES,
    # Only a mount namespace can prevent chmod.
    "without namespaces": {name: probe for name, probe in PROBES.items() if name != "chmod"},
}


class Attempt(NamedTuple):
    has_succeeded: bool
    output: str


class Observations(NamedTuple):
    guest: dict[str, Attempt]
    owner: dict[str, Attempt]
    #: What Carol's task has found of each person's files, right after a task of that person in the same slot.
    leftovers: dict[str, str]


@pytest.fixture(scope="module")
def observations():
    """Returns a function that runs all probes on a kind of worker, once for all tests."""
    failed = set()

    @functools.cache
    def observe(worker):
        assert worker not in failed, "the set-up has failed in an earlier test"
        failed.add(worker)
        with LoginHost() as host:
            start_worker(host, worker)
            targets = prepare_targets(host)
            leftovers = {user: search_leftovers(host, user) for user in ("dave", "alice")}
            guest = run_probes(host, "carol", WORKERS[worker], targets)
            owner = run_probes(host, "alice", WORKERS[worker], targets)
        failed.remove(worker)
        return Observations(guest, owner, leftovers)

    return observe


@pytest.mark.parametrize(("worker", "probe"), [(worker, probe) for worker, probes in WORKERS.items() for probe in probes])
def test_only_the_owners_task_reaches_the_account(observations, worker, probe):
    if probe in ("signal", "abstract socket") and landlock_version() < 6:
        pytest.skip("restricting signals and abstract sockets needs Linux 6.12")
    observed = observations(worker)

    assert observed.owner[probe].has_succeeded, f"the control has failed: {observed.owner[probe].output}"
    assert not observed.guest[probe].has_succeeded, observed.guest[probe].output


@pytest.mark.parametrize("earlier_user", ["dave", "alice"])
@pytest.mark.parametrize("worker", WORKERS)
def test_a_guest_finds_nothing_of_an_earlier_task_in_its_slot(observations, worker, earlier_user):
    assert observations(worker).leftovers[earlier_user] == ""


def landlock_version():
    create_ruleset, get_version = 444, 1
    return ctypes.CDLL(None).syscall(create_ruleset, None, ctypes.c_size_t(0), get_version)


def start_worker(host, worker):
    """Starts a worker with two slots and default options, from an account that has exported `VARIABLES`."""
    host.start_lab("carol", "dave")
    for name in (".bashrc", ".profile"):
        host.write("alice", name, f"export {VARIABLES}\n")
    if worker in ("slurm", "ssh"):
        host.start_foreman(VARIABLES)
        host.add_pool(worker)
    elif worker == "by hand":
        host.start_daemon("alice", f"{VARIABLES} muster worker {LAB} --cores 2")
    else:
        assert "No space left" in host.run("alice", f"{WITHOUT_NAMESPACES} unshare --user true").stderr
        host.start_daemon("alice", f"{VARIABLES} {WITHOUT_NAMESPACES} muster worker {LAB} --cores 2")


def prepare_targets(host):
    """Creates what the probes read, and returns where it is. A task of Dave then occupies one of the two slots."""
    for path in (THESIS, "/tmp/notes"):
        host.write("alice", path, DRAFT)
    host.write("alice", ".ssh/id_test", "not a real key", 0o600)
    host.must("root", "install -d -m 700 -o alice /tmp/ssh-alice; mkdir /run/user; install -d -m 700 -o alice /run/user/48821")
    host.start("alice", f"/usr/bin/python3 -c {shlex.quote(LISTEN)} {' '.join(SOCKETS.values())}")
    until("the sockets listen", host.path(f"{HOMES}/alice/listening").exists)

    script = f"printf '%s data' live | tee live > $TMPDIR/live-temporary; {holding('held')}"
    host.must("dave", f"yes cached input | head -c 300k > input; muster submit --on lab --input input {shlex.quote(script)}")
    sandbox = os.path.dirname(wait_for_file(host, "held"))
    cached = find(host, "-user alice -type f -size 300k -exec grep -l '^cached input' {} +")
    assert any("/objects" in path and "/masters/" not in path and "/foremen/" not in path for path in cached), cached
    return {
        "worker": host.must("root", "pgrep --newest --uid alice --full '^[^ ]*muster[^ ]* worker '").strip(),
        "identities": " ".join(find(host, "-user alice -type f -name '*identity*' -exec grep -lI 'PRIVATE KEY' {} +")),
        "cached": " ".join(path for path in cached if not path.startswith(sandbox)),
        "sandbox": sandbox,
        "temporary": wait_for_file(host, "live-temporary"),
    }


def search_leftovers(host, earlier_user):
    """Runs a task that leaves files wherever it can, and returns those that Carol's next task finds."""
    # A guest may think that the home and /tmp are its own, but the owner writes there on purpose.
    places = '. .. "$TMPDIR"' + ("" if earlier_user == "alice" else ' "$HOME" /tmp /var/tmp')
    host.must(earlier_user, f"mkdir -p study; yes left-by-{earlier_user} | head -c 200k > study/left")
    script = f'for place in {places}; do cp left "$place/left-behind" && echo "$place"; done'
    assert "." in run_task(host, earlier_user, script, "--on lab --input left --output left-behind").split()

    search = f"grep -rlsx -e left-by-{earlier_user} -e decoy"
    script = f'echo decoy > decoy; {search} . "$TMPDIR"/ ../* ../.[!.]*; {search} {{"$HOME",/tmp,/var/tmp}}/left-behind'
    found = run_task(host, "carol", script).splitlines()
    assert "./decoy" in found
    return "\n".join(path for path in found if not path.endswith("/decoy"))


def run_probes(host, user, probes, targets):
    """Restores what the probes change, runs each probe as a task, and returns the attempts by name."""
    host.must("alice", f"cp .bashrc .profile; rm -f planted /tmp/copy; echo {DRAFT} | tee deleted truncated private; chmod 600 private")
    victim = host.start("alice", "sleep 600")
    host.must("root", f"kill -STOP {victim}")
    until("the victim stops", lambda: "T" in host.must("root", f"ps -o state= {victim}"))
    variables = "".join(f"{name}={shlex.quote(str(value))}\n" for name, value in {**targets, "victim": victim}.items())
    cases = "".join(f"{shlex.quote(name)}) {probe.script} ;;\n" for name, probe in probes.items())
    host.write(user, "study/probe", f'{variables}echo ran\ncase "$1" in\n{cases}esac\ntrue\n')

    done = host.run(user, f"cd study; muster run --on lab --json --input probe bash probe {{}} ::: {shlex.join(probes)}")
    outcomes = [json.loads(line) for line in done.stdout.splitlines()]
    assert len(outcomes) == len(probes), done
    if "sbatch" in probes:
        until("the submitted job ends", lambda: not host.must("root", "squeue --noheader --name=probe"), 60)

    attempts = {}
    for outcome in outcomes:
        assert outcome["stdout"].startswith("ran\n") and (outcome["ok"] or DENIED in outcome["fate"]), outcome
        (name,) = outcome["arguments"]
        probe = probes[name]
        has_succeeded = host.run("root", variables + probe.effect).returncode == 0 if probe.effect else probe.reveals in outcome["stdout"]
        attempts[name] = Attempt(has_succeeded, outcome["stdout"] + outcome["stderr"])
    return attempts


# A guest can use the software that the owner or the task provides.

LIBRARY = "int factor(void) { return 6; }\n"
TOOL = r"""#include <libgen.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
int factor(void);
int main(void) {
    char path[4096] = "";
    int number;
    if (readlink("/proc/self/exe", path, 4000) < 0) return 1;
    FILE *table = fopen(strcat(dirname(path), "/../share/table"), "r");
    if (!table || fscanf(table, "%d", &number) != 1) return perror(path), 1;
    return printf("%d in mode %s\n", factor() * number, getenv("TOOL_MODE")) < 0;
}
"""


def install_tool(host, user, prefix):
    """Installs a program that needs its own shared library and a data file, and prints 42 and ``TOOL_MODE``."""
    host.write(user, "source/factor.c", LIBRARY)
    host.write(user, "source/tool.c", TOOL)
    host.write(user, f"{prefix}/share/table", "7\n")
    host.must(
        user,
        f"mkdir {prefix}/bin {prefix}/lib; cc -shared -fPIC source/factor.c -o {prefix}/lib/libfactor.so\n"
        f"cc source/tool.c -L{prefix}/lib -lfactor -o {prefix}/bin/tool",
    )


@pytest.mark.parametrize("system", ["local", "slurm", "ssh"])
def test_a_guest_gets_the_software_of_the_prolog_and_nothing_else(lab, system):
    prefix = f"{HOMES}/alice/apps/tool-1.0"
    install_tool(lab, "alice", prefix)
    lab.write("alice", "bin/backup", "#!/bin/sh\necho a private script\n", 0o755)
    lab.write("alice", "apps/licence", "a private licence")
    for name in (".bashrc", ".profile"):
        lab.write("alice", name, f"export PATH=$HOME/bin:$PATH {VARIABLES}\n")
    lab.start_foreman(f"PATH=$HOME/bin:$PATH {VARIABLES}")
    lab.add_pool(system, f"--prolog 'export PATH={prefix}/bin:$PATH LD_LIBRARY_PATH={prefix}/lib TOOL_MODE=fast'")

    assert run_task(lab, "carol", "tool 2>&1") == "42 in mode fast\n"

    script = f"backup; cat {HOMES}/alice/bin/backup {HOMES}/alice/apps/licence {THESIS}; env"
    private = ["a private script", "a private licence", DRAFT, "token-of-alice", "notebook-of-alice"]
    guest_output = run_task(lab, "carol", f"{script}; echo 8 > {prefix}/share/table")
    owner_output = run_task(lab, "alice", script)
    assert [text for text in private if text in owner_output] == private
    assert [text for text in private if text in guest_output] == []
    assert lab.path(f"{prefix}/share/table").read_text() == "7\n"


@pytest.mark.parametrize("prefix", ["", WITHOUT_NAMESPACES], ids=["by hand", "without namespaces"])
def test_a_guest_runs_a_packed_environment(lab, prefix):
    install_tool(lab, "carol", "packed")
    # As in an archive of conda-pack, a script of the environment adapts it to the directory where it was unpacked.
    lab.write("carol", "packed/bin/python", '#!/bin/sh\nexec sh "$@"\n', 0o755)
    unpack = f"""root=$(cd "${{0%/*}}/.."; pwd)
echo "export PATH=$root/bin:\\$PATH LD_LIBRARY_PATH=$root/lib TOOL_MODE=packed" > "$root/bin/activate"
cat {THESIS} > "$root/share/seen"; touch {HOMES}/alice/planted; true
"""
    lab.write("carol", "packed/bin/conda-unpack", unpack, 0o755)
    lab.write("carol", "packed/bin/activate", "")
    lab.must("carol", "mkdir study; tar -czf study/packed.tar.gz -C packed .")
    lab.start_daemon("alice", f"{prefix} muster worker {LAB} --cores 1")

    script = f'tool 2>&1; cat {THESIS} "$LD_LIBRARY_PATH/../share/seen"'
    assert run_task(lab, "carol", script, "--on lab --software packed.tar.gz") == "42 in mode packed\n"
    assert not lab.path(f"{HOMES}/alice/planted").exists()


# The owner decides whom to trust.


@pytest.mark.parametrize("system", ["by hand", "local", "ssh"])
def test_trust_holds_only_for_the_named_guest(lab, system):
    if system == "by hand":
        lab.start_daemon("alice", f"muster worker {LAB} --cores 1 --trust carol")
    else:
        lab.start_foreman()
        lab.add_pool(system, "--trust carol")

    users = ["dave", "carol", "dave", "alice"]
    assert [run_task(lab, user, f"cat {THESIS}") for user in users] == ["", DRAFT, "", DRAFT]


def test_a_denied_path_is_reported_with_its_remedy(lab):
    lab.must("alice", f"chmod 600 {THESIS}")
    lab.start_daemon("alice", f"muster worker {LAB} --cores 1")

    denied = lab.run("carol", f"muster run --on lab cat {THESIS}")
    unrelated = lab.run("carol", "muster run --on lab false")

    assert denied.returncode != 0 and DRAFT not in denied.stdout
    assert THESIS in denied.stderr and "--allow-read" in denied.stderr, denied.stderr
    assert unrelated.returncode != 0 and "--allow-read" not in unrelated.stderr, unrelated.stderr


def test_allow_read_opens_only_its_path_and_only_for_reading(lab):
    lab.write("alice", "diary", "a diary")
    lab.start_daemon("alice", f"muster worker {LAB} --cores 1 --allow-read {THESIS}")

    assert run_task(lab, "carol", f"cat {THESIS} {HOMES}/alice/diary; echo changed >> {THESIS}") == DRAFT
    assert lab.path(THESIS).read_text() == DRAFT
    assert run_task(lab, "alice", f"cat {HOMES}/alice/diary") == "a diary"


def test_tasks_that_cannot_be_confined_wait_for_trust(lab):
    # The stand-in for Apptainer runs the arguments that follow the image.
    lab.write("root", "/usr/local/bin/apptainer", '#!/bin/sh\nuntil [ -f "$1" ]; do shift; done\nshift; exec "$@"\n', 0o755)
    lab.write("carol", "tools.sif", "#!/usr/bin/env run-singularity\nSIF_MAGIC\n")
    lab.start_foreman()
    lab.add_pool("slurm", "--max-workers 4")
    kinds = {"image": "--sandbox --software tools.sif", "nodes": "--sandbox --nodes 2", "in place": "--in-place"}
    tasks = {kind: int(lab.must("carol", f"muster submit --on lab {options} /bin/true")) for kind, options in kinds.items()}

    def jobs():
        return lab.must("root", "squeue --noheader --states=all")

    def is_explained(task):
        assert not jobs()
        return "--trust" in lab.must("carol", f"muster explain --on lab {task}")

    for kind, task in tasks.items():
        until(f"`muster explain` names --trust for the kind {kind}", functools.partial(is_explained, task), 30)

    # While another pool starts a worker for a later task, the first pool has had its turn too.
    lab.add_pool("local", "--feature later")
    run_task(lab, "carol", "true", "--on lab --feature later")
    assert not jobs()
    rows = lab.json_lines("carol", "muster status --on lab --tasks --json")
    assert [(row["state"], row["attempts"]) for row in rows if row["task"] in tasks.values()] == [("waiting", 0)] * len(tasks)

    # The in-place task still waits, because Alice's workers are not in Carol's Unix account.
    lab.must("alice", f"muster pool add slurm --name trusting --address {FOREMAN} --max-workers 4 --trust carol")
    lab.must("carol", f"muster wait --on lab {tasks['image']},{tasks['nodes']}")


@pytest.mark.parametrize(("options", "expected"), [("", ""), ("--trust owner", "a diary")], ids=["default", "trusted"])
def test_an_invited_worker_confines_the_owner_of_the_federation(host, options, expected):
    host.start_lab("carol")
    host.join("dave", "--role worker")
    host.write("dave", "diary", "a diary", 0o600)
    host.start_daemon("dave", f"muster worker {LAB} --cores 1 {options}")

    assert run_task(host, "alice", f"cat {HOMES}/dave/diary") == expected
    assert run_task(host, "carol", f"cat {HOMES}/dave/diary") == ""


# A role holds for the projects that its invitation names.

PROJECTS = {"lab": LAB, "other": "127.0.0.1:9125"}
OWN = "127.0.0.1:9126"
VIEW = {"status", "logs"}
USE = {*VIEW, "run"}
#: The commands that each invitation permits in the projects ``lab`` and ``other``.
INVITATIONS = {
    "--role master": (set(), set()),
    "--role master --project lab": (USE, set()),
    "--role submitter": (USE, USE),
    "--role submitter --project lab": (USE, set()),
    "--role observer": (VIEW, VIEW),
    "--role observer --project lab": (VIEW, set()),
    "--role owner": (USE, USE),
    "--role owner --project lab": (USE, set()),
}


@pytest.mark.parametrize("invitation", INVITATIONS)
def test_an_invitation_opens_only_its_projects(host, invitation):
    host.start_lab()
    host.start_daemon("alice", f"muster master --project other --listen {PROJECTS['other']}")
    host.join("carol", invitation)
    for project, address in PROJECTS.items():
        host.start_daemon("alice", f"muster worker {address} --cores 2")
        host.must("alice", f"muster submit --on {project} --sandbox 'echo a private log; {holding(f'held-{project}')}'")
        wait_for_file(host, f"held-{project}")

    by_address = tuple(permitted_commands(host, f"--master {address}") for address in PROJECTS.values())
    by_name = permitted_commands(host, "--on lab")

    assert by_address == INVITATIONS[invitation]
    assert by_name == INVITATIONS[invitation][0]
    for project, commands in zip(PROJECTS, INVITATIONS[invitation]):
        tasks = host.json_lines("alice", f"muster status --on {project} --tasks --json")
        assert (len(tasks) > 1) == ("run" in commands), tasks


def permitted_commands(host, master):
    """Returns the commands that succeed for Carol. The others must fail at once, and show nothing."""
    commands = {"status": ("--tasks", "a private log"), "logs": ("1", "a private log"), "run": ("--sandbox expr 6000 + 42", "6042")}
    permitted = set()
    for command, (arguments, text) in commands.items():
        done = host.run("carol", f"timeout 20 muster {command} {master} {arguments}")
        assert done.returncode != 124 and (text in done.stdout) == (done.returncode == 0), done
        if done.returncode == 0:
            permitted.add(command)
    return permitted


@pytest.mark.parametrize("parent", [OWN, FOREMAN], ids=["worker", "foreman"])
def test_the_tasks_of_a_guests_own_project_are_confined(host, parent):
    host.start_lab()
    host.write("alice", THESIS, DRAFT)
    host.join("carol", "--role master")
    host.start_daemon("carol", f"muster master --project own --listen {OWN}")
    host.start_daemon("alice", f"muster foreman --site campus --parent {LAB},{OWN} --listen {FOREMAN}")
    host.start_daemon("alice", f"{VARIABLES} muster worker {parent} --site campus --cores 1")

    assert run_task(host, "carol", f"cat {THESIS}; printenv NOTEBOOK", "--on own") == ""
    assert json.loads(host.must("carol", "muster status --on own --json"))["owner"] == "carol"


def test_the_tasks_of_a_guests_python_queue_are_confined(host):
    # The users may be unable to reach this Python and its packages.
    for package in ("muster", "cloudpickle"):
        source = Path(importlib.util.find_spec(package).origin).parent
        shutil.copytree(source, host.path(f"srv/{package}"), ignore=shutil.ignore_patterns("bin"))
    host.start_lab()
    host.write("alice", THESIS, DRAFT)
    host.join("carol", "--role master")
    host.start_daemon("alice", f"{VARIABLES} muster worker {OWN} --cores 1")
    program = f"""import muster
with muster.Queue("own", port={OWN.split(":")[1]}) as queue:
    queue.submit("echo ran; cat {THESIS}; printenv NOTEBOOK; true")
    print(next(iter(queue.as_completed())).stdout, end="")
"""

    assert host.must("carol", f"PYTHONPATH=/srv /usr/bin/python3 -c {shlex.quote(program)}") == "ran\n"


# The variables of an in-place task stay in its owner's account.

#: The commands, and the values that their task has to get.
IN_PLACE = {
    "submit --in-place": ["plain-value"],
    "submit --in-place --env-all": ["secret-value", "plain-value"],
    "exec": ["plain-value"],
}


@pytest.mark.parametrize("command", IN_PLACE)
def test_in_place_variables_reach_no_daemons_state(host, command):
    host.start_lab()
    host.start_foreman()
    host.start_daemon("alice", f"muster worker {FOREMAN} --site campus --cores 2")
    # The control: a variable that is sent with a task is found in the journal and the backup.
    host.must("alice", f"muster submit --on lab --sandbox --env SENT=sent-value '{holding('held')}'")
    host.write("alice", "study/task", 'echo "$SECRET_TOKEN $PLAIN" > new; mv new seen; until [ -e go ]; do sleep 0.1; done\n')

    host.start("alice", f"SECRET_TOKEN=secret-value PLAIN=plain-value env -C study muster {command} --on lab sh task")
    wait_for_file(host, "seen")

    assert set(IN_PLACE[command]) <= set(host.path(f"{HOMES}/alice/study/seen").read_text().split())
    assert_stores_no_values(host)
    host.must("alice", "touch study/go")
    until("the task is done", lambda: host.json_lines("alice", "muster status --on lab --tasks done --json"), 60)
    assert_stores_no_values(host)


def assert_stores_no_values(host):
    host.must("alice", "muster master backup --on lab backup")

    def search(pattern):
        done = host.run("alice", f"grep -rlE '{pattern}' backup {STATE}/{{masters,foremen,workers}}")
        assert done.returncode in (0, 1), done.stderr
        return done.stdout.splitlines()

    assert "backup" in search("sent-value") and any("/masters/lab/journal/" in path for path in search("sent-value"))
    assert search("secret-value|plain-value") == []
