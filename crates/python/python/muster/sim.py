"""Runs scenarios in the simulator, and returns rows for ``pandas.DataFrame``."""

from __future__ import annotations

import itertools
import json
import numbers
import os
import subprocess
import sys
import tempfile
import warnings
from pathlib import Path
from typing import Any, Iterable, Iterator, Mapping

from ._binary import find
from ._core import MusterError

__all__ = ["run"]


def run(
    scenario: str | os.PathLike[str] | Mapping[str, Any],
    set: Mapping[str, Any] | None = None,
    *,
    seeds: int = 1,
    seed: int = 0,
    **keys: Any,
) -> list[dict[str, Any]]:
    """Simulates each combination of settings with each seed, on all cores, and returns a row per simulation.

    Each row contains the settings and the scalar values of ``muster sim run --json``, for example
    ``makespan_s``, ``efficiency``, ``bottleneck`` and ``core_days.lost``. A setting with the same
    name as a result gets a prefix, so ``machines`` becomes ``set.machines``.

    >>> import muster.sim
    >>> [row["received"] for row in muster.sim.run("replica-exchange", tasks=[10, 20])]
    [10, 20]

    :param scenario: A name from ``muster sim list``, the path of a TOML file, its text, or its tables as a dictionary.
        In TOML text or a dictionary, refer to other files by absolute paths.
    :param set: Overrides, as for ``--set``. Each value in a list is simulated separately, and
        ``None`` removes a key.
    :param seeds: The number of seeds for each setting.
    :param seed: The first seed.
    :param keys: Further overrides, for keys without a dot.
    :raises MusterError: if the scenario or an override is invalid.
    """
    changes = {key: list(value) if _is_list(value) else [value] for key, value in {**(set or {}), **keys}.items()}
    words = [find(), "sim", "run", "--json", f"--seeds={seeds}", f"--seed={seed}"]
    words += [f"--set={key}={','.join(map(_toml, values))}" for key, values in changes.items()]
    if isinstance(scenario, Mapping):
        scenario = "".join(f"{_toml(key)} = {_toml(value)}\n" for key, value in scenario.items())
    with tempfile.TemporaryDirectory() as directory:
        source = os.fspath(scenario)
        if "\n" in source:
            path = Path(directory, "scenario.toml")
            path.write_text(source, encoding="utf-8")
            source = str(path)
        ran = subprocess.run([*words, "--", source], capture_output=True, encoding="utf-8", errors="replace", check=False)
    if ran.returncode != 0:
        raise MusterError(ran.stderr.strip() or f"the simulator ended with status {ran.returncode}")
    reports = [report for report in map(json.loads, ran.stdout.rstrip().split("\n")) if report["schema"] == "muster.sim.run/1"]
    for line in dict.fromkeys(line for report in reports for line in report.get("job_lists", ())):
        print("muster:", line if line.isprintable() else ascii(line), file=sys.stderr)
    for note in dict.fromkeys(note for report in reports for note in report["notes"]):
        warnings.warn(note, stacklevel=2)
    settings = (dict(zip(changes, values)) for values in itertools.product(*changes.values()) for _ in range(seeds))
    causes = {cause: 0 for report in reports for cause in report["losses"]}
    return [
        {(f"set.{key}" if key in report else key): value for key, value in setting.items()}
        | dict(_single_values(report | {"losses": causes | report["losses"]}))
        for setting, report in zip(settings, reports)
    ]


def _is_list(value: object) -> bool:
    return isinstance(value, Iterable) and not isinstance(value, (str, Mapping))


def _toml(value: Any) -> str:
    """Formats a value as inline TOML. Whole floats become integers, so that ``1e4`` can be a count."""
    if value is None:
        return "none"
    if isinstance(value, bool):
        return json.dumps(value)
    if isinstance(value, numbers.Real):
        return str(int(float(value)) if float(value).is_integer() else float(value))
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{_toml(key)} = {_toml(inner)}" for key, inner in value.items()) + "}"
    if _is_list(value):
        return "[" + ", ".join(map(_toml, value)) + "]"
    return json.dumps(str(value), ensure_ascii=False)


def _single_values(table: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, value in table.items():
        if isinstance(value, dict):
            yield from _single_values(value, f"{prefix}{key}.")
        elif not isinstance(value, list) and key not in ("schema", "about"):
            yield prefix + key, value
