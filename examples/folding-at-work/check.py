"""Checks a campaign using only its trajectories and energies. Usage: check.py [DIRECTORY]

It verifies that no frame is missing or duplicated, that each generation starts where its
predecessor ended, and that the mean temperature matches the thermostat.
"""

from __future__ import annotations

import ctypes
import hashlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import mdtraj
import numpy as np
from campaign import Campaign, CampaignError, Generation
from simulate import STEP_PS

#: The gas constant in kJ/(mol K).
GAS_CONSTANT = 0.008314462618
#: The beginning of each trajectory that is not yet in equilibrium: ten times the thermostat's relaxation time.
EQUILIBRATION_PS = 10.0
#: The minimum number of frames for the temperature check, and its relative tolerance.
FRAMES_MIN, TOLERANCE = 500, 0.03
#: Frames within a picosecond are correlated. Over this time, the mean of the peptide varies by a quarter of the tolerance.
JUDGED_PS_MIN = 250.0
#: A DCD file has single precision.
PRECISION_NM = 1e-4


class Checked(NamedTuple):
    """What a check has found."""

    frames: int
    equilibrated: int
    kelvin: float
    is_judged: bool
    faults: list[str]

    def __str__(self) -> str:
        judged = "" if self.is_judged else f"; it is not judged below {FRAMES_MIN} frames and {JUDGED_PS_MIN:g} ps"
        temperature = f"mean temperature {self.kelvin:.1f} K in {self.equilibrated} equilibrated frames{judged}"
        temperature = temperature if self.equilibrated else "no frame is equilibrated yet"
        return "\n".join([f"{self.frames} frames, {len(self.faults)} fault(s); {temperature}", *self.faults])


def check(campaign: Campaign) -> Checked:
    settings, requested = campaign.settings, set(campaign.size.chains())
    temperatures: list[float] = []
    seen: set[bytes] = set()
    frames, faults = 0, []
    for chain in sorted(requested.union(campaign.clones())):
        files = campaign.files_of(*chain)
        stored = [Generation(*chain, number) for number in range(max(files.values(), default=-1) + 1)]
        frames += settings.frames * sum(path.suffix == ".dcd" for path in files)
        if chain in requested and len(stored) < campaign.size.generations:
            faults.append(f"run{chain[0]}/clone{chain[1]} has {len(stored)} of {campaign.size.generations} generations")
        faults.extend(check_clone(campaign, stored, seen, temperatures) if stored else [])
    kelvin = float(np.mean(temperatures)) if temperatures else float("nan")
    is_judged = len(temperatures) >= FRAMES_MIN and len(temperatures) * settings.frame_steps * STEP_PS >= JUDGED_PS_MIN
    if is_judged and abs(kelvin / settings.temperature - 1) > TOLERANCE:
        faults.append(f"the thermostat has {settings.temperature:g} K")
    return Checked(frames, len(temperatures), kelvin, is_judged, faults)


def check_clone(campaign: Campaign, generations: list[Generation], seen: set[bytes], temperatures: list[float]) -> Iterator[str]:
    """Yields the problems in one trajectory. Also records the digests of its frames and the
    temperatures of its equilibrated frames.
    """
    settings, topology = campaign.settings, mdtraj.load_topology(campaign.topology)
    last = np.load(campaign.start_of(generations[0]))["positions"]
    for name in generations:
        try:
            frames, end = load_frames(campaign.trajectory(name), topology).xyz, dict(np.load(campaign.end_of(name)))
        except Exception as error:  # The readers raise errors of many types for a damaged file.
            yield f"{name} cannot be read: {error}"
            return
        steps = (name.number * settings.frames + np.arange(1, settings.frames + 1)) * settings.frame_steps
        if len(frames) != settings.frames or not np.array_equal(end["frame_step"], steps):
            yield f"{name} does not have one frame for each step from {steps[0]} to {steps[-1]}"
            return
        new = {hashlib.sha256(frame.tobytes()).digest() for frame in frames} - seen
        seen.update(new)
        if len(new) != settings.frames:
            yield f"{name} repeats a frame of this or another trajectory"
        if np.abs(end["first_positions"] - last).max() > PRECISION_NM:
            yield f"{name} does not start where its predecessor ended"
        last = frames[-1]
        if np.abs(end["positions"] - last).max() > PRECISION_NM:
            yield f"{name} does not end with its last frame"
        kinetic = end["kinetic_kj_mol"][steps * STEP_PS > EQUILIBRATION_PS]
        temperatures.extend(2 * kinetic / (end["degrees_of_freedom"] * GAS_CONSTANT))


def load_frames(path: Path, topology: mdtraj.Topology) -> mdtraj.Trajectory:
    """Reads a DCD file, without the lines that MDTraj's C code prints for each."""
    sys.stdout.flush()
    stdout = os.dup(1)
    try:
        with open(os.devnull, "w") as nowhere:
            os.dup2(nowhere.fileno(), 1)
        # MDTraj opens only paths in ASCII.
        with open(path, "rb") as file:
            return mdtraj.load_dcd(f"/dev/fd/{file.fileno()}", topology)
    finally:
        ctypes.CDLL(None).fflush(None)
        os.dup2(stdout, 1)
        os.close(stdout)


def main() -> int:
    try:
        campaign = Campaign(Path(sys.argv[1] if len(sys.argv) > 1 else "campaign"))
        for path in (campaign.topology, *(campaign.start_of(Generation(*chain, 0)) for chain in campaign.clones())):
            campaign.is_prepared(path)
        checked = check(campaign)
    except (CampaignError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    print(checked)
    return 1 if checked.faults else 0


if __name__ == "__main__":
    sys.exit(main())
