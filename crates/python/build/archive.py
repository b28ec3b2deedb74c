"""Builds the release archive with the binary and C libraries, for hosts without Rust or Python.

Used by ``cargo xtask release``.
"""

from __future__ import annotations

import platform
import re
import subprocess
import tarfile
import tempfile
from pathlib import Path

import libraries

ROOT = Path(__file__).resolve().parents[3]
#: Where each shell looks for completions below a prefix such as ``/usr/local``.
COMPLETIONS = {
    "bash": "share/bash-completion/completions/muster",
    "zsh": "share/zsh/site-functions/_muster",
    "fish": "share/fish/vendor_completions.d/muster.fish",
}


def pack(program: Path, processor: str, packages: Path, compiler: list[str]) -> Path:
    """Writes an archive with the binary, man pages, completions and libraries. Returns its path."""
    package = subprocess.run(["cargo", "pkgid", "--package", "muster"], cwd=ROOT, check=True, capture_output=True, text=True).stdout
    version = re.split("[#@]", package.strip())[-1]
    name = f"muster-{version}-{processor}-linux"
    with tempfile.TemporaryDirectory() as temporary:
        place = Path(temporary)
        describe(program, processor, place)
        libraries.lay_out(program.parent, place, version, compiler)
        (place / "bin").mkdir()
        for command in ["work_queue_worker", "work_queue_status", "work_queue_factory"]:
            (place / "bin" / command).symlink_to("muster")
        archive = packages / f"{name}.tar.gz"
        with tarfile.open(archive, "w:gz") as packed:
            packed.add(program, f"{name}/bin/muster", filter=of_root)
            packed.add(place, name, filter=of_root)
            for document in ["README.md", "CHANGELOG.md", "SECURITY.md", "LICENSE-MIT", "LICENSE-APACHE", "docs"]:
                packed.add(ROOT / document, f"{name}/share/doc/muster/{document}", filter=of_root)
            for file in sorted((ROOT / "examples" / "first-steps").iterdir()):
                if file.is_file() and file.suffix != ".out":
                    packed.add(file, f"{name}/share/doc/muster/first-steps/{file.name}", filter=of_root)
    return archive


def describe(program: Path, processor: str, place: Path) -> None:
    """Runs the binary to generate its man pages and shell completions under ``place``."""
    # A binary for another architecture cannot run here.
    runs_here = processor == platform.machine()
    words = [str(program)] if runs_here else ["cargo", "run", "--quiet", "--package", "muster", "--"]
    pages = place / "share" / "man" / "man1"
    pages.mkdir(parents=True)
    subprocess.run([*words, "man", str(pages)], cwd=ROOT, check=True)
    for shell, path in COMPLETIONS.items():
        script = subprocess.run([*words, "completions", shell], cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
        (place / path).parent.mkdir(parents=True)
        (place / path).write_bytes(script)


def of_root(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """Resets an entry's owner to root, so that the user who unpacks the archive owns the files."""
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = "root"
    return entry
