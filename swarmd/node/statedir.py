"""The node's state on disk, with the same layout as a Docker Engine's `swarm/` directory.

    certificates/swarm-root-ca.crt   0644   trusted roots
    certificates/swarm-node.crt      0644   certificate chain of this node
    certificates/swarm-node.key      0600   its key; the headers hold the raft keys
    state.json                       0600   known managers
    docker-state.json                0600   settings this node was started with
    raft/, worker/, audit/                  used by other packages

Every file is replaced as a whole: a temporary file is written, synced and renamed, then the
directory is synced. Calls block on the disk, so run them in a `SerialExecutor`. Certificate and key
are read and written by `keystore`, which a node without a swarm does not need.

See docs/reference/protocol.md#files-of-a-node.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from msgspec import Struct
from msgspec.structs import asdict, fields

from swarmd.base.errors import SwarmError
from swarmd.base.files import replace_durably, sync_directory
from swarmd.cluster.model.managers import Remote

PUBLIC, PRIVATE = 0o644, 0o600
STATE_BYTES_MAX = 1 << 20  # maximum size of a file; a larger one is an error
# Maximum raft ids written down per node. The oldest are dropped: a manager that still has one of
# them in its member list would have missed as many promotions of this node.
RAFT_IDS_MAX = 1000


class StateError(SwarmError):
    """A file of the state directory is missing or damaged."""


class NodeSettings(Struct, frozen=True):
    """This node's start settings, stored in `docker-state.json` under Docker Engine's names."""

    local_addr: str = ""
    remote_addr: str = ""
    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    default_address_pool: tuple[str, ...] = ()
    subnet_size: int = 0
    data_path_port: int = 0
    join_in_progress: bool = False

    @property
    def init_in_progress(self) -> bool:
        """True while this node creates a cluster.

        The state on disk is then that of a join without an address.
        """
        return self.join_in_progress and not self.remote_addr

    def to_json(self) -> bytes:
        """Return the content of `docker-state.json`, byte for byte as a Docker Engine writes it."""
        named = {_json_name(name): value for name, value in asdict(self).items()}
        return json.dumps(named, separators=(",", ":"), ensure_ascii=False).encode()

    @classmethod
    def from_json(cls, text: bytes, origin: Path | str = "docker-state.json") -> NodeSettings:
        """Parse the content of `docker-state.json`; ignore unknown names.

        Raises `StateError`, naming `origin`.
        """
        found = _decode(text, dict, origin)
        values: dict[str, Any] = {}
        for field in fields(cls):
            value = found.get(_json_name(field.name))
            if value is None:
                continue
            if isinstance(field.default, tuple):
                if not isinstance(value, list) or not all(isinstance(v, str) for v in value):
                    raise StateError(f"{origin}: {_json_name(field.name)} is not a list of strings")
                values[field.name] = tuple(value)
            elif type(value) is not type(field.default):
                raise StateError(
                    f"{origin}: {_json_name(field.name)} has a value of the wrong kind"
                )
            else:
                values[field.name] = value
        return cls(**values)


def _json_name(name: str) -> str:
    return "".join(part.capitalize() for part in name.split("_"))


class StateDir:
    """Paths and files of one state directory.

    Keeps nothing in memory, so there may be several objects for one directory.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.certificates = path / "certificates"
        self.root_path = self.certificates / "swarm-root-ca.crt"
        self.cert_path = self.certificates / "swarm-node.crt"
        self.key_path = self.certificates / "swarm-node.key"
        self.cert_temp_path = self.certificates / ".swarm-node.crt"
        self.remotes_path = path / "state.json"
        self.settings_path = path / "docker-state.json"
        self.raft = path / "raft"
        self.member_path = path / "raft-member"
        self.raft_gone_path = path / ".raft-gone"
        self.worker = path / "worker"
        self.audit = path / "audit"

    def prepare(self) -> None:
        """Create the state directory (0700) and the directory for certificates in it (0755)."""
        make_durably(self.path, 0o700)
        make_durably(self.certificates, 0o755)

    def root_pem(self) -> bytes | None:
        """The trusted roots, or None before the node belongs to a cluster."""
        return read(self.root_path)

    def save_root(self, root_pem: bytes) -> None:
        """Store the trusted roots, in place of the old ones."""
        self.prepare()
        write_atomically(self.root_path, root_pem, PUBLIC)

    def has_identity(self) -> bool:
        """True when there is a key, readable or not."""
        return self.key_path.exists()

    def remotes(self) -> list[Remote]:
        """Return the managers known last time; empty when there is no file. Raises `StateError`."""
        text = read(self.remotes_path)
        return [] if text is None else remotes_from_json(text, self.remotes_path)

    def save_remotes(self, remotes: Sequence[Remote]) -> None:
        """Replace the list of known managers."""
        self.prepare()
        write_atomically(self.remotes_path, remotes_to_json(remotes), PRIVATE)

    def settings(self) -> NodeSettings | None:
        """Return the settings this node was started with, or None. Raises `StateError`."""
        text = read(self.settings_path)
        return None if text is None else NodeSettings.from_json(text, self.settings_path)

    def save_settings(self, settings: NodeSettings) -> None:
        """Store the node's settings, in place of the old ones."""
        self.prepare()
        write_atomically(self.settings_path, settings.to_json(), PRIVATE)

    def raft_ids(self) -> list[int]:
        """Return all raft ids that this node has had in its cluster, the newest last.

        A 0 at the end means that the node has asked to join. Raises `StateError`.
        """
        text = read(self.member_path)
        try:
            return [] if text is None else [int(line, 16) for line in text.split()]
        except ValueError:
            raise StateError(f"{self.member_path} is damaged: not a raft id") from None

    def begin_join(self) -> None:
        """Note on disk that this node asks to join the managers, and may soon be a Raft member.

        Also reserves space for `save_raft_id`.
        """
        former = dict.fromkeys(raft_id for raft_id in self.raft_ids() if raft_id)
        self._save_raft_ids([*former, 0])

    def save_raft_id(self, raft_id: int) -> None:
        """Store the raft id of the log. Docker Engines have no such file.

        The id stays there when the log is deleted. It must not be used again, because the votes and
        acknowledgements given under it are lost with the log.
        """
        known = self.raft_ids()
        if known[-1:] != [raft_id]:
            self._save_raft_ids([*(known[:-1] if known[-1:] == [0] else known), raft_id])

    def _save_raft_ids(self, raft_ids: Sequence[int]) -> None:
        text = "".join(f"{raft_id:016x}\n" for raft_id in raft_ids[-RAFT_IDS_MAX:]).encode()
        known = read(self.member_path)
        if known is not None and len(known) == len(text):
            if known != text:
                _overwrite(self.member_path, text)
        else:
            write_atomically(self.member_path, text, PRIVATE)

    def _end_join(self) -> None:
        """After a failed join, delete the note that `begin_join` has made.

        This only shortens or deletes a file, so it also works on a full disk.
        """
        try:
            *former, last = self.raft_ids() or [0]
        except StateError:  # a worker does not need the file
            return
        if not last and former:
            os.truncate(self.member_path, 17 * len(former))
        elif not last:
            self.member_path.unlink(missing_ok=True)

    def may_be_member(self) -> bool:
        """True if this node was ever a Raft member, or has asked to become one.

        An attempt to join that was refused does not count.
        """
        return self.member_path.exists()

    def forget_log(self) -> None:
        """Delete the Raft log in one step; its raft id stays written down.

        A half deleted log would look like a damaged one after a crash, and this node could never be
        a manager again.
        """
        self._end_join()
        self.remove_leftovers()
        try:
            os.rename(self.raft, self.raft_gone_path)
            sync_directory(self.path)
        except FileNotFoundError:
            return
        except OSError:  # `raft` may be a mount point
            shutil.rmtree(self.raft, ignore_errors=True)
        self.remove_leftovers()

    def remove_leftovers(self) -> None:
        """Delete what a crash has left of a deleted log."""
        shutil.rmtree(self.raft_gone_path, ignore_errors=True)

    def forget(self) -> None:
        """Delete the whole state, settings first.

        If a crash interrupts this, the next start does not mistake the remaining files for a node's
        state.
        """
        for path in (self.settings_path, self.remotes_path, self.key_path):
            path.unlink(missing_ok=True)
        if self.path.exists():
            sync_directory(self.path)
            for child in sorted(self.path.iterdir()):
                if child.is_dir() and not child.is_symlink():
                    shutil.rmtree(child)
                else:
                    child.unlink()


