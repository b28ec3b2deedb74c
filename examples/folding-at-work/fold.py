"""Folding@Work: computes many molecular dynamics trajectories of one protein with Muster.

In this example, a run is a starting conformation, and its clones differ in their initial
velocities. Each clone is a chain of generations, and each generation is one task. Repeat the
command to resume a campaign, or pass larger numbers to extend it.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import shutil
import sys
from pathlib import Path

import muster
from campaign import Campaign, CampaignError, Generation, Settings, Size
from prepare import prepare
from report import predict, write_report

SIMULATE = Path(__file__).with_name("simulate.py")
#: Use a stable name for this Python, because a task is recomputed if its command changes.
PYTHON = shutil.which(f"python3.{sys.version_info.minor}", path=Path(sys.executable).parent) or sys.executable


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("directory", nargs="?", type=Path, default=Path("campaign"), help="where the campaign is stored")
    add("--runs", type=positive, default=2, help="number of starting conformations")
    add("--clones", type=positive, default=4, help="trajectories per run")
    add("--generations", type=positive, default=4, help="tasks per trajectory")
    add("--frames", type=positive, default=50, help="frames per generation")
    add("--frame-steps", type=positive, default=250, help="steps of 4 fs between two frames")
    add("--temperature", type=kelvin, default=300.0, help="thermostat temperature in kelvin")
    add("--pdb", type=Path, help="PDB file of a protein to simulate instead of Ace-Ala5-Nme")
    add("--on", metavar="PROJECT", help="run on this project's federation, instead of this computer")
    add("--software", type=Path, metavar="FILE", help="a packed environment with OpenMM, for workers that cannot access yours")
    add("--checkpoint-every", metavar="TIME", default="15m", help="time between checkpoints, which limits the work lost in a crash")
    add("--no-checkpoints", action="store_true", help="restart interrupted generations from the beginning")
    add("--scenario", type=Path, metavar="FILE", help="simulator scenario for the report, instead of one built from measured means")
    add("--ledger", type=Path, metavar="FILE", help="file on a shared disk in which every attempt records how much it computed")
    return parser.parse_args()


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def kelvin(text: str) -> float:
    if not 0 < float(text) < 10_000:
        raise argparse.ArgumentTypeError("must be above 0 and below 10000")
    return float(text)


def make_task(campaign: Campaign, generation: Generation, before: muster.Task | None, given: argparse.Namespace) -> muster.Task:
    """Returns a generation's task. ``before`` is the previous generation's task, if unfinished."""
    settings, program = campaign.settings, SIMULATE.read_bytes()
    start = before.output("end.npz") if before is not None else campaign.start_of(generation)
    python = "python" if given.software else PYTHON
    return muster.Task(
        [python, SIMULATE.name, str(generation), str(settings.frames), str(settings.frame_steps), str(settings.temperature)],
        input={SIMULATE.name: program, "system.xml": campaign.system, "start.npz": start},
        output={"frames.dcd": campaign.incoming(campaign.trajectory(generation)), "end.npz": campaign.incoming(campaign.end_of(generation))},
        software=given.software,
        checkpoint=() if given.no_checkpoints else "progress.npz",
        checkpoint_every=None if given.no_checkpoints else given.checkpoint_every,
        env={"FOLD_LEDGER": str(given.ledger.resolve())} if given.ledger else None,
        category=campaign.category,
        retries=2,
        tag=generation,
        # The key lets a restarted driver reuse the tasks that it submitted before.
        key=f"{generation}/{hashlib.sha256(program).hexdigest()}",
    )


def submit_missing(queue: muster.Queue, campaign: Campaign, given: argparse.Namespace) -> list[muster.Task]:
    """Submits the unfinished generations, starting with the first generation of every clone."""
    for note in campaign.repair():
        print(f"warning: {note}", file=sys.stderr)
    chains = campaign.size.chains()
    for chain in chains:
        campaign.accept(Generation(*chain, campaign.count_finished(*chain)))
    finished = {chain: campaign.count_finished(*chain) for chain in chains}
    latest: dict[tuple[int, int], muster.Task] = {}
    tasks = []
    for number in range(campaign.size.generations):
        for chain, count in finished.items():
            if number >= count:
                latest[chain] = queue.submit(make_task(campaign, Generation(*chain, number), latest.get(chain), given))
                tasks.append(latest[chain])
    queue.flush()
    if tasks:
        print(f"{len(tasks)} generation(s) are submitted" + (f"; `muster status --project {given.on}` shows them" if given.on else ""), flush=True)
    return tasks


def await_tasks(queue: muster.Queue, campaign: Campaign, tasks: list[muster.Task]) -> bool:
    """Waits for the tasks, and accepts their files. Returns whether all have succeeded."""
    for ended, result in enumerate(queue.as_completed(tasks), 1):
        if result.ok:
            campaign.accept(result.tag)
            print(f"{ended}/{len(tasks)} {result.tag}: {result.seconds:.1f} s at {result.site}, {result.attempts} attempt(s)", flush=True)
        elif result.status != "dependency":
            print(f"{result.tag} has failed: {result.error}\n{result.stderr[-1000:]}", file=sys.stderr, flush=True)
    return all(task.result is not None and task.result.ok for task in tasks)


def run_campaign(campaign: Campaign, given: argparse.Namespace) -> bool:
    """Computes what is missing, and saves the event log. Returns whether the campaign is complete."""
    prepare(campaign, given.pdb)
    queue = muster.connect(given.on, patience=900) if given.on else muster.Federation.local(project=campaign.category)
    with queue:
        for _ in range(3):
            tasks = submit_missing(queue, campaign, given)
            if not await_tasks(queue, campaign, tasks) or not tasks:
                break
            # Check the files again after the tasks end, because only a complete chain is accepted.
            prepare(campaign, given.pdb)
        campaign.save_events([json.dumps(event) for event in queue.events()], is_local=not given.on)
    return not tasks


def main() -> int:
    given = parse_arguments()
    try:
        if given.scenario:
            predict(given.scenario)
        protein = hashlib.sha256(given.pdb.read_bytes()).hexdigest() if given.pdb else "Ace-Ala5-Nme"
        settings = Settings(protein, given.frames, given.frame_steps, given.temperature)
        with Campaign.open(given.directory, settings, Size(given.runs, given.clones, given.generations)) as campaign:
            if not run_campaign(campaign, given):
                print("the campaign is not complete; the same command goes on with it", file=sys.stderr)
                return 1
            print(write_report(campaign, given.scenario, not given.no_checkpoints))
    except (CampaignError, OSError, ValueError, muster.MusterError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("interrupted; the same command goes on with the campaign", file=sys.stderr)
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
