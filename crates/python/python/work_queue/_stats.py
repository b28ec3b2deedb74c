"""Queue statistics with Work Queue's field names."""

from __future__ import annotations

import json
from typing import Mapping

from muster._core import empty_stats

_EMPTY = json.loads(empty_stats())


class Stats:
    """Work Queue's statistics. Fields that Muster does not measure are 0: send and receive times,
    bandwidth, and the workers' memory, disk and GPUs.
    """

    def __init__(self, known: Mapping[str, float]) -> None:
        self.__dict__.update(_EMPTY, **known)

    def __getattr__(self, name: str) -> float:
        # This method tells type checkers that all fields are numbers.
        raise AttributeError(f"statistics have no field {name!r}")

    def __repr__(self) -> str:
        told = ", ".join(f"{name}={value}" for name, value in vars(self).items() if value)
        return f"<Stats {told}>"
