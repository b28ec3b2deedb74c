"""Builds packages for other hosts: ``python crates/python/build/wheels.py [--program] [PROCESSOR...]``, by default wheels for x86_64
and aarch64. With ``--program``, archives of the program and the C libraries.

They run on every Linux with glibc 2.28 or newer (manylinux 2.28). Zig links them against that glibc, whatever this host has; it is
installed from PyPI into an environment below the target directory, as are maturin and SWIG. rustup adds the standard library of another processor.
The wheels are in ``target/wheels``, the archives in ``target/packages``, and beside them the debug information of what they carry.
"""

from __future__ import annotations

import os
import subprocess
import sys
import venv
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
GLIBC = "2.28"
TOOLS = ["maturin==1.16.0", "ziglang==0.17.1", "cargo-zigbuild==0.24.1", "swig==4.5.1"]


def main() -> None:
    """Builds one package for each processor."""
    wants_program = "--program" in sys.argv[1:]
    processors = [word for word in sys.argv[1:] if word != "--program"] or ["x86_64", "aarch64"]
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
    tools = target / "python" / "wheels"
    if Path(sys.prefix) != tools:
        # Once more, by the Python that has the tools.
        if not (tools / "bin" / "pip").exists():
            venv.create(tools, with_pip=True)
        run([str(tools / "bin" / "pip"), "install", "--quiet", "--disable-pip-version-check", *TOOLS], {})
        os.execv(tools / "bin" / "python", [str(tools / "bin" / "python"), __file__, *sys.argv[1:]])
    sys.path.insert(0, str(Path(__file__).parent))
    for processor in processors:
        print(f"{processor}: {package_program(processor, target) if wants_program else package_wheel(processor, target)}")


def package_program(processor: str, target: Path) -> Path:
    """Builds the program for a processor and packs it; returns where the archive is."""
    import archive

    built = build(processor, target, ["muster", "muster-capi"])
    compiler = [sys.executable, "-m", "ziglang", "cc", "-target", f"{processor}-linux-gnu.{GLIBC}"]
    packed = archive.pack(built / "muster", processor, target, compiler)
    move_debug_information(built, ["muster", "libmuster.so"], packed.parent, processor)
    return packed


def package_wheel(processor: str, target: Path) -> Path:
    """Builds the wheel for a processor; returns where it is."""
    import backend

    built = build(processor, target, ["muster", "muster-python"])
    # maturin looks for its settings there.
    os.chdir(Path(__file__).parents[1])
    wheels = target / "wheels"
    wheels.mkdir(exist_ok=True)
    backend._place(str(built / "muster"))
    platform = f"manylinux_{GLIBC.replace('.', '_')}_{processor}"
    wheel = wheels / backend.pack(str(built / "lib_core.so"), str(wheels), platform)
    move_debug_information(built, ["muster", "lib_core.so"], wheels, processor)
    return wheel


def move_debug_information(built: Path, names: list[str], place: Path, processor: str) -> None:
    """Moves the debug information of what was built beside its package."""
    for name in names:
        if (built / f"{name}.dwp").exists():
            (built / f"{name}.dwp").replace(place / f"{name}-{processor}.dwp")


def build(processor: str, target: Path, packages: list[str]) -> Path:
    """Builds packages of the workspace for a processor; returns the directory of what was built."""
    triple = f"{processor}-unknown-linux-gnu"
    installed = subprocess.run(["rustup", "target", "list", "--installed"], capture_output=True, text=True, check=False).stdout
    if triple not in installed.split():
        run(["rustup", "target", "add", triple], {})
    # Tools start each other by name.
    os.environ["PATH"] = os.pathsep.join([str(Path(sys.prefix) / "bin"), os.environ["PATH"]])
    environment = {
        # The debug information is a file of its own; the programs have none.
        "CARGO_PROFILE_RELEASE_SPLIT_DEBUGINFO": "packed",
        "CARGO_PROFILE_RELEASE_STRIP": "symbols",
        "PYO3_NO_PYTHON": "1",
    }
    words = ["cargo-zigbuild", "zigbuild", "--release", "--target", f"{triple}.{GLIBC}"]
    run([*words, *(word for package in packages for word in ("--package", package))], environment)
    return target / triple / "release"


def run(words: list[str], more: dict[str, str]) -> None:
    """Runs a command that has to succeed."""
    if subprocess.run(words, cwd=ROOT, env={**os.environ, **more}, check=False).returncode != 0:
        raise SystemExit(f"{words[0]} failed")


if __name__ == "__main__":
    main()
