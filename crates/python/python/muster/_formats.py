"""Placeholders that format the value of a parameter, such as ``{t:.2f}`` and ``{name!r}``."""

from __future__ import annotations

import datetime
import os
import re
from typing import Any, Iterable, Mapping, Sequence

#: Matches a name with a conversion or format. Braces after ``$`` belong to the shell.
_FIELD = re.compile(r"(?<!\$)\{(([^{}!:]+)(?:!([rsa]))?(?::([^{}]+))?)\}")
#: Matches the standard format specifications for numbers and strings. Anything else, for example
#: ``{a: 1}`` or ``{a:.b}``, is treated as code in another language.
_STANDARD = re.compile(r"(?:[^{}]?[<>=^])?[-+]?z?#?0?\d*[,_]?(?:\.\d+)?[bcdeEfFgGnosxX%]?")
_CONVERSIONS = {"r": repr, "s": str, "a": ascii}


def find_formats(texts: Iterable[str], rows: Sequence[Mapping[Any, Any]]) -> list[str]:
    """Returns the text between the braces of each placeholder that formats a parameter."""
    values = {str(name): value for name, value in rows[0].items()} if rows else {}
    found: dict[str, None] = {}
    for text in texts:
        for inside, name, conversion, spec in _FIELD.findall(text):
            is_date = isinstance(values.get(name), (datetime.date, datetime.time)) and "%" in spec
            if name in values and (conversion or spec) and (is_date or _STANDARD.fullmatch(spec)):
                found[inside] = None
    return list(found)


def format_values(formats: Iterable[str], values: Mapping[str, Any]) -> list[str]:
    """Returns the text of each of these placeholders for one task.

    :raises ValueError: if a value does not have such a format.
    """
    texts = []
    for inside in formats:
        _, name, conversion, spec = _FIELD.findall(f"{{{inside}}}")[0]
        value = os.fspath(values[name]) if isinstance(values[name], os.PathLike) else values[name]
        try:
            texts.append(format(_CONVERSIONS[conversion](value) if conversion else value, spec))
        except (TypeError, ValueError) as error:
            raise ValueError(f"{{{inside}}} cannot be filled with {value!r}: {error}") from None
    return texts
