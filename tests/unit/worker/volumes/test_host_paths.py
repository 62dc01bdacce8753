"""Which host paths the daemon can judge from its own table of mounts."""

from __future__ import annotations

import pytest

from swarmd.cluster.model.copies import PathKind
from swarmd.worker.volumes.hostpaths import look, parse_mounts

# The lines for /dev, /home and /tmp are those of the packaged daemon on Debian 13.
MOUNTS = parse_mounts(r"""
276 117 0:88 / / ro,relatime shared:6 master:41 - nfs4 boot:/h1 rw
874 276 0:145 / /tmp rw,nosuid,nodev shared:314 master:76 - tmpfs tmpfs rw
875 276 0:73 / /dev ro,nosuid,noexec shared:316 - tmpfs tmpfs rw,mode=755
828 276 0:118 /systemd/inaccessible/dir /home ro,nosuid shared:321 master:49 - tmpfs tmpfs rw
1018 874 0:145 /systemd-private-f379-swarmd.service-13s6gp/tmp /tmp rw shared:315 - tmpfs tmpfs rw
900 276 0:90 / /nonexistent/our\040files rw - fuse.glusterfs storage:/gv0 rw
901 900 8:1 / /nonexistent/our\040files/disk rw - ext4 /dev/sda1 rw
""")


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/home/ann/db", "unknown"),
        ("/tmp/db", "unknown"),
        ("/dev/ttyUSB0", "unknown"),
        ("/nonexistent/our files/db", "shared"),
        ("/nonexistent/our files/disk/db", "missing"),
        ("/nonexistent/our files2", "missing"),
        ("/etc", "directory"),
    ],
)
def test_kind_of_a_path(path: str, kind: str) -> None:
    assert look(path, MOUNTS) is PathKind(kind)
