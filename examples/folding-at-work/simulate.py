"""Computes one generation of Langevin dynamics, starting from start.npz.

Usage: simulate.py GENERATION FRAMES FRAME_STEPS KELVIN

The program runs in a task's sandbox, and writes frames.dcd and end.npz when it finishes. On SIGTERM
it saves its state and frames to progress.npz, from which the next attempt resumes.
"""

from __future__ import annotations

import hashlib
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import numpy as np
import openmm
from openmm import app, unit

STEP_PS = 0.004
#: Simulation steps between checks for a signal.
BLOCK_STEPS = 25
#: The exit status that asks Muster to resume the task from its checkpoint.
CONTINUE = 85
PROGRESS = Path("progress.npz")
#: The values stored for each frame.
SERIES = ("frame_step", "kinetic_kj_mol", "potential_kj_mol", "frame_positions")


class Simulation:
    """The state of a generation, at its start or at its checkpoint."""

    def __init__(self, kelvin: float) -> None:
        self.system = openmm.XmlSerializer.deserialize(Path("system.xml").read_text())
        # Without a seed, each attempt draws random numbers of its own.
        self.integrator = openmm.LangevinMiddleIntegrator(kelvin, 1 / unit.picosecond, STEP_PS)
        threads = {"Threads": os.environ.get("MUSTER_CORES", "1")}
        self.context = openmm.Context(self.system, self.integrator, openmm.Platform.getPlatformByName("CPU"), threads)
        saved = dict(np.load(PROGRESS if PROGRESS.exists() else "start.npz"))
        self.context.setPositions(saved["positions"])
        self.context.setStepCount(int(saved["step"]))
        if "velocities" in saved:
            self.context.setVelocities(saved["velocities"])
        else:
            self.context.setVelocitiesToTemperature(kelvin)
        self.series: dict[str, list[Any]] = {name: list(saved[name]) if PROGRESS.exists() else [] for name in SERIES}
        self.first_positions = saved["first_positions"] if PROGRESS.exists() else self.state()["positions"]

    def state(self) -> dict[str, Any]:
        state = self.context.getState(getPositions=True, getVelocities=True)
        return {
            "step": self.context.getStepCount(),
            "positions": state.getPositions(asNumpy=True).value_in_unit(unit.nanometer),
            "velocities": state.getVelocities(asNumpy=True).value_in_unit(unit.nanometer / unit.picosecond),
        }

    def add_frame(self) -> None:
        state = self.context.getState(getEnergy=True)
        energies = [energy.value_in_unit(unit.kilojoule_per_mole) for energy in (state.getKineticEnergy(), state.getPotentialEnergy())]
        if not np.isfinite(energies).all():
            raise SystemExit("the simulation has become unstable")
        for name, value in zip(SERIES, (self.context.getStepCount(), *energies, self.state()["positions"])):
            self.series[name].append(value)

    def save_progress(self) -> None:
        saved = {"first_positions": self.first_positions, **self.series, **self.state()}
        np.savez("draft.npz", **saved)
        os.replace("draft.npz", PROGRESS)

    def write_results(self, generation: str, frame_steps: int) -> None:
        topology = app.Topology()
        residue = topology.addResidue("ALL", topology.addChain())
        for _ in range(self.system.getNumParticles()):
            topology.addAtom("X", None, residue)
        with open("frames.dcd", "wb") as file:
            frames = app.DCDFile(file, topology, STEP_PS * unit.picosecond, int(self.series["frame_step"][0]), frame_steps)
            for positions in self.series["frame_positions"]:
                frames.writeModel(positions * unit.nanometer)
        # The driver uses these digests to verify that the files belong together.
        files = {"system_sha256": "system.xml", "start_sha256": "start.npz", "frames_sha256": "frames.dcd"}
        stored: dict[str, Any] = {name: hashlib.sha256(Path(path).read_bytes()).hexdigest() for name, path in files.items()}
        stored.update({name: self.series[name] for name in SERIES[:-1]}, **self.state())
        # The motion of the centre of mass is removed.
        freedom = 3 * self.system.getNumParticles() - self.system.getNumConstraints() - 3
        np.savez("end.npz", generation=generation, first_positions=self.first_positions, degrees_of_freedom=freedom, **stored)


def record_in_ledger(steps: int, seconds: float) -> None:
    """Records computed steps immediately, so that the steps of lost attempts are counted too."""
    if path := os.environ.get("FOLD_LEDGER"):
        with open(path, "a") as ledger:
            ledger.write(f"{os.environ['MUSTER_TASK_ID']}/{os.environ['MUSTER_ATTEMPT']} {steps} {seconds:.6f}\n")


def main() -> int:
    frames, frame_steps, kelvin = int(sys.argv[2]), int(sys.argv[3]), float(sys.argv[4])
    signals: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    simulation = Simulation(kelvin)
    context = simulation.context
    while len(simulation.series["frame_step"]) < frames:
        steps, began = min(BLOCK_STEPS, frame_steps - context.getStepCount() % frame_steps), time.process_time()
        simulation.integrator.step(steps)
        record_in_ledger(steps, time.process_time() - began)
        if context.getStepCount() % frame_steps == 0:
            simulation.add_frame()
        if signals:
            simulation.save_progress()
            return CONTINUE
    # Save a checkpoint, so that an attempt that is stopped after this point can also resume.
    simulation.save_progress()
    simulation.write_results(sys.argv[1], frame_steps)
    return 0


if __name__ == "__main__":
    sys.exit(main())
