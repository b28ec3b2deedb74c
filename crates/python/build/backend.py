"""The build backend: compiles the extension and the ``muster`` binary in one cargo invocation, and
packs them into a wheel with the Python packages.

The wheel includes the binary because an embedded federation needs it for foremen and workers. To
skip compilation, set ``MUSTER_BIN`` and ``MUSTER_EXTENSION`` to prebuilt files, as ``cargo xtask
test`` does. maturin writes the metadata and links editable installations.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import zipfile
from pathlib import Path
from typing import Any, Iterator, TextIO

from maturin import *  # noqa: F401,F403 - the hooks that are not replaced below
from maturin import build_editable as _build_editable
from maturin import prepare_metadata_for_build_wheel as _write_metadata

HERE = Path(__file__).resolve().parent.parent
SOURCES = HERE / "python"
BINARY = SOURCES / "muster" / "bin" / "muster"
CARGO = os.environ.get("CARGO", "cargo")
#: What is compiled: the binary, and the extension.
SELECTION = ["--package", "muster", "--package", "muster-python"]
#: The build prerequisites, for error messages.
NEEDS = "it needs Rust (https://rustup.rs) and a C compiler"
#: Seconds between progress messages.
INTERVAL = 10.0


def build_wheel(directory: str, config_settings: Any = None, metadata_directory: str | None = None) -> str:
    """Writes the wheel into a directory, and returns its name."""
    binary, extension = os.environ.get("MUSTER_BIN"), os.environ.get("MUSTER_EXTENSION")
    if not binary or not extension:
        built_binary, built_extension = compile_all()
        binary, extension = binary or built_binary, extension or built_extension
    place_binary(binary)
    return pack(extension, directory)


def build_editable(directory: str, config_settings: Any = None, metadata_directory: str | None = None) -> str:
    """As :func:`build_wheel`, for an installation that refers to the sources."""
    place_binary(os.environ.get("MUSTER_BIN") or compile_all()[0])
    return str(_build_editable(directory, config_settings, metadata_directory))


def compile_all() -> tuple[str, str]:
    """Compiles the binary and the extension; returns where they are."""
    if shutil.which(CARGO) is None:
        raise SystemExit(f"muster cannot be compiled without {CARGO}: {NEEDS}")
    found: dict[str, str] = {}
    with _terminal() as terminal:
        begun = time.monotonic()
        count = count_packages()
        print(f"muster: compiling {count} packages; this takes some minutes, and less the next time", file=terminal, flush=True)
        arguments = [CARGO, "build", "--release", *SELECTION, "--message-format=json-render-diagnostics"]
        with subprocess.Popen(arguments, cwd=HERE, stdout=subprocess.PIPE, text=True) as cargo:
            assert cargo.stdout is not None
            said, done = begun, set()
            for line in cargo.stdout:
                message = json.loads(line) if line.startswith("{") else {}
                if message.get("reason") != "compiler-artifact":
                    continue
                done.add(message["package_id"])
                name = message["target"]["name"]
                if time.monotonic() - said >= INTERVAL:
                    said = time.monotonic()
                    text = f"muster: {len(done)} of {count} packages compiled in {said - begun:.0f} s, the last was {name}"
                    print(text, file=terminal, flush=True)
                if message.get("executable"):
                    found[name] = message["executable"]
                elif name == "_core":
                    found[name] = next(path for path in message["filenames"] if path.endswith(".so"))
        if cargo.returncode != 0:
            raise SystemExit(f"muster cannot be compiled: {NEEDS}")
        print(f"muster: compiled in {time.monotonic() - begun:.0f} s", file=terminal, flush=True)
    return found["muster"], found["_core"]


def count_packages() -> int:
    """Returns the number of packages that are compiled."""
    words = [CARGO, "tree", *SELECTION, "--edges", "normal,build", "--prefix", "none", "--no-dedupe", "--format", "{p}"]
    told = subprocess.run(words, cwd=HERE, capture_output=True, text=True, check=False).stdout
    # Compare only names and versions, because the rest of a package's line varies.
    return len({" ".join(line.split()[:2]) for line in told.splitlines() if line})


@contextlib.contextmanager
def _terminal() -> Iterator[TextIO]:
    """The terminal of the user, because pip hides the output of builds."""
    try:
        terminal = open("/dev/tty", "w", encoding="utf-8")
    except OSError:
        yield sys.stderr
        return
    with terminal:
        # Below the line that pip writes to.
        print(file=terminal)
        yield terminal


def place_binary(binary: str) -> None:
    """Puts the binary into the package."""
    BINARY.parent.mkdir(exist_ok=True)
    draft = BINARY.with_name(".muster.new")
    _copy_stripped(binary, draft)
    draft.chmod(0o755)
    draft.replace(BINARY)


def _copy_stripped(source: str, target: Path) -> None:
    """Copies a binary without its debug information, which is most of its size."""
    shutil.copyfile(source, target)
    strip = shutil.which("strip")
    if strip is not None:
        # A binary for another architecture stays unstripped.
        subprocess.run([strip, str(target)], check=False, stderr=subprocess.DEVNULL)


def pack(extension: str, directory: str, platform: str | None = None) -> str:
    """Writes the wheel around an extension, and returns its name.

    :param platform: The last part of its tag, such as ``manylinux_2_28_x86_64``; by default this host's.
    """
    with tempfile.TemporaryDirectory() as draft:
        info = Path(draft) / _write_metadata(draft)
        tags = info / "WHEEL"
        if platform is not None:
            lines = tags.read_text().splitlines()
            kept = [line for line in lines if not line.startswith("Tag: ")]
            tag = next(line for line in lines if line.startswith("Tag: ")).rpartition("-")[0]
            tags.write_text("\n".join([*kept, f"{tag}-{platform}", ""]))
        files = {path.relative_to(draft).as_posix(): path for path in info.rglob("*") if path.is_file()}
        for package in ("muster", "work_queue"):
            for path in (SOURCES / package).rglob("*"):
                if path.is_file() and path.suffix not in (".pyc", ".so"):
                    files[path.relative_to(SOURCES).as_posix()] = path
        module = Path(draft) / "_core.abi3.so"
        _copy_stripped(extension, module)
        files["muster/_core.abi3.so"] = module
        tag = next(line.split()[1] for line in tags.read_text().splitlines() if line.startswith("Tag: "))
        name = f"{info.name[: -len('.dist-info')]}-{tag}.whl"
        record = f"{info.name}/RECORD"
        files.pop(record, None)
        lines = []
        # Tests install a large debug build many times, and compressing that takes long.
        is_for_tests = "MUSTER_EXTENSION" in os.environ
        method = zipfile.ZIP_STORED if is_for_tests else zipfile.ZIP_DEFLATED
        with zipfile.ZipFile(Path(directory) / name, "w", method) as wheel:
            for place, path in sorted(files.items()):
                digest = base64.urlsafe_b64encode(hashlib.sha256(path.read_bytes()).digest()).rstrip(b"=").decode()
                lines.append(f"{place},sha256={digest},{path.stat().st_size}\n")
                wheel.write(path, place)
            wheel.writestr(record, "".join(lines) + f"{record},,\n")
        return name
