"""The daemon's address, and sockets to it: unix, TCP with or without TLS, ssh."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from swarmctl import contexts
from swarmctl.errors import CliError

SYSTEM_SOCKET = "/run/swarmd/swarmd.sock"
CONNECT_TIMEOUT_SECONDS = 30.0


class TLSPaths(NamedTuple):
    """The paths of the TLS files, "" for those not used, and whether to verify the daemon."""

    ca: str = ""
    cert: str = ""
    key: str = ""
    verify: bool = True


class DaemonAddress(NamedTuple):
    """A daemon's address. `tls` is None for connections without TLS.

    `context`: the name of docker's context that it comes from.
    """

    url: str
    tls: TLSPaths | None = None
    context: str = contexts.DEFAULT
    ssh_options: tuple[str, ...] = ()

    @property
    def scheme(self) -> str:
        """Return unix, tcp or ssh."""
        return self.url.partition("://")[0]

    @property
    def rest(self) -> str:
        """Return the path of the socket, or host and port."""
        return self.url.partition("://")[2]


def default_socket(env: Mapping[str, str], uid: int) -> str:
    """Return the socket of a local swarmd: the system's for root, else the user's own.

    The user's own is `$XDG_RUNTIME_DIR/swarmd/swarmd.sock`. Without that variable, the system's
    socket is returned.
    """
    runtime = env.get("XDG_RUNTIME_DIR", "")
    if uid == 0 or not runtime:
        return SYSTEM_SOCKET
    return os.path.join(runtime, "swarmd", "swarmd.sock")


def choose_host(hosts: list[str], env: Mapping[str, str], uid: int, tls: bool) -> str:
    """Return the daemon's address: from -H, SWARMD_HOST, DOCKER_HOST, else the default socket.

    If the address has no port, `tls` decides which one is used. The result is `unix://PATH`,
    `tcp://HOST:PORT` or `ssh://...`. Raises CliError for any other form, and for more than one -H.
    """
    if len(hosts) > 1:
        raise CliError("Specify only one -H")
    text = hosts[0] if hosts else env.get("SWARMD_HOST") or env.get("DOCKER_HOST") or ""
    text = text.strip()
    if not text:
        return "unix://" + default_socket(env, uid)
    scheme, mark, rest = text.partition("://")
    if not mark:
        scheme, rest = ("unix" if text.startswith("/") else "tcp"), text
    if scheme == "unix":
        return "unix://" + (rest or default_socket(env, uid))
    if scheme == "ssh":
        return text
    if scheme != "tcp":
        raise CliError(f"invalid bind address format: {text}")
    return "tcp://" + _with_port(rest, "2376" if tls else "2375", text)


def _with_port(rest: str, port: str, text: str) -> str:
    rest = rest.rstrip("/")
    host, colon, explicit = rest.rpartition(":")
    if not colon or rest.endswith("]"):
        host, explicit = rest, port
    if not (explicit or port).isdigit() or (":" in host and not host.startswith("[")):
        raise CliError(f"invalid bind address format: {text}")
    return f"{host or '127.0.0.1'}:{explicit or port}"


def resolve_endpoint(values: Mapping[str, Any], env: Mapping[str, str]) -> DaemonAddress:
    """Return the daemon's address and TLS files.

    As in docker's client, they come from the global options (`values`, by their long names), the
    environment or a context. Raises CliError if these conflict or name no usable address.
    """
    hosts, named = list(values.get("host") or ()), values.get("context") or ""
    if hosts and named:
        raise CliError("conflicting options: cannot specify both --host and --context")
    has_host = bool(hosts or env.get("SWARMD_HOST") or env.get("DOCKER_HOST"))
    context = contexts.choose(named, has_host, default_socket(env, os.geteuid()), env)
    if context != contexts.DEFAULT:
        return _of_context(context, env)
    verify = bool(values.get("tlsverify") or env.get("DOCKER_TLS_VERIFY"))
    tls = verify or bool(values.get("tls") or env.get("DOCKER_TLS"))
    url = choose_host(hosts, env, os.geteuid(), tls)
    if not tls or not url.startswith("tcp://"):
        return DaemonAddress(url)
    folder = env.get("DOCKER_CERT_PATH") or contexts.settings_folder(env)
    explicit = [values.get(field) or "" for field in ("tlscacert", "tlscert", "tlskey")]
    return DaemonAddress(url, _tls_paths(folder, explicit, verify))


def _of_context(name: str, env: Mapping[str, str]) -> DaemonAddress:
    host, verify, folder = contexts.load(name, env)
    tls = bool(folder) or not verify
    url = choose_host([host], env, os.geteuid(), tls)
    if not tls or not url.startswith("tcp://"):
        return DaemonAddress(url, context=name)
    return DaemonAddress(url, _tls_paths(folder, ["", "", ""], verify), name)


def _tls_paths(folder: str, explicit: Sequence[str], verify: bool) -> TLSPaths:
    """Return the paths of CA, certificate and key: the `explicit` ones, else those in `folder`."""
    defaults = [os.path.join(folder, name) for name in ("ca.pem", "cert.pem", "key.pem")]
    found = [path if folder and os.path.exists(path) else "" for path in defaults]
    ca, cert, key = (path or default for path, default in zip(explicit, found, strict=True))
    return TLSPaths(ca, cert, key, verify)


def open_socket(endpoint: DaemonAddress) -> socket.socket:
    """Connect to the daemon without sending anything. Raises `OSError`, CliError."""
    if endpoint.scheme == "ssh":
        from swarmctl import ssh  # its imports would delay every command

        return ssh.CommandSocket(ssh.command(endpoint.url, endpoint.ssh_options))
    if endpoint.scheme == "unix":
        local = socket.socket(socket.AF_UNIX)
        local.connect(endpoint.rest)
        return local
    host, _, port = endpoint.rest.rpartition(":")
    remote = socket.create_connection((host.strip("[]"), int(port)), CONNECT_TIMEOUT_SECONDS)
    remote.settimeout(None)
    if endpoint.tls is not None:
        return tls_context(endpoint.tls).wrap_socket(remote, server_hostname=host.strip("[]"))
    return remote


def tls_context(files: TLSPaths) -> ssl.SSLContext:
    """Make a TLS context (1.2 or later).

    It verifies the server unless the user only wants encryption. Raises CliError if a file is
    missing or invalid.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as in Go, a CA need not be a root
    if not files.verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    try:
        if files.verify and files.ca:
            context.load_verify_locations(files.ca)
        elif files.verify:
            context.load_default_certs()
        if files.cert and files.key:
            context.load_cert_chain(files.cert, files.key)
    except FileNotFoundError as error:
        name = error.filename or ", ".join(filter(None, (files.ca, files.cert, files.key)))
        raise CliError(f"unable to resolve docker endpoint: open {name}: no such file") from None
    except (OSError, ssl.SSLError) as error:
        raise CliError(f"unable to resolve docker endpoint: {error}") from None
    return context
