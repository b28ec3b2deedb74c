"""Builds and tests the release archives and wheels in ``target/dist``, and writes their checksums.

Usage: ``cargo xtask release [PROCESSOR...]``

The binaries run on any Linux with glibc 2.28 or newer (manylinux 2.28), because Zig links them
against that version regardless of this host's glibc. Zig and the other tools are installed from PyPI
into a virtual environment in the target directory. For cross-compilation, rustup adds the target's
standard library.
"""

from __future__ import annotations

import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import venv
import zipfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
GLIBC = "2.28"
TOOLS = ["maturin==1.16.0", "ziglang==0.17.1", "cargo-zigbuild==0.24.1", "swig==4.5.1", "zopflipy==1.14"]
PROCESSORS = ["x86_64", "aarch64"]


def main() -> None:
    processors = sys.argv[1:] or [platform.machine()]
    if not set(processors) <= set(PROCESSORS):
        raise SystemExit(f"the processors are {' and '.join(PROCESSORS)}")
    target = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
    enter_environment(target / "python" / "release")
    import release_checks

    dist = target / "dist"
    shutil.rmtree(dist, ignore_errors=True)
    dist.mkdir()
    for processor in processors:
        archive, wheel = package(build(processor, target), processor, dist)
        if processor == platform.machine():
            release_checks.check(archive, wheel)
        else:
            print(f"{processor}: not tested, because this host cannot run it")
    # Only a release that has passed gets its checksums.
    files = sorted(dist.iterdir())
    (dist / "SHA256SUMS").write_text("".join(f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in files))
    for path in files:
        print(f"{path.stat().st_size / 1e6:5.1f} MB  {path}")


def enter_environment(tools: Path) -> None:
    """Installs the tools, and starts this script again with the Python that has them."""
    if Path(sys.prefix) != tools:
        if not (tools / "bin" / "pip").exists():
            venv.create(tools, with_pip=True)
        run([str(tools / "bin" / "pip"), "install", "--quiet", "--disable-pip-version-check", *TOOLS])
        os.execv(tools / "bin" / "python", [str(tools / "bin" / "python"), __file__, *sys.argv[1:]])
    # Tools start each other by name.
    os.environ["PATH"] = os.pathsep.join([str(tools / "bin"), os.environ["PATH"]])


def build(processor: str, target: Path) -> Path:
    """Builds the program and the libraries; returns their directory."""
    triple = f"{processor}-unknown-linux-gnu"
    if processor != platform.machine():
        run(["rustup", "target", "add", triple])
    os.environ["PYO3_NO_PYTHON"] = "1"
    # Link-time optimisation removes the duplicates of generic functions, which makes the downloads
    # smaller. It is not in the release profile, because it would slow down `cargo install`.
    os.environ["CARGO_PROFILE_RELEASE_LTO"] = "fat"
    packages = [f"--package={name}" for name in ("muster", "muster-capi", "muster-python")]
    run(["cargo-zigbuild", "zigbuild", "--release", "--locked", "--target", f"{triple}.{GLIBC}", *packages, *size_options()])
    return target / triple / "release"


def size_options() -> list[str]:
    """Returns cargo's options that minimise the size of the packages which the release profile already optimises for size."""
    small = re.findall(r'^(muster[\w-]*)\.opt-level = "s"$', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)
    return [f'--config=profile.release.package.{name}.opt-level="z"' for name in small]


def package(built: Path, processor: str, dist: Path) -> tuple[Path, Path]:
    """Packs what was built; returns the archive and the wheel."""
    import archive
    import backend

    compiler = [sys.executable, "-m", "ziglang", "cc", "-target", f"{processor}-linux-gnu.{GLIBC}"]
    packed = archive.pack(built / "muster", processor, dist, compiler)
    # maturin looks for its settings there.
    os.chdir(Path(__file__).parents[1])
    backend.place_binary(str(built / "muster"))
    tag = f"manylinux_{GLIBC.replace('.', '_')}_{processor}"
    wheel = dist / backend.pack(str(built / "lib_core.so"), str(dist), tag)
    recompress(wheel)
    return packed, wheel


def recompress(wheel: Path) -> None:
    """Rewrites the wheel with Zopfli, which is slow but compresses a few percent better than zlib."""
    import zopfli

    draft = wheel.with_suffix(".new")
    with zipfile.ZipFile(wheel) as source, zopfli.ZipFile(draft, "w", iterations=2) as target:
        for entry in source.infolist():
            target.writestr(entry, source.read(entry))
    draft.replace(wheel)


def run(words: list[str]) -> None:
    """Runs a command that has to succeed."""
    if subprocess.run(words, cwd=ROOT, check=False).returncode != 0:
        raise SystemExit(f"{words[0]} failed")


if __name__ == "__main__":
    main()
