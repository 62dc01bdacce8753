"""Debian's firewalld and ufw on a host of a lab, with settings and a D-Bus of that host's own.

They are there under `ALSO="dbus-daemon firewalld ufw" scripts/debian.sh trixie`.
"""

from __future__ import annotations

import abc
import subprocess
from pathlib import Path

from tests.harness.lab.lan import Host, wait_until
from tests.harness.lab.process import ROOT

PACKAGES = "dbus-daemon firewalld ufw"
# With its own /run, the host cannot reach this machine's D-Bus, and so not its firewall.
_PRIVATE_FILES = """
mount -t tmpfs none /run
mkdir /run/dbus /run/private
for name in firewalld ufw default; do
  cp -a /etc/$name /run/private/
  mount --bind /run/private/$name /etc/$name
done
mount -t tmpfs none /var/log
"""


class Firewall(abc.ABC):
    """A firewall that lets only the swarm's ports in. Create it before the host's engine starts."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.shell(_PRIVATE_FILES)

    def shell(self, script: str) -> str:
        """Run a shell script on the host, with the system's Python. Returns its output."""
        return self.host.run(["sh", "-ec", script], env={"PATH": "/usr/sbin:/usr/bin"}).stdout

    @abc.abstractmethod
    def start(self) -> None:
        """Turn the firewall on."""

    @abc.abstractmethod
    def stop(self) -> None:
        """Turn the firewall off."""

    @abc.abstractmethod
    def reload(self) -> None:
        """Let the firewall apply its saved settings anew."""


class Firewalld(Firewall):
    """firewalld with its default zone, and the project's service."""

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        self._daemon: subprocess.Popen[bytes] | None = None
        self.shell(
            f"mkdir -p /etc/firewalld/services; cd {ROOT}/swarmd/daemon; "
            "cp firewalld/swarmd.xml /etc/firewalld/services/; "
            "firewall-offline-cmd --add-rich-rule='rule family=ipv4 "
            f"source address={host.ip}/24 service name=swarmd accept'; "
            # Its own user may not exist here. Nothing else is to be started on demand.
            "sed '/<user>/d; /servicedirs/d; /servicehelper/d; s|>system.d<|>/usr/share/dbus-1/"
            "system.d<|' /usr/share/dbus-1/system.conf >/run/dbus/system.conf; "
            "dbus-daemon --config-file=/run/dbus/system.conf >/run/dbus/log 2>&1"
        )

    def start(self) -> None:
        self._daemon = self.host.popen(["/usr/sbin/firewalld", "--nofork", "--nopid"])
        wait_until("firewalld runs", lambda: self.shell("firewall-cmd --state || :").strip(), 90)

    def stop(self) -> None:
        assert self._daemon is not None
        self._daemon.terminate()
        self._daemon.wait(60)

    def reload(self) -> None:
        self.shell("firewall-cmd --reload")


class Ufw(Firewall):
    """ufw with the project's profile. It rejects routed packets, its strictest setting."""

    def __init__(self, host: Host) -> None:
        super().__init__(host)
        profile = Path(ROOT, "swarmd/daemon/ufw/swarmd")
        self.shell(
            "cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw/; "
            f"cp {profile} /etc/ufw/applications.d/; "
            f"ufw logging off; ufw default reject routed; "
            f"ufw allow from {host.ip}/24 to any app swarmd; "
            f"ufw allow from {host.ip}/24 proto esp"
        )

    def start(self) -> None:
        self.shell("ufw --force enable")

    def stop(self) -> None:
        self.shell("ufw disable")

    def reload(self) -> None:
        self.shell("ufw reload")
