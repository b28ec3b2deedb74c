"""Folding@Work in a small form, and the commands of its tutorial."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import until

np = pytest.importorskip("numpy")
pytest.importorskip("openmm")
mdtraj = pytest.importorskip("mdtraj")

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[3]
EXAMPLE = ROOT / "examples/folding-at-work"
SMALL = ["--runs", "1", "--clones", "2", "--frames", "4", "--frame-steps", "30"]


def python(script: str, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-B", EXAMPLE / script, *words], capture_output=True, text=True, timeout=300)


def fold(*words: str) -> dict[str, str]:
    """Runs a small campaign, and returns its table."""
    done = python("fold.py", *SMALL, *words)
    assert done.returncode == 0, done.stderr
    return dict(re.findall(r"^([A-Z].*?) {2,}(\S+)$", done.stdout, re.MULTILINE))


def test_the_driver_has_fewer_than_200_lines() -> None:
    assert len((EXAMPLE / "fold.py").read_text().splitlines()) < 200


def test_a_campaign_is_extended_and_repaired_and_its_check_finds_faults() -> None:
    table = fold("--generations", "2")
    assert (table["Tasks assigned"], table["Results received"], table["Simulation time gathered (ns)"]) == ("4", "4", "0.00192")
    first = Path("campaign/run0/clone0/gen000.dcd").read_bytes()

    assert fold("--generations", "3")["Results received"] == "6"

    assert Path("campaign/run0/clone0/gen000.dcd").read_bytes() == first
    frames = mdtraj.load(sorted(map(str, Path("campaign/run0/clone1").glob("*.dcd"))), top="campaign/topology.pdb")
    assert (frames.n_frames, frames.n_atoms) == (12, 62)
    assert Path("campaign/report.html").read_text().count("<img") == 3
    for kind in ("dcd", "npz"):
        shutil.copy(f"campaign/run0/clone0/gen001.{kind}", "campaign/run0/clone1")
    checked = python("check.py")
    assert checked.returncode == 1 and checked.stdout.count("does not start where its predecessor ended") == 2
    # The generation and its successor are computed again.
    assert fold("--generations", "3")["Results received"] == "8"
    assert python("check.py").returncode == 0 and len(list(Path("campaign/superseded").rglob("*.dcd"))) == 2
    refused = python("fold.py", *SMALL, "--temperature", "350")
    assert refused.returncode == 1 and "made with --temperature 300" in refused.stderr


def flip(path: str, after: bytes) -> None:
    contents = bytearray(Path(path).read_bytes())
    contents[contents.index(after) + 400] ^= 1
    Path(path).write_bytes(contents)


def test_a_copied_clone_and_a_damaged_or_missing_last_generation_are_found_and_computed_again() -> None:
    words = ["--generations", "2", "--clones", "4"]
    fold(*words)
    first = Path("campaign/run0/clone0/gen001.dcd").read_bytes()
    shutil.copytree("campaign/run0/clone0", "campaign/run0/clone1", dirs_exist_ok=True)
    shutil.copytree("campaign/run0/clone0", "campaign/run0/clone0.bak2")
    flip("campaign/run0/clone2/gen001.npz", b"velocities.npy")
    for kind in ("dcd", "npz"):
        Path(f"campaign/run0/clone3/gen001.{kind}").unlink()

    checked = python("check.py")

    assert checked.returncode == 1 and checked.stdout.startswith("28 frames, 4 fault(s)"), checked.stdout
    for fault in ("clone1/gen000 repeats a frame", "clone2/gen001 cannot be read", "clone3 has 1 of 2 generations"):
        assert fault in checked.stdout
    assert fold(*words)["Results received"] == "12"
    assert Path("campaign/run0/clone0/gen001.dcd").read_bytes() == first != Path("campaign/run0/clone1/gen001.dcd").read_bytes()


def test_a_changed_system_is_refused_and_lost_events_are_named() -> None:
    fold("--generations", "1")
    for name in ("system.xml", "topology.pdb", "run0/start.npz"):
        path = Path("campaign", name)
        contents = path.read_bytes()
        path.write_bytes(contents[:-1])
        refused = python("fold.py", *SMALL, "--generations", "1")
        assert refused.returncode == 1 and f"{name} is missing or has changed" in refused.stderr
        path.write_bytes(contents)
    assert not Path("campaign/superseded").exists()
    shutil.rmtree("campaign/events")
    Path("campaign").rename("déplacé")

    done = python("fold.py", "déplacé", *SMALL, "--generations", "2")

    assert done.returncode == 0 and "only 2 results for 4 generations" in done.stdout
    assert "only 2 results for 4 generations" in Path("déplacé/report.html").read_text()


def test_a_generation_that_is_deleted_while_the_driver_runs_is_computed_again() -> None:
    words = ["--clones", "1", "--generations", "3", "--frames", "100"]
    driver = subprocess.Popen([sys.executable, "-B", EXAMPLE / "fold.py", *SMALL, *words], stdout=subprocess.DEVNULL)
    until("a generation has come", Path("campaign/run0/clone0/gen000.npz").exists, 200)

    Path("campaign/run0/clone0/gen000.dcd").unlink()

    assert driver.wait() == 0
    assert python("check.py").stdout.startswith("300 frames, 0 fault(s)")


def test_a_killed_driver_goes_on_from_checkpoints() -> None:
    words = ["--generations", "2", "--frames", "300", "--ledger", str(Path("ledger").resolve()), "--checkpoint-every", "2s"]
    driver = subprocess.Popen([sys.executable, "-B", EXAMPLE / "fold.py", *SMALL, *words], stdout=subprocess.DEVNULL)
    until("a generation has come", lambda: any(Path("campaign").glob("run0/*/gen000.npz")), 200)
    driver.send_signal(signal.SIGKILL)
    driver.wait()

    table = fold(*words)

    assert python("check.py").stdout.startswith("1200 frames, 0 fault(s)")
    events = [json.loads(line) for line in next(Path("campaign/events").glob("*.jsonl")).read_text().splitlines()]
    assert sum(event["event"] == "task_ended" and event["state"] == "done" for event in events) >= 4
    assert int(table["Tasks assigned"]) >= 4 + sum(event["event"] == "attempt_repeated" for event in events)
    assert int(table["Number of workers"]) == os.cpu_count() and "eviction" not in Path("campaign/scenario.toml").read_text()


def evaluate(code: str) -> str:
    """Returns what code prints that imports the example."""
    return subprocess.run(
        [sys.executable, "-B", "-c", code], env={**os.environ, "PYTHONPATH": str(EXAMPLE)}, capture_output=True, text=True, check=True
    ).stdout


def test_a_pause_of_the_driver_is_no_time_on_this_computer_and_a_worker_has_its_slots() -> None:
    def session(at_ms: int) -> list[dict[str, object]]:
        return [
            {"event": "pool_changed", "site": "a", "pool": "", "workers": 2, "hosts": 1, "slots": 8, "at_ms": at_ms},
            {"event": "tasks_started", "ids": [1], "at_ms": at_ms},
            {"event": "attempt_repeated", "task": 1, "at_ms": at_ms},
            {"event": "load_sampled", "span_ms": 5_000, "at_ms": at_ms + 5_000},
            {"event": "pool_changed", "site": "a", "pool": "", "workers": 0, "hosts": 0, "slots": 0, "at_ms": at_ms + 5_000},
        ]

    events = [{"event": "tasks_submitted", "first": 1, "count": 1, "submitted_ms": 1_000}, *session(1_000), *session(101_000)]
    events.append(
        {"event": "task_ended", "task": 1, "state": "done", "category": "c", "attempts": 1, "wall": 10_000_000, "ended_ms": 106_000}
    )
    found = []
    for name in ("c.1.local.jsonl", "c.1.jsonl"):
        Path(name, "events").mkdir(parents=True)
        Path(name, "events", name).write_text("".join(f"{json.dumps(event)}\n" for event in events))
        work = f"event_log.read_work(types.SimpleNamespace(directory=pathlib.Path('{name}')))"
        found.append(
            evaluate(
                f"import event_log, pathlib, types; w = {work}; print(w.assigned, w.workers, w.workers_over_time[-1][0], w.slots_per_worker)"
            )
        )

    assert found == ["3 2 10.0 4\n", "3 4 105.0 4\n"]


def test_the_radius_of_gyration_is_about_the_centre_of_mass() -> None:
    topology = mdtraj.Topology()
    residue = topology.add_residue("HOH", topology.add_chain())
    masses = [topology.add_atom(name, mdtraj.element.get_by_symbol(name), residue).element.mass for name in "OH"]
    mdtraj.Trajectory([[[0, 0, 0], [1, 0, 0]]], topology).save("two.pdb")

    radius = evaluate("import mdtraj, report; print(report.radii_of_gyration(mdtraj.load('two.pdb'))[0])")

    assert float(radius) == pytest.approx(np.sqrt(np.prod(masses)) / sum(masses), rel=1e-4)


def test_each_name_of_python_gives_the_same_tasks() -> None:
    code = f"import sys; sys.path.insert(0, {str(EXAMPLE)!r}); import fold; print(fold.PYTHON)"
    names = [subprocess.check_output([Path(sys.executable).with_name(name), "-B", "-c", code]) for name in ("python", "python3")]

    assert names[0] == names[1]


def test_tasks_of_an_earlier_driver_and_of_a_copy_leave_finished_generations_alone(monkeypatch: pytest.MonkeyPatch, home: Path) -> None:
    words = ["--clones", "1", "--generations", "3", "--frames", "100"]
    driver = subprocess.Popen([sys.executable, "-B", EXAMPLE / "fold.py", *SMALL, *words], stdout=subprocess.DEVNULL)
    until("a generation has come", Path("campaign/run0/clone0/gen000.npz").exists, 200)
    driver.send_signal(signal.SIGINT)
    driver.wait()
    shutil.copytree("campaign", "copy")
    with monkeypatch.context() as elsewhere:
        elsewhere.setenv("MUSTER_STATE", str(home / "another computer"))
        table = fold(*words)
    finished = {path: path.read_bytes() for path in Path("campaign").glob("run0/clone0/*")}

    fold("copy", *words)
    again = fold(*words, "--clones", "2")

    assert len(finished) == 6 and finished == {path: path.read_bytes() for path in finished}
    assert int(again["Results received"]) >= int(table["Results received"]) + 3


def test_a_protein_of_the_user_is_simulated_and_a_wrong_file_is_refused() -> None:
    fold("--generations", "1")
    heavy = mdtraj.load("campaign/topology.pdb")
    heavy.atom_slice(heavy.topology.select("not element H")).save("own.pdb")
    Path("text.pdb").write_text("no atoms\n")

    refused = python("fold.py", "own", *SMALL, "--pdb", "text.pdb")

    assert refused.returncode == 1 and "Traceback" not in refused.stderr
    heavy.atom_slice(heavy.topology.select("not element H and not resid 3")).save("gap.pdb")
    assert "has a gap between ALA" in python("fold.py", "own", *SMALL, "--pdb", "gap.pdb").stderr
    assert fold("own", "--generations", "1", "--pdb", "own.pdb", "--temperature", "310.15")["Results received"] == "2"


def test_the_peptide_has_l_amino_acids_and_trans_bonds() -> None:
    fold("--generations", "1")
    frames = mdtraj.load("campaign/run0/clone0/gen000.dcd", top="campaign/topology.pdb")
    alanines = [residue for residue in frames.topology.residues if residue.name == "ALA"]
    centres = [[residue.atom(name).index for name in ("CA", "N", "C", "CB")] for residue in alanines]
    # This improper dihedral is +35 degrees in L amino acids, and -35 in D.
    assert len(alanines) == 5 and (np.degrees(mdtraj.compute_dihedrals(frames, centres)) > 15).all()
    assert (np.abs(np.degrees(mdtraj.compute_omega(frames)[1])) > 130).all()


#: Makes the campaigns small, and stands for the two clusters: their pools start workers on this host.
STAND_INS = r"""trap 'kill $(jobs -p) 2> /dev/null || true; muster down fold' EXIT
mkdir no-services; ln -s /bin/false no-services/systemctl; ln -s /bin/false no-services/crontab; PATH=$PWD/no-services:$PATH
python() { if [ "$1" = fold.py ]; then set -- "$@" --runs 1 --frames 20 --frame-steps 30; fi
    if [ $BASHPID = $$ ]; then command python -B "$@"; else exec python -B "$@"; fi; }
