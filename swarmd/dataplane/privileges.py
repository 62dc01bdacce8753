"""Give up root, and every capability but the three that the network service needs."""

from __future__ import annotations

import ctypes
import importlib
import os
import pwd
from collections.abc import Iterable
from pathlib import Path

from swarmd.dataplane.kernel.namespaces import call_libc
from swarmd.dataplane.requirements import CAPABILITIES

DEFAULT_USERS = ("swarmd-net", "nobody")
# The standard library imports these on first use, and Python may lie where only root can read.
_LATE_IMPORTS = ("ast", "unicodedata", "encodings.ascii", "encodings.idna", "encodings.latin_1")
_OVERFLOW_ID = 65534
_CAPABILITY_VERSION_3 = 0x20080522
_PR_SET_KEEPCAPS = 8
_PR_CAPBSET_DROP = 24
_PR_SET_NO_NEW_PRIVS = 38
_PR_CAP_AMBIENT = 47
_PR_CAP_AMBIENT_RAISE = 2


def unprivileged_user() -> tuple[int, int]:
    """Return the user and group id of the first of `DEFAULT_USERS` that exists."""
    for name in DEFAULT_USERS:
        try:
            user = pwd.getpwnam(name)
        except KeyError:
            continue
        return user.pw_uid, user.pw_gid
    return _OVERFLOW_ID, _OVERFLOW_ID


def drop_privileges(uid: int, gid: int) -> None:
    """Keep only `CAPABILITIES`; if this is root, as that user. Call it before any thread starts.

    The programs that the service runs get CAP_NET_ADMIN alone.
    """
    if os.geteuid() == 0:
        for name in _LATE_IMPORTS:
            importlib.import_module(name)
        last = int(Path("/proc/sys/kernel/cap_last_cap").read_text())
        for number in set(range(last + 1)) - set(CAPABILITIES.values()):
            _prctl(_PR_CAPBSET_DROP, number)
        _prctl(_PR_SET_KEEPCAPS, 1)
        os.setgroups([])
        os.setresgid(gid, gid, gid)
        os.setresuid(uid, uid, uid)
    _keep(CAPABILITIES)
    _prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, CAPABILITIES["CAP_NET_ADMIN"])
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)


def drop_namespace_capability() -> None:
    """Take CAP_SYS_ADMIN from the calling thread, and from those that it starts.

    Every thread must give it up: they share their memory, and whoever may mount is as good as root.
    """
    _keep(CAPABILITIES.keys() - {"CAP_SYS_ADMIN"})


def _keep(names: Iterable[str]) -> None:
    mask = sum(1 << CAPABILITIES[name] for name in names)
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    # Effective, permitted and inheritable; first of the capabilities 0 to 31, then of the rest.
    sets = (ctypes.c_uint32 * 6)(mask, mask, 1 << CAPABILITIES["CAP_NET_ADMIN"], 0, 0, 0)
    call_libc("capset", header, sets)


def _prctl(option: int, second: int, third: int = 0) -> None:
    call_libc("prctl", option, *map(ctypes.c_ulong, (second, third, 0, 0)))
