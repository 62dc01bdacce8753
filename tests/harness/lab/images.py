"""Images of programs that are installed on this machine, since a lab can download none.

    import_programs(engine, "pooler", "pgbouncer")
    import_postgres(engine)
    lab.service("db", image="postgres", script=POSTGRES)

Each image also has busybox with its commands, and the user `nobody`.
"""

from __future__ import annotations

import io
import shutil
import subprocess
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.harness.lab.engines import BUSYBOX, Engine, gate

POSTGRES = """
mkdir -p /data; chown nobody /data; chmod 700 /data
if [ ! -e /data/PG_VERSION ]; then
  su nobody -c 'initdb --no-sync --no-locale --auth trust --username postgres /data' || exit
  echo 'host all all all trust' >>/data/pg_hba.conf
fi
exec su nobody -c 'exec postgres -D /data -h "*" -k /tmp'
"""
"""A script that runs a server with its data in /data. The user `postgres` needs no password."""
_ACCOUNTS = {
    "etc/passwd": b"root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/tmp:/bin/sh\n",
    "etc/group": b"root:x:0:\nnogroup:x:65534:\n",
}


def import_programs(
    engine: Engine, image: str, *programs: str | Path, folders: Sequence[Path] = ()
) -> None:
    """Give `engine` an image with these programs, their libraries, and whole `folders`.

    A program is a path, or a name on PATH. All files keep their paths. The image's PATH has the
    programs' folders.
    """
    paths = [Path(shutil.which(program) or program) for program in programs]
    contents = [path for folder in folders for path in folder.rglob("*") if path.is_file()]
    modules = [path for path in contents if path.suffix == ".so"]
    commands = subprocess.check_output([BUSYBOX, "--list"], text=True).split()
    archive = engine.root / f"{image}.tar"
    with tarfile.open(archive, "w", dereference=True) as tar:
        for folder, mode in (("bin", 0o755), ("etc", 0o755), ("run", 0o755), ("tmp", 0o1777)):
            entry = tarfile.TarInfo(folder)
            entry.type, entry.mode = tarfile.DIRTYPE, mode
            tar.addfile(entry)
        for name, data in _ACCOUNTS.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))
        tar.add(BUSYBOX, "bin/busybox")
        for command in sorted(set(commands) - {"busybox"}):
            entry = tarfile.TarInfo(f"bin/{command}")
            entry.type, entry.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(entry)
        for path in sorted({*paths, *contents, *_libraries(*paths, *modules)}):
            tar.add(path)
    search_path = ":".join([*dict.fromkeys(str(path.parent) for path in paths), "/bin"])
    engine.docker("import", "--change", f"ENV PATH={search_path}", str(archive), image, timeout=180)
    archive.unlink()


def require_postgres() -> Path:
    """Return the folder of the installed PostgreSQL. Without one, skip or fail as `gate` does."""
    servers = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    gate(None if servers else "Debian's package postgresql is not installed")
    return servers[-1].parents[1]


def import_postgres(engine: Engine) -> None:
    """Give `engine` the image `postgres`, with the server and its usual clients."""
    home = require_postgres()
    names = ("postgres", "initdb", "pg_ctl", "pg_isready", "pg_dump", "psql", "pgbench")
    modules = (home / "lib" / name for name in ("plpgsql.so", "dict_snowball.so"))
    programs = [*(home / "bin" / name for name in names), *modules]
    folders = (Path("/usr/share/postgresql", home.name), Path("/usr/share/zoneinfo/Etc"))
    import_programs(engine, "postgres", *programs, folders=folders)


def _libraries(*programs: Path) -> Iterator[Path]:
    listed = subprocess.run(["ldd", *programs], capture_output=True, text=True).stdout
    return (Path(word) for word in listed.split() if word[0] == "/" and word[-1] != ":")
