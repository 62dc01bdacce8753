"""Read compose files with `docker compose config`, and the files and variables that they name."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from swarmctl.errors import CliError
from swarmctl.output import warn

Json = dict[str, Any]
MISSING_PROGRAM = (
    "swarmctl reads compose files with Docker Compose 2.26 or newer, and found neither the plugin "
    '"docker compose" nor such a "docker-compose" in PATH.\n'
    "Install the package docker-compose-plugin (Docker's repository) or docker-compose (Debian 13, "
    "conda-forge).\n"
    '"docker stack deploy" works without it, for files in the old version 3 format.'
)
_DEFAULT_FILES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
_PLUGIN_DIRECTORIES = ("/usr/local/lib", "/usr/local/libexec", "/usr/lib", "/usr/libexec")
_NEWER_FLAGS = ("--all-resources", "--no-env-resolution")  # Compose 2.26 works without them
# Without interpolation, Compose prints the values of included files' secrets under this key.
_VALUE_KEY = "x-#value"
_VALUE_LINES = re.compile(rf"^( +){_VALUE_KEY}:.*\n(?:\1 .*\n|\n)*", re.MULTILINE)
_LOG_LINE = re.compile(r'time="[^"]*" level=\w+ msg="(.*)"')


@dataclass(frozen=True)
class Project:
    """All that the conversion needs from the client's machine.

    `model` is the JSON of `docker compose config`, with `$$` read as `$`. `contents` has, by
    ("secret" or "config", key), the bytes of a file or variable, or a text that says why there are
    none; and by ("seccomp", path) the profiles. `relative_binds` has the absolute sources of binds
    that were written as relative paths, and whether they exist on this machine.
    """

    name: str
    model: Json
    contents: dict[tuple[str, str], bytes | str] = field(default_factory=dict)
    relative_binds: dict[str, bool] = field(default_factory=dict)


@dataclass(frozen=True)
class Source:
    """The compose files and how to read them. No `files`: Compose looks for `compose.yaml`.

    `stdin` is the content of the file `-`.
    """

    files: Sequence[str] = ()
    profiles: Sequence[str] = ()
    env_files: Sequence[str] = ()
    stdin: bytes = b""

    def arguments(self) -> list[str]:
        """Return Compose's global options for this source."""
        flags = {"--file": self.files, "--profile": self.profiles, "--env-file": self.env_files}
        return [f"{flag}={value}" for flag, values in flags.items() for value in values]

    def directory(self) -> Path:
        """Return the directory in which relative paths start and `.env` is."""
        files = self.files or os.environ.get("COMPOSE_FILE", "").split(os.pathsep)
        if named := [name for name in files if name not in ("", "-")]:
            return Path(named[0]).absolute().parent
        here = Path.cwd()
        above = () if self.files else (here, *here.parents)
        return next((d for d in above if any((d / name).exists() for name in _DEFAULT_FILES)), here)


def find_program() -> str | None:
    """Return the path of Docker Compose 2 or newer: docker's plugin, else the one in PATH."""
    home = os.environ.get("DOCKER_CONFIG") or os.path.expanduser("~/.docker")
    directories = [home, *(f"{directory}/docker" for directory in _PLUGIN_DIRECTORIES)]
    places = [f"{directory}/cli-plugins" for directory in directories]
    for place in (*places, *os.get_exec_path()):
        if path := shutil.which("docker-compose", path=place):
            with open(path, "rb") as file:
                if b"python" not in file.readline(200):  # version 1, which cannot write JSON
                    return path
    return None


def run_config(
    arguments: Sequence[str], stdin: bytes, *options: str, show_warnings: bool = True
) -> str:
    """Return the output of `docker-compose ARGUMENTS config OPTIONS`. Raises CliError."""
    program = find_program()
    if program is None:
        raise CliError(MISSING_PROGRAM)
    command = [program, *arguments, "config", *options]
    done = subprocess.run(command, input=stdin, capture_output=True, check=False)
    lines = [_message(line) for line in done.stderr.decode(errors="replace").splitlines()]
    # `docker stack deploy` required that key for years, and other tools that read the file may
    # still need it.
    text = "\n".join(line for line in lines if "`version` is obsolete" not in line)
    if (unknown := text.removeprefix("unknown flag: ").partition("\n")[0]) in _NEWER_FLAGS:
        rest = [[word for word in words if word != unknown] for words in (arguments, options)]
        return run_config(rest[0], stdin, *rest[1], show_warnings=show_warnings)
    if "no configuration file provided" in text:
        text = "no compose.yaml in this directory or above: name a file with --compose-file (-c)"
    if done.returncode:
        raise CliError(text or f"{program} ended with status {done.returncode}")
    if text and show_warnings:
        warn(text)
    return done.stdout.decode()


def _message(line: str) -> str:
    found = _LOG_LINE.fullmatch(line)
    return line if found is None else "warning: " + found[1].replace('\\"', '"')


def without_secrets(text: str) -> str:
    """Return the YAML of `docker compose config` without the values of secrets."""
    return _VALUE_LINES.sub("", text)


def parse_model(text: str) -> Json:
    """Parse the JSON of `docker compose config`, which writes each `$` as `$$`."""
    model: Json = json.loads(text.replace("$$", "$"))
    return model