venv-pack() { mkdir -p packed/bin; printf '#!/bin/sh\nexec %s "$@"\n' "$(which python)" > packed/bin/python
    chmod +x packed/bin/python; tar -C packed -czf "${@: -1}" .; }
"""


def test_the_tutorial_runs_as_typed(home: Path) -> None:
    if subprocess.run([sys.executable, HERE / "alone.py", "true"], capture_output=True).returncode != 0:
        pytest.skip("network namespaces are refused")
    shutil.copytree(EXAMPLE, ".", dirs_exist_ok=True)
    script = ["set -e -o pipefail -x", STAND_INS]
    for block in re.findall(r"```sh\n(.*?)```", (ROOT / "docs/guides/tutorial.md").read_text(), re.DOTALL):
        campus = "second" if block.startswith("# On the second campus") else "first"
        (home / campus).mkdir(exist_ok=True)
        block = re.sub(r"pool add (slurm|htcondor) --max-workers \d+", "pool add local --cores 1 --max-workers 1", block)
        block = re.sub(r"muster up fold.*", "muster up fold --pool local --cores 1", block)
        # The first site alone computes the small campaign before a pool would start a worker for it.
        block = re.sub(r"(?m)^(venv-pack .*\n.*)$", r"muster drain fold\n\1\nmuster undrain fold", block)
        script += [f"export HOME={home / campus}", block.replace("head.example.org", "127.0.0.1")]
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}

    with open("printed", "w") as printed:
        line = [sys.executable, HERE / "alone.py", "bash", "-c", "\n".join(script)]
        done = subprocess.run(line, env=environment, stdout=printed, stderr=printed, timeout=600)

    text = Path("printed").read_text()
    assert done.returncode == 0, text[-4_000:]
    assert re.findall(r"^(\d+) frames, 0 fault", text, re.MULTILINE)[-1] == str(4 * 12 * 20)
    assert " at south," in text
