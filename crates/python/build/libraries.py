"""Installs the C libraries, headers, and Perl and Lua packages under a relocatable prefix."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
SOURCES = ROOT / "crates" / "capi"
#: System libraries that the static library needs with glibc before 2.34.
SYSTEM_LIBRARIES = "-lpthread -ldl -lrt -lutil -lm"


def lay_out(built: Path, prefix: Path, version: str, compiler: list[str]) -> None:
    """Populates ``prefix`` from cargo's output in ``built``. ``compiler`` must target the same
    architecture.
    """
    shutil.copytree(SOURCES / "include", prefix / "include")
    lib = prefix / "lib"
    (lib / "pkgconfig").mkdir(parents=True)
    for name in ["libmuster.so", "libmuster.a"]:
        shutil.copy(built / name, lib)
    # A linker script. Work Queue applications link statically, so they need no library search path.
    (lib / "libwork_queue.a").write_text(f"GROUP ( -l:libmuster.a -ldttools {SYSTEM_LIBRARIES} )\n")
    (lib / "pkgconfig" / "muster.pc").write_text(
        "prefix=${pcfiledir}/../..\n"
        "Name: muster\n"
        "Description: Run a program thousands of times, on this host and on clusters\n"
        f"Version: {version}\n"
        "Cflags: -I${prefix}/include\n"
        "Libs: -L${prefix}/lib -Wl,-rpath,${prefix}/lib -lmuster\n"
        f"Libs.private: {SYSTEM_LIBRARIES}\n"
    )
    build_dttools(lib / "libdttools.a", version, compiler)
    add_languages(prefix / "share" / "muster", version)
    shutil.copytree(ROOT / "examples" / "languages", prefix / "share" / "doc" / "muster" / "examples")
    for page in ["guides/c.md", "guides/perl.md", "guides/lua.md", "guides/from-work-queue.md"]:
        shutil.copy(ROOT / "docs" / page, prefix / "share" / "doc" / "muster")


def build_dttools(archive: Path, version: str, compiler: list[str]) -> None:
    """Compiles the helper functions that Work Queue applications call."""
    options = ["-O2", "-g0", "-fPIC", "-Wall", "-Werror", f'-DMUSTER_VERSION="{version}"', f"-I{SOURCES / 'include' / 'cctools'}"]
    with tempfile.TemporaryDirectory() as objects:
        for source in (SOURCES / "dttools").glob("*.c"):
            subprocess.run([*compiler, *options, "-c", source, "-o", f"{objects}/{source.stem}.o"], check=True)
        subprocess.run(["ar", "rcs", archive, *sorted(Path(objects).iterdir())], check=True)


def add_languages(place: Path, version: str) -> None:
    """Writes the package sources, including the SWIG bindings. Users compile them for their own
    interpreter.
    """
    shutil.copytree(SOURCES / "swig", place / "swig")
    shutil.copy(SOURCES / "install-language", place)
    for package, interface, module in [("Muster", "muster", "muster_core"), ("Work_Queue", "work_queue", "work_queue")]:
        perl = shutil.copytree(SOURCES / "perl" / package, place / "perl" / package)
        (perl / "Makefile.PL").write_text((SOURCES / "perl" / "Makefile.PL").read_text().replace("@VERSION@", version))
        swig(interface, "-perl5", "-outdir", perl / "lib", "-o", perl / f"{module}_wrap.c")
    lua = shutil.copytree(SOURCES / "lua", place / "lua")
    rockspec = (lua / "muster.rockspec").rename(lua / f"muster-{version}-1.rockspec")
    rockspec.write_text(rockspec.read_text().replace("@VERSION@", version))
    swig("muster", "-lua", "-nomoduleglobal", "-o", lua / "muster_core_wrap.c")


def swig(interface: str, *options: str | Path) -> None:
    """Runs SWIG for an interface file."""
    subprocess.run(["swig", "-DSWIGWORDSIZE64", "-Iinclude", "-Iinclude/cctools", *options, f"swig/{interface}.i"], cwd=SOURCES, check=True)
