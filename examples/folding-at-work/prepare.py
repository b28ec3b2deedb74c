"""Builds the molecular system of a campaign, and the starting conformation of each run."""

from __future__ import annotations

import io
from pathlib import Path

import numpy as np
import openmm
from campaign import Campaign, CampaignError, Generation
from numpy.typing import NDArray
from openmm import app, unit

Vector = NDArray[np.float64]

#: Amber99SB-ILDN with implicit water.
FORCE_FIELD = ("amber99sbildn.xml", "amber99_obc.xml")
#: Longer than any bond of a protein. OpenMM joins the ends of a missing loop.
BOND_MAX_NM = 0.25


def prepare(campaign: Campaign, pdb: Path | None) -> None:
    """Writes the system and starting conformations, skipping files that already exist."""
    if not (campaign.is_prepared(campaign.system) and campaign.is_prepared(campaign.topology)):
        with campaign.preparing(campaign.system, campaign.topology):
            write_system(campaign, pdb)
    for run in sorted({*range(campaign.size.runs), *(run for run, _ in campaign.clones())}):
        path = campaign.start_of(Generation(run, 0, 0))
        if not campaign.is_prepared(path):
            print(f"preparing the start of run {run}", flush=True)
            positions = starting_positions(campaign, run)
            with campaign.preparing(path), campaign.replacing(path) as file:
                np.savez(file, positions=positions, step=0)


def write_system(campaign: Campaign, pdb: Path | None) -> None:
    field = app.ForceField(*FORCE_FIELD)
    try:
        read = app.PDBFile(str(pdb)) if pdb else None
        model = app.Modeller(read.topology, read.positions) if read else build_peptide(5)
        model.deleteWater()
        model.addHydrogens(field)
        # Heavy hydrogens and their constraints allow steps of 4 fs.
        system = field.createSystem(model.topology, constraints=app.HBonds, hydrogenMass=3 * unit.amu)
    except Exception as error:  # OpenMM raises errors of many types for a file that it cannot use.
        raise CampaignError(f"{pdb} must be a plain PDB file of a complete protein, without ions or ligands; try PDBFixer ({error})") from error
    if system.getNumParticles() == 0:
        raise CampaignError(f"{pdb} has no protein")
    positions = np.array(model.positions.value_in_unit(unit.nanometer))
    for one, other in model.topology.bonds():
        if np.linalg.norm(positions[one.index] - positions[other.index]) > BOND_MAX_NM:
            residues = " and ".join(f"{atom.residue.name} {atom.residue.id}" for atom in (one, other))
            raise CampaignError(f"{pdb} has a gap between {residues}: residues are missing, which PDBFixer adds, or atoms overlap")
    model.topology.setPeriodicBoxVectors(None)
    text = io.StringIO()
    app.PDBFile.writeFile(model.topology, model.positions, text)
    for path, contents in ((campaign.topology, text.getvalue()), (campaign.system, openmm.XmlSerializer.serialize(system))):
        with campaign.replacing(path) as file:
            file.write(contents.encode())


def starting_positions(campaign: Campaign, run: int) -> Vector:
    """Minimises the energy. Every run except the first is heated to 600 K for 2 ps beforehand, so
    that it gets a different conformation.
    """
    system = openmm.XmlSerializer.deserialize(campaign.system.read_text())
    integrator = openmm.LangevinMiddleIntegrator(600 * unit.kelvin, 5 / unit.picosecond, 2 * unit.femtosecond)
    context = openmm.Context(system, integrator, openmm.Platform.getPlatformByName("CPU"), {"Threads": "1"})
    context.setPositions(app.PDBFile(str(campaign.topology)).positions)
    openmm.LocalEnergyMinimizer.minimize(context, maxIterations=500)
    if run > 0:
        context.setVelocitiesToTemperature(600 * unit.kelvin)
        integrator.step(1_000)
        openmm.LocalEnergyMinimizer.minimize(context, maxIterations=500)
    return np.asarray(context.getState(getPositions=True).getPositions(asNumpy=True).value_in_unit(unit.nanometer))


def build_peptide(alanines: int) -> app.Modeller:
    """Returns the heavy atoms of Ace-Ala(n)-Nme, extended, from bond lengths in nanometres and angles in degrees."""
    topology, positions = app.Topology(), []
    chain = topology.addChain()

    def add(residue: app.Residue, **atoms: Vector) -> None:
        for name, position in atoms.items():
            topology.addAtom(name, app.Element.getBySymbol(name[0]), residue)
            positions.append(openmm.Vec3(*position))

    before, alpha, carbon = np.array([-0.05, 0.14, 0.0]), np.zeros(3), np.array([0.152, 0.0, 0.0])
    add(topology.addResidue("ACE", chain), CH3=alpha, C=carbon, O=place(before, alpha, carbon, 0.123, 121, -30))
    for number in range(alanines + 1):
        nitrogen = place(before, alpha, carbon, 0.133, 116, 150)
        alpha, before = place(alpha, carbon, nitrogen, 0.146, 122, 180), nitrogen
        if number == alanines:
            add(topology.addResidue("NME", chain), N=nitrogen, C=alpha)
        else:
            carbon = place(carbon, nitrogen, alpha, 0.152, 111, -140)
            beta, oxygen = place(carbon, nitrogen, alpha, 0.153, 110, -122), place(nitrogen, alpha, carbon, 0.123, 121, -30)
            add(topology.addResidue("ALA", chain), N=nitrogen, CA=alpha, CB=beta, C=carbon, O=oxygen)
    topology.createStandardBonds()
    return app.Modeller(topology, positions * unit.nanometer)


def place(first: Vector, second: Vector, third: Vector, length: float, angle: float, dihedral: float) -> Vector:
    """Returns the atom that is bonded to ``third``, with this angle to ``second`` and this dihedral to ``first``."""
    along = (third - second) / np.linalg.norm(third - second)
    normal = np.cross(second - first, along)
    normal /= np.linalg.norm(normal)
    bend, twist = np.radians(angle), np.radians(dihedral)
    across = np.cos(twist) * np.cross(normal, along) + np.sin(twist) * normal
    return np.asarray(third + length * (np.sin(bend) * across - np.cos(bend) * along))
