"""Manages a campaign's directory, and tracks which generations are finished.

    campaign.json              settings, requested size, and digests of the next three files
    system.xml  topology.pdb
    run0/start.npz
    run0/clone1/gen002.dcd     the frames
    run0/clone1/gen002.npz     their steps and energies, and the state from which gen003 starts
    incoming/                  task outputs that are not yet verified to continue their trajectory
    superseded/                generations that no longer continue their trajectory
"""

from __future__ import annotations

import fcntl
import hashlib
import io
import json
import os
import re
import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple

import numpy as np


class CampaignError(Exception):
    """A problem that the user must fix."""


class Settings(NamedTuple):
    """What all generations of a campaign have in common."""

    protein: str
    frames: int
    frame_steps: int
    temperature: float


class Size(NamedTuple):
    """The requested size of a campaign."""

    runs: int
    clones: int
    generations: int

    def chains(self) -> list[tuple[int, int]]:
        """Returns the run and the number of each clone."""
        return [(run, clone) for run in range(self.runs) for clone in range(self.clones)]


class Generation(NamedTuple):
    """One task's part of a trajectory."""

    run: int
    clone: int
    number: int

    def __str__(self) -> str:
        return f"run{self.run}/clone{self.clone}/gen{self.number:03}"


class Campaign:
    """The files of one campaign."""

    def __init__(self, directory: Path) -> None:
        try:
            stored = json.loads((directory / "campaign.json").read_text())
            self.settings, self.size = Settings(**stored["settings"]), Size(**stored["size"])
        except (FileNotFoundError, KeyError, TypeError, ValueError):
            raise CampaignError(f"{directory / 'campaign.json'} is missing or damaged") from None
        self.directory = directory
        self.stored: dict[str, Any] = stored
        #: Distinguishes this campaign's tasks from other tasks in the project, including tasks from
        #: copies of the campaign.
        self.category = "fold-" + hashlib.sha256(stored["category"].encode() + bytes(directory)).hexdigest()[:12]
        self.system = directory / "system.xml"
        self.topology = directory / "topology.pdb"

    @classmethod
    @contextmanager
    def open(cls, directory: Path, settings: Settings, size: Size) -> Iterator[Campaign]:
        """Creates or opens a campaign, for one driver at a time."""
        directory.mkdir(parents=True, exist_ok=True)
        with open(directory / "lock", "w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise CampaignError(f"another driver works in {directory}") from None
            # The settings may still change until the system is built, because there are no results
            # yet.
            if not (directory / "system.xml").exists() and not any(directory.glob("run*/clone*")):
                new = {"category": f"fold-{secrets.token_hex(6)}", "settings": settings._asdict(), "size": size._asdict(), "sha256": {}}
                with cls.replacing(directory / "campaign.json") as file:
                    file.write(json.dumps(new).encode())
            campaign = cls(directory.resolve())
            if campaign.settings.protein != settings.protein:
                raise CampaignError(f"{directory} has another protein: give --pdb as at its start, or another directory")
            for name, stored, given in zip(Settings._fields, campaign.settings, settings):
                if stored != given:
                    raise CampaignError(f"{directory} was made with --{name.replace('_', '-')} {stored}: give the same, or another directory")
            campaign.size = size
            campaign.store(size=size._asdict())
            yield campaign

    def store(self, **changes: object) -> None:
        """Changes entries of campaign.json."""
        self.stored.update(changes)
        with self.replacing(self.directory / "campaign.json") as file:
            file.write(json.dumps(self.stored).encode())

    @contextmanager
    def preparing(self, *paths: Path) -> Iterator[None]:
        """Stores the digests of files from which generations are computed, once all of them are written."""
        names = [str(path.relative_to(self.directory)) for path in paths]
        self.store(sha256={name: value for name, value in self.stored["sha256"].items() if name not in names})
        yield
        self.store(sha256={**self.stored["sha256"], **dict(zip(names, map(digest, paths)))})

    def is_prepared(self, path: Path) -> bool:
        """Whether a prepared file already exists.

        :raises CampaignError: if the file has changed, or is missing although generations in its
            directory depend on it.
        """
        recorded = self.stored["sha256"].get(str(path.relative_to(self.directory)))
        if recorded is not None and path.exists():
            if digest(path) == recorded:
                return True
        elif not any(self.trajectory(Generation(*chain, 0)).is_relative_to(path.parent) and self.files_of(*chain) for chain in self.clones()):
            return False
        raise CampaignError(f"{path} is missing or has changed: restore it, or delete {path.parent} to compute that again")

    @staticmethod
    @contextmanager
    def replacing(path: Path) -> Iterator[BinaryIO]:
        """Writes a file atomically."""
        path.parent.mkdir(parents=True, exist_ok=True)
        draft = path.with_name(f".{path.name}.new")
        with open(draft, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        draft.replace(path)

    def trajectory(self, generation: Generation) -> Path:
        return self.directory / f"{generation}.dcd"

    def end_of(self, generation: Generation) -> Path:
        return self.directory / f"{generation}.npz"

    def start_of(self, generation: Generation) -> Path:
        if generation.number == 0:
            return self.directory / f"run{generation.run}" / "start.npz"
        return self.end_of(generation._replace(number=generation.number - 1))

    def incoming(self, path: Path) -> Path:
        """Returns the download path for a task's output. Tasks never write directly to a
        trajectory, so a task left by an earlier driver cannot damage it.
        """
        return self.directory / "incoming" / path.relative_to(self.directory)

    def accept(self, generation: Generation) -> None:
        """Moves a downloaded generation into its trajectory if it continues that trajectory, then
        does the same for later generations.
        """
        while True:
            places = (self.trajectory(generation), self.end_of(generation))
            if places[1].exists() or not self.continues(generation, *map(self.incoming, places)):
                return
            for place in places:
                place.parent.mkdir(exist_ok=True)
                self.incoming(place).replace(place)
            generation = generation._replace(number=generation.number + 1)

    def repair(self) -> Iterator[str]:
        """Truncates each trajectory at its first unfinished generation, and reports where the later
        files were moved.
        """
        aside = self.directory / "superseded" / secrets.token_hex(4)
        for run, clone in self.clones():
            first = Generation(run, clone, self.count_finished(run, clone))
            later = [path for path, number in self.files_of(run, clone).items() if number >= first.number]
            for path in later:
                (aside / path.relative_to(self.directory)).parent.mkdir(parents=True, exist_ok=True)
                path.replace(aside / path.relative_to(self.directory))
            if later:
                yield f"{first} is missing, damaged or from another trajectory; its files and the later ones are now in {aside}"

    def save_events(self, lines: list[str], *, is_local: bool) -> None:
        """Saves a master's event log. Logs of different masters are identified by their first line."""
        if any(self.category in line for line in lines):
            name = f"{self.category}.{hashlib.sha256(lines[0].encode()).hexdigest()[:12]}{'.local' if is_local else ''}.jsonl"
            with self.replacing(self.directory / "events" / name) as file:
                file.writelines(f"{line}\n".encode() for line in lines)

    def count_finished(self, run: int, clone: int) -> int:
        """Counts the generations of a clone up to the first that is missing, damaged, or does not continue the one before."""
        number = 0
        while self.continues(generation := Generation(run, clone, number), self.trajectory(generation), self.end_of(generation)):
            number += 1
        return number

    def continues(self, generation: Generation, frames: Path, state: Path) -> bool:
        """Whether both files are intact and were computed from the current start of ``generation``."""
        try:
            wanted = [str(generation), *map(digest, (self.system, self.start_of(generation), frames))]
            contents = state.read_bytes()
        except FileNotFoundError:
            return False
        try:
            # Reading an array checks its CRC.
            end = dict(np.load(io.BytesIO(contents)))
            return wanted == [str(end[name]) for name in ("generation", "system_sha256", "start_sha256", "frames_sha256")]
        except Exception:  # The reader raises errors of many types for a damaged file.
            return False

    def clones(self) -> list[tuple[int, int]]:
        """Returns the run and the number of each clone that has a directory."""
        names = (str(path.relative_to(self.directory)) for path in self.directory.glob("run*/clone*"))
        return sorted((int(found[1]), int(found[2])) for name in names if (found := re.fullmatch(r"run(0|[1-9]\d*)/clone(0|[1-9]\d*)", name)))

    def files_of(self, run: int, clone: int) -> dict[Path, int]:
        """Returns the files of a clone, each with the number of its generation."""
        paths = self.trajectory(Generation(run, clone, 0)).parent.glob("gen*")
        return {path: int(found[1]) for path in paths if (found := re.fullmatch(r"gen(\d{3,})\.(dcd|npz)", path.name))}

    def chains(self) -> Iterator[list[Generation]]:
        """Yields the finished generations of each clone that has some."""
        for run, clone in self.clones():
            if count := self.count_finished(run, clone):
                yield [Generation(run, clone, number) for number in range(count)]


def digest(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()
