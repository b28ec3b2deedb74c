"""Generates the charts and tables of docs/guides/planning.md. Usage: scaling.py MUSTER [DIRECTORY]

Needs matplotlib. Results are cached in DIRECTORY, so that an interrupted study can resume.
"""

from __future__ import annotations

import json
import math
import re
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import matplotlib
from matplotlib.figure import Figure

ROOT = Path(__file__).resolve().parents[1]
WORKERS = [100, 300, 1_000, 3_000, 10_000, 20_000, 100_000]
#: Maximum number of workers that one parent accepts.
FLAT_MAX = 20_000
SHAPES = {0: "flat", 8: "8 foremen", 64: "64 foremen"}
#: How often the intervals beside a maximum are halved.
REFINEMENTS = 3
CAMPUS_FOREMEN = [0, 1, 2, 4, 8, 16]


@dataclass(frozen=True)
class Work:
    """A workload, and the numbers of real workers with which a small host can run it."""

    title: str
    seconds: float
    output: str = "0"
    real_workers: tuple[int, ...] = ()
    workers_max: int = WORKERS[-1]


KINDS = [
    Work("tasks of 1 s", 1, real_workers=(100, 1_000)),
    Work("tasks of 30 s", 30, real_workers=(5_000,)),
    # With files, one point of 100 000 workers takes more than ten minutes.
    Work("30 s, 100 kB out", 30, "100kB", workers_max=20_000),
    Work("30 s, 10 MB out", 30, "10MB", workers_max=20_000),
]


@dataclass(frozen=True)
class Study:
    """Runs each point once."""

    program: str
    directory: Path

    def result(self, name: str, *words: str) -> Any:
        path = self.directory / f"{name}.json"
        if not path.exists():
            path.write_bytes(subprocess.check_output([self.program, *words, "--json"]))
        return json.loads(path.read_bytes())

    def simulated(self, work: Work, foremen: int, workers: int) -> Any:
        run = f'{{ uniform = {{ low = "{0.9 * work.seconds:g}s", high = "{1.1 * work.seconds:g}s" }} }}'
        changes = {"run": run, "output": work.output, "site.campus.count": foremen, "total_workers": workers}
        words = ["sim", "run", str(ROOT / "examples/planning/scaling.toml"), *(f"--set={key}={value}" for key, value in changes.items())]
        return self.result(f"sim-{work.seconds}-{work.output}-{foremen}-{workers}", *words)

    def curve(self, work: Work, foremen: int) -> dict[int, Any]:
        """Returns a report per worker count, stopping once more than 80% of the slots are idle."""
        reports = {}
        for workers in (count for count in WORKERS if count <= min(work.workers_max, FLAT_MAX * max(foremen, 1))):
            reports[workers] = self.simulated(work, foremen, workers)
            if reports[workers]["efficiency"] < 0.2:
                break
        return reports

    def peak(self, work: Work, foremen: int) -> tuple[int, float]:
        """Returns the workers and the rate at a curve's maximum. A maximum between two points is found on a finer grid."""
        rates = {workers: report["throughput_per_s"] for workers, report in self.curve(work, foremen).items()}
        for _ in range(REFINEMENTS):
            best = max(rates, key=rates.__getitem__)
            # The curve still rises at its end, or it is flat.
            if rates[max(rates)] > 0.98 * rates[best]:
                break
            below, above = max((count for count in rates if count < best), default=best), min(count for count in rates if count > best)
            for neighbour in below, above:
                workers = round(math.isqrt(best * neighbour), -2)
                # Fewer workers cannot beat the maximum, even if they are always busy.
                if workers / work.seconds > rates[best]:
                    rates[workers] = self.simulated(work, foremen, workers)["throughput_per_s"]
        return max(rates.items(), key=lambda point: point[1])

    def real(self, work: Work, foremen: int, workers: int) -> dict[str, float]:
        words = ["bench", "scale", f"--workers={workers}", f"--foremen={foremen}", f"--seconds={work.seconds}"]
        found = self.result(f"real-{work.seconds}-{foremen}-{workers}", *words)
        rate, master = found["slots_busy"] * workers / work.seconds, found["master"]
        return {"throughput_per_s": rate, "master_load": (rate * master["task_us"] + workers * master["connection_us"]) / 1e6}


def draw(study: Study, field: str, title: str, name: str) -> None:
    """Writes a picture of one field of the reports, with a panel for each kind of work."""
    figure = Figure(figsize=(11, 3.4), layout="constrained")
    panels = figure.subplots(1, len(KINDS), sharex=True, sharey=True)
    for panel, work in zip(panels, KINDS):
        for (foremen, label), style, marker in zip(SHAPES.items(), ["C0-", "C1--", "C2:"], ["C0o", "C1x", None]):
            curve = study.curve(work, foremen)
            panel.loglog(list(curve), [report[field] for report in curve.values()], style, linewidth=2, label=f"{label}, simulated")
            if marker:
                real = [study.real(work, foremen, count)[field] for count in work.real_workers]
                panel.loglog(work.real_workers, real, marker, fillstyle="none", markersize=9, label=f"{label}, real")
        panel.set(title=work.title, xlabel="workers")
        panel.grid(alpha=0.3)
    panels[0].set_ylabel(title)
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside lower center", ncols=5, frameon=False)
    with matplotlib.rc_context({"svg.hashsalt": name}):
        figure.savefig(ROOT / f"docs/images/{name}.svg", metadata={"Date": None})


def tables(study: Study) -> list[list[list[str]]]:
    """Returns where each curve ends, and the efficiency of one campus by its foremen."""
    limits = [["work", "shape", "most tasks a second", "with workers", "bottleneck at the curve's end"]]
    for work in KINDS:
        for foremen, label in SHAPES.items():
            curve = study.curve(work, foremen)
            workers, rate = study.peak(work, foremen)
            bottleneck = curve[max(curve)]["bottleneck"].replace("processor", "CPU")
            limits.append([work.title, label, f"{rate:.0f}", str(workers), bottleneck])
    campus = [["foremen", *map(str, CAMPUS_FOREMEN)]]
    campus += [
        [work.title, *(f"{study.simulated(work, count, 10_000)['efficiency']:.2f}" for count in CAMPUS_FOREMEN)] for work in KINDS[:2]
    ]
    return [limits, campus]


def markdown(rows: list[list[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in [rows[0], ["---"] * len(rows[0]), *rows[1:]])


def main() -> None:
    with tempfile.TemporaryDirectory() as temporary:
        study = Study(sys.argv[1], Path(sys.argv[2] if len(sys.argv) > 2 else temporary))
        study.directory.mkdir(exist_ok=True)
        page, texts = ROOT / "docs/guides/planning.md", map(markdown, tables(study))
        page.write_text(re.sub(r"(?m)(^\|.*\n)+", lambda _: next(texts), page.read_text()))
        draw(study, "throughput_per_s", "tasks a second", "scaling")
        draw(study, "master_load", "master's share of a core", "scaling-load")


if __name__ == "__main__":
    main()
