"""Writes a campaign's report: the Work Queue talk's table, workers over time, and protein plots."""

from __future__ import annotations

import base64
import html
import io
import json
import statistics
import subprocess
import sys
from pathlib import Path
from typing import Any

import mdtraj
import numpy as np
from campaign import Campaign, CampaignError
from check import check, load_frames
from event_log import Work, read_work
from matplotlib.figure import Figure
from numpy.typing import NDArray
from simulate import STEP_PS

#: The simulator has no checkpoints, so each generation is split into this many tasks to make
#: evictions similarly cheap.
PIECES = 20


def write_report(campaign: Campaign, scenario: Path | None, has_checkpoints: bool) -> str:
    """Writes report.html, and returns its table as text.

    :raises CampaignError: if the trajectories fail their check.
    """
    checked, work = check(campaign), read_work(campaign)
    if checked.faults:
        (campaign.directory / "report.html").unlink(missing_ok=True)
        raise CampaignError(str(checked))
    notes = [str(checked)]
    if len(work.run_times) < (stored := checked.frames // campaign.settings.frames):
        notes.append(f"the saved event logs have only {len(work.run_times)} results for {stored} generations: all rows but the simulation time lack the others")
    elif len(work.run_times) > stored:
        notes.append(f"{len(work.run_times) - stored} of the results were deleted or computed again: all rows but the simulation time count them too")
    rows = table(work, checked.frames * campaign.settings.frame_steps * STEP_PS / 1e3)
    figures = protein_figures(campaign)
    if work.run_times:
        scenario = scenario or write_scenario(campaign, work, PIECES if has_checkpoints else 1)
        figures = {"Workers over time": workers_figure(work, predict(scenario)), **figures}
    cells = "".join(f"<tr><th>{name}</th><td>{value}</td></tr>" for name, value in rows)
    images = "".join(f'<h2>{title}</h2><img alt="{title}" src="{data_url(figure)}">' for title, figure in figures.items())
    page = f"{PAGE_HEAD}<h1>Folding@Work: {html.escape(campaign.directory.name)}</h1><table>{cells}</table><p>{'<p>'.join(notes)}{images}"
    with campaign.replacing(campaign.directory / "report.html") as file:
        file.write(page.encode())
    return "\n".join([*(f"{name:32}{value:>12}" for name, value in rows), *notes, f"report: {campaign.directory / 'report.html'}"])


def table(work: Work, nanoseconds: float) -> list[tuple[str, str]]:
    times = work.run_times
    return [
        ("Tasks assigned", str(work.assigned)),
        ("Results received", str(len(times))),
        ("Simulation time gathered (ns)", f"{nanoseconds:g}"),
        ("Execution time average (s)", f"{statistics.mean(times):.1f}" if times else "-"),
        ("Execution time std. dev (s)", f"{statistics.pstdev(times):.1f}" if times else "-"),
        ("Number of workers", str(work.workers)),
        ("Most machines at once", str(work.machines_at_once)),
    ]


def write_scenario(campaign: Campaign, work: Work, pieces: int) -> Path:
    """Writes a simulator scenario from six measured means. Each generation becomes ``pieces``
    independent tasks.
    """
    curve = work.workers_over_time
    most = max([1, *(workers for _, workers in curve)])
    busy_s = sum((end - begin) * workers for (begin, workers), (end, _) in zip(curve, curve[1:]))
    absent_s = most * (curve[-1][0] if curve else 0.0) - busy_s
    mean, deviation = statistics.mean(work.run_times) / pieces, statistics.pstdev(work.run_times) / pieces**0.5
    lines = ['about = "The measured means of a campaign."', '[[master]]\nname = "fold"', f'[[work]]\ncategory = "md"\ntasks = {pieces * len(work.run_times)}']
    lines.append(f'run = {{ gamma = {{ mean = "{mean:.6f}s", sd = "{max(deviation, mean / 100):.6f}s" }} }}')
    lines.append(f'[[pool]]\nname = "workers"\nmachines = {most}\nat_once = {most}\ncores = {work.slots_per_worker}\nstays = "1000d"')
    lines.append(f'queue = {{ exponential = {{ mean = "{max(absent_s / max(work.workers, 1), 0.01):.3f}s" }} }}')
    if work.departures:
        lines.append(f'notice = "1ms"\neviction = {{ exponential = {{ mean = "{max(busy_s / work.departures, mean / 4):.3f}s" }} }}')
    path = campaign.directory / "scenario.toml"
    path.write_text("\n".join(lines) + "\n")
    return path


def predict(scenario: Path) -> list[dict[str, Any]]:
    """Returns the timeline of a scenario in Muster's simulator."""
    done = subprocess.run([sys.executable, "-m", "muster", "sim", "run", str(scenario), "--json"], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise CampaignError(f"the simulator refuses {scenario}: {done.stderr.strip()}")
    return list(json.loads(done.stdout.splitlines()[0])["timeline"])


def workers_figure(work: Work, predicted: list[dict[str, Any]]) -> Figure:
    figure = Figure(figsize=(9, 3.2), layout="constrained")
    axes = figure.subplots()
    axes.step([at / 60 for at, _ in work.workers_over_time], [count for _, count in work.workers_over_time], where="post", label="measured")
    axes.step([point["at_s"] / 60 for point in predicted], [sum(point["workers"]) for point in predicted], "--", where="post", label="simulator")
    axes.set(xlabel="minutes with open tasks", ylabel="workers", xlim=(0, None), ylim=(0, None))
    axes.locator_params(axis="y", integer=True)
    figure.legend(loc="outside upper right", ncols=2)
    return figure


def protein_figures(campaign: Campaign) -> dict[str, Figure]:
    """Draws the backbone angles of all frames, and the radius of gyration of each trajectory."""
    topology, edges = mdtraj.load_topology(campaign.topology), np.linspace(-180, 180, 73)
    counts = np.zeros((72, 72))
    angles, radius = Figure(figsize=(5.5, 4.6), layout="constrained"), Figure(figsize=(9, 3.2), layout="constrained")
    lines, labelled = radius.subplots(), set()
    for chain in campaign.chains():
        radii: list[float] = []
        for generation in chain:
            frames = load_frames(campaign.trajectory(generation), topology)
            (phi_atoms, phi), (psi_atoms, psi) = mdtraj.compute_phi(frames), mdtraj.compute_psi(frames)
            # The residues that have both angles, by their alpha carbons.
            _, of_phi, of_psi = np.intersect1d(phi_atoms[:, 2], psi_atoms[:, 1], return_indices=True)
            counts += np.histogram2d(np.degrees(phi[:, of_phi]).ravel(), np.degrees(psi[:, of_psi]).ravel(), (edges, edges))[0]
            radii.extend(radii_of_gyration(frames))
        run, times = chain[0].run, np.arange(1, len(radii) + 1) * campaign.settings.frame_steps * STEP_PS
        every = max(1, len(radii) // 2_000)
        lines.plot(times[::every], radii[::every], color=f"C{run % 10}", linewidth=0.8, alpha=0.7, label=None if run in labelled else f"run {run}")
        labelled.add(run)
    lines.set(xlabel="simulated time (ps)", ylabel="radius of gyration, by mass (nm)")
    radius.legend(loc="outside upper right", ncols=10)
    if not counts.any():
        return {"Radius of gyration": radius}
    plot = angles.subplots()
    angles.colorbar(plot.pcolormesh(edges, edges, np.ma.masked_equal(counts.T, 0), norm="log"), label="residues in frames")
    plot.set(xlabel="phi (degrees)", ylabel="psi (degrees)", xticks=edges[::18], yticks=edges[::18], aspect="equal")
    return {"Ramachandran plot": angles, "Radius of gyration": radius}


def radii_of_gyration(frames: mdtraj.Trajectory) -> NDArray[np.float64]:
    """Returns the mass-weighted radius of gyration of each frame. MDTraj's function uses the
    geometric centre even when it is given masses.
    """
    masses = [atom.element.mass for atom in frames.topology.atoms]
    centred = frames.xyz - mdtraj.compute_center_of_mass(frames)[:, np.newaxis]
    return np.asarray(np.sqrt(np.average((centred**2).sum(axis=2), axis=1, weights=masses)))


def data_url(figure: Figure) -> str:
    image = io.BytesIO()
    figure.savefig(image, format="png", dpi=110)
    return "data:image/png;base64," + base64.b64encode(image.getvalue()).decode()


PAGE_HEAD = """<!doctype html><html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width">
<title>Folding@Work</title><style>body { max-width: 1000px; margin: 2em auto; padding: 0 1em; font: 16px/1.5 system-ui, sans-serif; }
img { max-width: 100%; } th { text-align: left; font-weight: 400; padding-right: 2em; } td { text-align: right; }</style>"""
