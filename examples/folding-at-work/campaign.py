"""The directory of a campaign: where its files are, and which generations are finished.

    campaign.json  system.xml  topology.pdb
    run0/start.npz
    run0/clone1/gen002.dcd     the frames
    run0/clone1/gen002.npz     their steps and energies, and the state from which gen003 starts
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import secrets
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, NamedTuple

import numpy as np


class CampaignError(Exception):
    """Something that the user must change."""


class Settings(NamedTuple):
    """What all generations of a campaign have in common."""

    protein: str
    frames: int
    frame_steps: int
    temperature: int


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
        stored = json.loads((directory / "campaign.json").read_text())
        self.directory = directory
        self.settings = Settings(**stored["settings"])
        #: Tells the tasks of this campaign from others in the same project.
        self.category: str = stored["category"]
        self.system = directory / "system.xml"
        self.topology = directory / "topology.pdb"

    @classmethod
    @contextmanager
    def open(cls, directory: Path, settings: Settings) -> Iterator[Campaign]:
        """Creates or opens a campaign, for one driver at a time."""
        directory.mkdir(parents=True, exist_ok=True)
        with open(directory / "lock", "w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise CampaignError(f"another driver works in {directory}") from None
            # Until its system is made, a campaign has no results, and may get other settings.
            if not (directory / "system.xml").exists() and not any(directory.glob("run*/clone*")):
                with cls.replacing(directory / "campaign.json") as file:
                    file.write(json.dumps({"category": f"fold-{secrets.token_hex(6)}", "settings": settings._asdict()}).encode())
            campaign = cls(directory.resolve())
            for name, stored, given in zip(Settings._fields, campaign.settings, settings):
                if stored != given:
                    raise CampaignError(f"{directory} has another {name}, {stored}: give the same, or another directory")
            yield campaign

    @staticmethod
    @contextmanager
    def replacing(path: Path) -> Iterator[BinaryIO]:
        """Writes a file that appears whole or not at all."""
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

    def event_log(self, project: str | None) -> Path:
        """Returns the place for the events of a project; without one, for those of this computer."""
        name = "local" if project is None else "on-" + "".join(letter if letter.isalnum() else "_" for letter in project)
        return self.directory / "events" / f"{name}.jsonl"

    def count_finished(self, run: int, clone: int) -> int:
        """Counts the generations of a clone up to the first that is missing, damaged, or does not continue the one before."""
        number = 0
        while self.is_finished(Generation(run, clone, number)):
            number += 1
        return number

    def is_finished(self, generation: Generation) -> bool:
        try:
            with np.load(self.end_of(generation)) as end:
                recorded = [str(end[name]) for name in ("system_sha256", "start_sha256", "frames_sha256")]
            files = (self.system, self.start_of(generation), self.trajectory(generation))
            return recorded == [hashlib.sha256(file.read_bytes()).hexdigest() for file in files]
        except (FileNotFoundError, EOFError, KeyError, ValueError, zipfile.BadZipFile):
            return False

    def chains(self) -> Iterator[list[Generation]]:
        """Yields the finished generations of each clone that has some."""
        clones = sorted((int(path.parent.name[3:]), int(path.name[5:])) for path in self.directory.glob("run*[0-9]/clone*[0-9]"))
        for run, clone in clones:
            if count := self.count_finished(run, clone):
                yield [Generation(run, clone, number) for number in range(count)]