def load(source: Source, name: str = "", *, find_relative_binds: bool = False) -> Project:
    """Read a project. Without `name`, that of the file or its directory counts. Raises CliError."""
    arguments = [*source.arguments(), "--all-resources"]
    if name:
        # Compose allows fewer names than stacks do. The conversion puts the stack's name back.
        plain = re.sub(r"[^a-z0-9_-]", "", name.lower()).lstrip("_-") or "stack"
        arguments.append(f"--project-name={plain}")
    model = parse_model(run_config(arguments, source.stdin, "--format=json"))
    _complete_bind_options(model)
    _complete_ipam_options(model, source, arguments)
    relative = {}
    if find_relative_binds and (binds := dict(_binds(model))):
        options = ("--format=json", "--no-path-resolution", "--no-env-resolution")
        try:
            raw = parse_model(run_config(arguments, source.stdin, *options, show_warnings=False))
        except CliError:  # some files need resolved paths, as for an `env_file`
            raw = {}
        written, inside = dict(_binds(raw)), f"{source.directory()}/"
        relative = {
            path: os.path.exists(path)
            for place, path in binds.items()
            if written.get(place, path) != path or (not raw and f"{path}/".startswith(inside))
        }
    contents = dict(_contents(model, source, arguments))
    return Project(name or model["name"], model, contents, relative)


def _complete_bind_options(model: Json) -> None:
    """Write `create_host_path` into the options of each bind for which Compose has left it out.

    Compose 2 leaves out the value false, and Compose 5 the value true. Not every build knows its
    version, so Compose is asked to print a short-form bind, for which the value is true.
    """
    services = (model.get("services") or {}).values()
    mounts = (mount for service in services for mount in service.get("volumes") or ())
    binds = [mount["bind"] for mount in mounts if "bind" in mount]
    if incomplete := [bind for bind in binds if "create_host_path" not in bind]:
        probe = {"services": {"a": {"image": "a", "volumes": ["/a:/a"]}}}
        arguments = ["--file=-", f"--env-file={os.devnull}", "--project-name=probe"]
        text = run_config(arguments, json.dumps(probe).encode(), show_warnings=False)
        for bind in incomplete:
            bind["create_host_path"] = "create_host_path" not in text


def _complete_ipam_options(model: Json, source: Source, arguments: Sequence[str]) -> None:
    """Put back the `ipam.options` of networks, which Compose 2 prints only if not interpolating."""
    networks = (model.get("networks") or {}).items()
    ipams = {key: entry["ipam"] for key, entry in networks if "ipam" in (entry or {})}
    incomplete = {key: ipam for key, ipam in ipams.items() if "options" not in ipam}
    written = _as_written(source, arguments).get("networks") or {} if incomplete else {}
    for key, ipam in incomplete.items():
        options = ((written.get(key) or {}).get("ipam") or {}).get("options")
        if options and "$" in str(options):
            warn(f"warning: networks.{key}.ipam.options: ignored: variables there need Compose 5")
        elif options:
            ipam["options"] = {name: str(value) for name, value in options.items()}


def _as_written(source: Source, arguments: Sequence[str]) -> Json:
    """Return the model without interpolation; empty if the files need their variables."""
    options = ("--format=json", "--no-interpolate")
    try:
        return dict(json.loads(run_config(arguments, source.stdin, *options, show_warnings=False)))
    except CliError:
        return {}


def _binds(model: Json) -> Iterator[tuple[tuple[str, str], str]]:
    for name, service in (model.get("services") or {}).items():
        for mount in service.get("volumes") or ():
            if mount["type"] == "bind":
                yield (name, mount["target"]), mount.get("source", "")


def _contents(
    model: Json, source: Source, arguments: Sequence[str]
) -> Iterator[tuple[tuple[str, str], bytes | str]]:
    for kind in ("secret", "config"):
        for key, entry in (model.get(f"{kind}s") or {}).items():
            if entry.get("external"):
                continue
            if "file" in entry:
                yield (kind, key), _read(Path(entry["file"]))
            elif "environment" in entry:
                value = _variable(entry["environment"], source)
                if kind == "secret" and isinstance(value, str):
                    value = _included_secret(key, source, arguments) or value
                yield (kind, key), value
    for service in (model.get("services") or {}).values():
        for option in service.get("security_opt") or ():
            if path := seccomp_path(option):
                yield ("seccomp", path), _read(source.directory() / path)


def seccomp_path(security_opt: str) -> str:
    """Return the file that a security option like `seccomp=profile.json` names, or ""."""
    found = re.fullmatch(r"seccomp[:=](.+)", security_opt)
    return found[1] if found and found[1] not in ("unconfined", "builtin") else ""


def _read(path: Path) -> bytes | str:
    try:
        return path.read_bytes()
    except OSError as error:
        return f"cannot read {path}: {error.strerror}"


def _included_secret(key: str, source: Source, arguments: Sequence[str]) -> bytes:
    """Return what a secret gets from the `.env` of an included file, or nothing."""
    entry = (_as_written(source, arguments).get("secrets") or {}).get(key) or {}
    return str(entry.get(_VALUE_KEY) or "").encode()


def _variable(name: str, source: Source) -> bytes | str:
    if name in os.environ:
        return os.fsencode(os.environ[name])
    # Only Compose can say what `.env` means, so it gets a file that consists of the variable.
    probe = {"name": "probe", "services": {}, "x-value": f"${{{name}+=}}${{{name}-}}"}
    arguments = Source(["-"], env_files=source.env_files).arguments()
    arguments.append(f"--project-directory={source.directory()}")
    text = run_config(arguments, json.dumps(probe).encode(), "--format=json", show_warnings=False)
    value: str = parse_model(text).get("x-value", "")
    return value[1:].encode() if value else f"the variable {name} is not set"
