"""What a lab needs to have a Docker Hub with the images that examples/shop names.

    python -m tests.harness.lab.hub

This writes .run/hub, with the storage of a registry and the program that serves it. It needs root,
Debian 12's packages docker-registry, postgresql and python3, conda-forge's traefik, and pip's
index. Tests can then use the directory also under scripts/debian.sh, which hides those programs.

The images have this machine's versions of the programs, whatever their tags say. Of the official
images' conventions they have only those that the example uses.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.harness.lab.engines import Engine, Host, Lan, require_engine, wait_until
from tests.harness.lab.images import import_postgres, import_programs
from tests.harness.lab.process import ROOT

HUB = ROOT / ".run/hub"
SHOP = "shop.example.com"
REGISTRIES = {"hub": "registry-1.docker.io", "registry": "registry.example.com"}
LOGIN = {"REGISTRY_USER": "ci", "REGISTRY_PASSWORD": "quince"}
HTPASSWD = "ci:$2b$04$rgbs9ctBE0GrMu7cyt2Mj.PHBnlvuxcXZWJFfJWmNz7PPDN2mJ.MK"
_POSTGRES_ENTRYPOINT = """
[ "$1" = postgres ] || exec "$@"
mkdir -p "$PGDATA" /var/run/postgresql
chown nobody "$PGDATA" /var/run/postgresql
if [ ! -e "$PGDATA/PG_VERSION" ]; then
  su nobody -c 'initdb --no-sync --no-locale -E UTF8 -U postgres --pwfile $POSTGRES_PASSWORD_FILE'
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
  echo "create database $POSTGRES_DB" | su nobody -c 'postgres --single postgres'
fi
exec su nobody -c 'exec postgres -h "*"'
"""
_DOCKERFILES = {
    "traefik:3.7": 'FROM traefik\nENTRYPOINT ["traefik"]',
    "postgres:17": """FROM postgres
        COPY entrypoint /
        ENV PGDATA=/var/lib/postgresql/data
        VOLUME /var/lib/postgresql/data
        STOPSIGNAL SIGINT
        ENTRYPOINT ["/bin/sh", "-e", "/entrypoint"]
        CMD ["postgres"]""",
    # The lab has no index, so pip must find the application's requirements already installed.
    "python:3.13-slim": """FROM python
        COPY wheels /wheels
        ENV PATH=/usr/local/bin:/usr/bin:/bin PIP_NO_INDEX=1
        RUN rm /usr/lib/python3*/EXTERNALLY-MANAGED && ln -s python3 /usr/bin/python \\
            && python $(echo /wheels/pip-*.whl)/pip install /wheels/*.whl""",
}
# Wheels link to these, and Python itself does not. glibc loads libgcc_s when a thread exits.
_WHEEL_LIBRARIES = (
    "libdl.so.2",
    "libgcc_s.so.1",
    "libpthread.so.0",
    "libresolv.so.2",
    "librt.so.1",
)


def serve(host: Host, folder: Path, storage: Path, address: str, settings: str = "") -> None:
    """Start a registry on `host`, and wait until it listens. Its settings and log go to `folder`.

    `settings` are further lines of its YAML file, which continue the section `http`.
    """
    config, log = folder / f"{host.name}.yml", folder / f"{host.name}.log"
    config.write_text(
        f"version: 0.1\nstorage: {{filesystem: {{rootdirectory: {storage}}}}}\n"
        f"http:\n  addr: '{address}'\n{settings}"
    )
    with log.open("w") as output:
        command = [str(HUB / "docker-registry"), "serve", str(config)]
        host.popen(command, stdout=output, stderr=output)
    wait_until("the registry listens", lambda: "listening on" in log.read_text(), 60)


def serve_registries(lan: Lan, folder: Path, hosts: Sequence[str]) -> None:
    """Start the hub and the example's private registry, for a swarm of `hosts`.

    Writes the files `hosts`, `cert.pem` and `key.pem` for all of the example's names into `folder`.
    """
    cert, key = folder / "cert.pem", folder / "key.pem"
    names = ",".join(f"DNS:{name}" for name in (SHOP, *REGISTRIES.values()))
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=lab"
    options = ["-addext", f"subjectAltName={names}", "-out", str(cert), "-keyout", str(key)]
    subprocess.run([*request.split(), *options], check=True, capture_output=True)
    records = {name: f"{name} {SHOP} swarm.example.com" for name in hosts} | REGISTRIES
    lines = [f"{lan.host(name).ip} {record}\n" for name, record in records.items()]
    (folder / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))
    (folder / "htpasswd").write_text(HTPASSWD)
    tls = f"  tls: {{certificate: {cert}, key: {key}}}\n"
    login = f"auth: {{htpasswd: {{realm: lab, path: {folder / 'htpasswd'}}}}}\n"
    serve(lan.host("hub"), folder, HUB / "storage", ":443", tls)
    serve(lan.host("registry"), folder, folder / "storage", ":443", tls + login)


def _import_python(engine: Engine, wheels: Path) -> None:
    python = Path("/usr/bin/python3")
    name = python.resolve().name
    wanted = ("pip", "--requirement", str(ROOT / "examples/shop/app/requirements.txt"))
    options = ("--quiet", "--only-binary=:all:", f"--python-version={name.removeprefix('python')}")
    download = [sys.executable, "-m", "pip", "download", *options, f"--dest={wheels}", *wanted]
    subprocess.run(download, check=True)
    libraries = (next(Path("/lib").glob(f"*-linux-gnu/{file}")) for file in _WHEEL_LIBRARIES)
    import_programs(engine, "python", python, *libraries, folders=[Path("/usr/lib", name)])


def has_hub() -> bool:
    """Whether `HUB` has been written, with all the images that are needed now."""
    library = HUB / "storage/docker/registry/v2/repositories/library"
    return all(
        (library / image.replace(":", "/_manifests/tags/")).exists() for image in _DOCKERFILES
    )


def write_hub() -> None:
    """Write the directory `HUB` anew. Its `storage` appears only when it is complete."""
    require_engine("docker-registry", "traefik")
    shutil.rmtree(HUB, ignore_errors=True)
    HUB.mkdir(parents=True)
    shutil.copy(str(shutil.which("docker-registry")), HUB)
    with tempfile.TemporaryDirectory() as name, Engine("builder") as engine:
        context = Path(name)
        serve(engine.host, HUB, HUB / "partial", "127.0.0.1:5000")
        (context / "entrypoint").write_text(_POSTGRES_ENTRYPOINT)
        _import_python(engine, context / "wheels")
        import_postgres(engine)
        import_programs(engine, "traefik", "traefik", "env")  # ldd names the loader only for env
        for image, dockerfile in _DOCKERFILES.items():
            tag = f"127.0.0.1:5000/library/{image}"
            (context / "Dockerfile").write_text(dockerfile)
            engine.docker("build", "--network=none", "--tag", tag, name, timeout=300)
            engine.docker("push", tag, timeout=300)
    (HUB / "partial").rename(HUB / "storage")


if __name__ == "__main__":
    write_hub()