def remotes_to_json(remotes: Sequence[Remote]) -> bytes:
    """Encode `state.json` as a Docker Engine writes it, sorted."""
    entries = [{"node_id": remote.node_id, "addr": remote.addr} for remote in sorted(remotes)]
    return json.dumps(entries, separators=(",", ":"), ensure_ascii=False).encode()


def remotes_from_json(text: bytes, origin: Path | str = "state.json") -> list[Remote]:
    """Read `state.json`. Raises `StateError`, which names `origin`."""
    found = []
    for entry in _decode(text, list, origin):
        if not isinstance(entry, dict):
            raise StateError(f"{origin}: an entry is not an object")
        node_id, addr = entry.get("node_id", ""), entry.get("addr", "")
        if not isinstance(node_id, str) or not isinstance(addr, str):
            raise StateError(f"{origin}: an entry's node_id or addr is not a string")
        if addr:
            found.append(Remote(node_id, addr))
    return found


def _decode(text: bytes, kind: type[Any], name: Path | str) -> Any:
    try:
        found = json.loads(text.decode())
    except (ValueError, RecursionError) as error:
        raise StateError(f"{name} is damaged: {error}") from None
    if found is None:  # Go writes some empty lists as null
        return kind()
    if not isinstance(found, kind):
        raise StateError(f"{name} is damaged: not a {kind.__name__}")
    return found


def write_atomically(path: Path, data: bytes, mode: int) -> None:
    """Replace a file so that after a crash it has either the old or the new content.

    Raises `OSError`, or `StateError` if `data` is too large to be read again; the old content is
    then still in place.
    """
    if len(data) > STATE_BYTES_MAX:
        raise StateError(f"{path.name} would be larger than {STATE_BYTES_MAX} bytes")
    replace_durably(path, data, mode)


def _overwrite(path: Path, data: bytes) -> None:
    """Overwrite a few bytes in place. They are in one sector, so a crash leaves old or new ones."""
    fd = os.open(path, os.O_WRONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
    try:
        os.pwrite(fd, data, 0)
        os.fsync(fd)
    finally:
        os.close(fd)


def make_durably(path: Path, mode: int) -> None:
    """Create a directory and its parents so that they survive a power cut."""
    missing = [directory for directory in (path, *path.parents) if not directory.exists()]
    path.mkdir(mode=mode, parents=True, exist_ok=True)
    for made in reversed(missing):
        with contextlib.suppress(PermissionError):  # a parent that cannot be listed
            sync_directory(made.parent)


def read(path: Path) -> bytes | None:
    """Return the content of a file, or None if there is none. Raises `StateError` if too large."""
    try:
        with path.open("rb") as file:
            data = file.read(STATE_BYTES_MAX + 1)
    except FileNotFoundError:
        return None
    if len(data) > STATE_BYTES_MAX:
        raise StateError(f"{path} is larger than {STATE_BYTES_MAX} bytes")
    return data
