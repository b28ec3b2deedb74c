"""Checks a campaign by its trajectories and energies alone. Usage: check.py [DIRECTORY]

No frame is missing or doubled, each generation starts where its predecessor ended, and the mean
temperature is that of the thermostat.
"""

from __future__ import annotations

import ctypes
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import mdtraj
import numpy as np
from campaign import Campaign
from simulate import STEP_PS

#: The gas constant in kJ/(mol K).
GAS_CONSTANT = 0.008314462618
#: The beginning of each trajectory that is not yet in equilibrium: ten times the thermostat's relaxation time.
EQUILIBRATION_PS = 10.0
#: The frames from which the temperature is judged, and how far it may be off.
FRAMES_MIN, TOLERANCE = 500, 0.03
#: A DCD file has single precision.
PRECISION_NM = 1e-4


class Checked(NamedTuple):
    """What a check has found."""

    frames: int
    equilibrated: int
    kelvin: float
    faults: list[str]

    def __str__(self) -> str:
        judged = "" if self.equilibrated >= FRAMES_MIN else f"; fewer than {FRAMES_MIN}, so it is not judged"
        temperature = f"mean temperature {self.kelvin:.1f} K in {self.equilibrated} equilibrated frames{judged}"
        temperature = temperature if self.equilibrated else "no frame is equilibrated yet"
        return "\n".join([f"{self.frames} frames, {len(self.faults)} fault(s); {temperature}", *self.faults])


def check(campaign: Campaign) -> Checked:
    temperatures: list[float] = []
    clones = sorted(campaign.directory.glob("run*[0-9]/clone*[0-9]"))
    faults = [fault for clone in clones for fault in check_clone(campaign, clone, temperatures)]
    frames = campaign.settings.frames * sum(len(list(clone.glob("gen*.dcd"))) for clone in clones)
    kelvin, wanted = float(np.mean(temperatures)) if temperatures else float("nan"), campaign.settings.temperature
    if len(temperatures) >= FRAMES_MIN and abs(kelvin / wanted - 1) > TOLERANCE:
        faults.append(f"the thermostat has {wanted} K")
    return Checked(frames, len(temperatures), kelvin, faults if frames else ["there are no frames"])


def check_clone(campaign: Campaign, clone: Path, temperatures: list[float]) -> Iterator[str]:
    """Yields the faults of one trajectory, and adds the temperatures of its equilibrated frames."""
    settings, topology = campaign.settings, mdtraj.load_topology(campaign.topology)
    last = np.load(clone.with_name("start.npz"))["positions"]
    seen: set[bytes] = set()
    for number in range(max((int(path.stem[3:]) + 1 for path in clone.glob("gen*[0-9].???")), default=0)):
        name = clone / f"gen{number:03}"
        try:
            frames, end = load_frames(name.with_suffix(".dcd"), topology).xyz, dict(np.load(f"{name}.npz"))
        except Exception as error:  # The readers raise errors of many types for a damaged file.
            yield f"{name} cannot be read: {error}"
            return
        steps = (number * settings.frames + np.arange(1, settings.frames + 1)) * settings.frame_steps
        if len(frames) != settings.frames or not np.array_equal(end["frame_step"], steps):
            yield f"{name} does not have one frame for each step from {steps[0]} to {steps[-1]}"
            return
        seen.update(frame.tobytes() for frame in frames)
        if len(seen) != (number + 1) * settings.frames:
            yield f"{name} repeats a frame"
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
        return mdtraj.load_dcd(str(path), topology)
    finally:
        ctypes.CDLL(None).fflush(None)
        os.dup2(stdout, 1)
        os.close(stdout)


if __name__ == "__main__":
    checked = check(Campaign(Path(sys.argv[1] if len(sys.argv) > 1 else "campaign")))
    print(checked)
    sys.exit(1 if checked.faults else 0)
