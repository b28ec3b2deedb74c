"""Errors and warnings for parts of Work Queue that Muster does not have."""

from __future__ import annotations

import warnings

from muster._core import limitation


class Unsupported(NotImplementedError):
    """Raised for a Work Queue feature that Muster lacks. The message gives the reason and an
    alternative.
    """


def refuse(what: str, why: str | None = None) -> Unsupported:
    """Returns the error for a part that Muster does not have."""
    return Unsupported(f"{what} is not supported by Muster: {why or limitation(what)}")


_told: set[str] = set()


def tell(what: str, why: str | None = None) -> None:
    """Warns once about a call that is accepted but has another effect, or none."""
    if what not in _told:
        _told.add(what)
        warnings.warn(f"{what}: {why or limitation(what)}", UserWarning, stacklevel=3)
