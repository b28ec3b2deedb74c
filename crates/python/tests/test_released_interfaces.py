"""Every released command, option and Python name still exists. `tests/compat/README.md` describes the lists."""

import inspect
import pkgutil
import re
from pathlib import Path

from conftest import shell

LISTS = Path(__file__).resolve().parents[3] / "tests/compat"


def test_released_commands_take_their_options():
    lines = (LISTS / "commands.txt").read_text().splitlines()

    assert [name for line in lines for name in missing_options(line)] == []
    assert missing_options("muster run: --jobs --never-released") == ["muster run --never-released"]


def test_released_python_names_take_their_arguments():
    lines = (LISTS / "python.txt").read_text().splitlines()

    assert [line for line in lines if not is_offered(*line.split())] == []
    assert not any(is_offered(*line) for line in [["muster.gone"], ["muster.Queue.wait", "gone"], ["muster.Queue.wait", "gone="]])


def missing_options(line):
    command, names = line.split(":", 1)
    text = shell(f"{command} --help").stdout
    shown = set(" ".join(re.findall(r"(?m)^ {2,6}(-[\w-]+(?:, --[\w-]+)?)", text)).replace(",", "").split())

    def exists(name):
        if not name.startswith("-"):
            return name in text
        # A hidden alias is not in the help, but the parser knows it.
        return name in shown or "unexpected argument" not in shell(f"{command} {name} --help || true").stderr

    return [f"{command} {name}" for name in names.split() if not exists(name)]


def is_offered(path, *arguments):
    try:
        member = pkgutil.resolve_name(path)
    except AttributeError:
        return False
    if not arguments:
        return True
    parameters = inspect.signature(getattr(member, "__func__", member)).parameters
    ordered = [name for name, parameter in parameters.items() if name != "self" and parameter.kind < parameter.VAR_POSITIONAL]
    positional = [name for name in arguments if not name.endswith("=")]
    return ordered[: len(positional)] == positional and all(name.rstrip("=") in parameters for name in arguments)
