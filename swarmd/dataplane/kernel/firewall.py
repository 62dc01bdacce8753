"""Lets the uplink's packets pass the host's other firewalls, as Docker Engine does for its bridges.

A packet must pass every table of nftables, so no rule in ours can overrule another table's drop.
iptables' chain FORWARD, which Docker Engine and ufw use, gets two rules. firewalld's table is
changed only by firewalld, which is asked to put the uplink into a zone that accepts everything.
"""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
import threading
from collections.abc import Sequence
from itertools import takewhile

from swarmd.base.programs import find_program
from swarmd.dataplane.kernel.namespaces import KernelError, NetworkNamespace

RETRY_SECONDS = 30.0
# A rule of FORWARD that takes every packet, and after which ours might never be reached.
_CATCH_ALL = re.compile(r"-A FORWARD -j (DROP|REJECT|ufw-)")
# Reads "bind" or "unbind" from each line, and responds with a line: empty, or the error. The
# binding is also permanent, because a reload or restart of firewalld forgets all others.
# The response to "sockets" is the TCP tables, and "end". Each namespace's table has its own inode.
_HELPER_SCRIPT = """
interface=$1
run() { timeout 30 firewall-cmd "$@"; }
bind() {
  if ! zone=$(run --permanent --get-zone-of-interface="$interface" 2>/dev/null); then
    for zone in docker trusted; do
      run --permanent --zone=$zone --add-interface="$interface" && break
    done
  fi
  run --zone="$zone" --change-interface="$interface"
}
unbind() {
  if zone=$(run --permanent --get-zone-of-interface="$interface" 2>/dev/null); then
    case $zone in
      docker | trusted) run --permanent --zone="$zone" --remove-interface="$interface" ;;
      *) return ;;
    esac
  fi && run --remove-interface="$interface"
}
sockets() (
  set +f
  echo /proc/[0-9]*/net/tcp /proc/[0-9]*/net/tcp6 | xargs stat -c '%i %n' | sort -n |
    while read -r inode path; do
      [ "$inode" = "$seen" ] || { cat "$path" && seen=$inode; }
    done
)
while read -r request; do
  if [ "$request" = sockets ]; then sockets 2>/dev/null </dev/null; echo; echo end; continue; fi
  case $request in bind) action=bind ;; *) action=unbind ;; esac
  if output=$($action 2>&1 </dev/null); then echo; else echo "failed:" $output; fi
done
"""


class RootHelper:
    """A shell that keeps root privileges, which firewalld requires. It ends with this process.

    It can only bind one interface to a zone, unbind it, and list TCP sockets, whose processes
    ProtectProc hides from other users. It takes no data from its caller.
    """

    def __init__(self, interface: str) -> None:
        """Start the shell. This must happen before the process drops its root privileges."""
        self._lock = threading.Lock()
        self._process = subprocess.Popen(
            ["/bin/sh", "-fc", _HELPER_SCRIPT, "firewalld-helper", interface],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd="/",
            env={"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"},
        )

    def set_bound(self, bound: bool) -> str:
        """Bind or unbind the interface. Blocks for some seconds; returns the error, or ""."""
        assert self._process.stdin is not None and self._process.stdout is not None
        with self._lock:
            try:
                os.write(self._process.stdin.fileno(), b"bind\n" if bound else b"unbind\n")
            except OSError:
                return "cannot be run: restart the network service"
            return self._process.stdout.readline().decode(errors="replace").strip()[:300]

    def socket_tables(self) -> str:
        """Return /proc/net/tcp and tcp6 of all network namespaces that have a process.

        Blocks. Raises `OSError` if the shell has ended.
        """
        assert self._process.stdin is not None and self._process.stdout is not None
        with self._lock:
            os.write(self._process.stdin.fileno(), b"sockets\n")
            return b"".join(takewhile(lambda line: line != b"end\n", self._process.stdout)).decode()


class HostFirewall:
    """Keeps the host's other firewalls open for the uplink. `problems` tells where that fails."""

    def __init__(self, host: NetworkNamespace, uplink: str, helper: RootHelper) -> None:
        self._host = host
        self._uplink = uplink
        self.helper = helper
        self._iptables_problem = self._firewalld_problem = ""
        self._retry_at = 0.0

    @property
    def problems(self) -> list[str]:
        """Return sentences for the user, each with the commands that do it by hand."""
        return [problem for problem in (self._iptables_problem, self._firewalld_problem) if problem]

    async def allow_forwarding(self, allowed: bool) -> int:
        """Open the firewalls for the uplink, or undo that. Returns the number of changes."""
        changes = await self._set_iptables(allowed) if find_program("iptables") else 0
        return changes + (await self._set_firewalld(allowed) if find_program("firewall-cmd") else 0)

    async def _set_iptables(self, allowed: bool) -> int:
        rules = [f"{direction} {self._uplink} -j ACCEPT" for direction in ("-i", "-o")]
        changes = 0
        try:
            present = (await self._iptables("-S FORWARD")).splitlines()
            for rule in rules:
                if (f"-A FORWARD {rule}" in present) != allowed:
                    change = f"-I FORWARD {rule_position(present)}" if allowed else "-D FORWARD"
                    await self._iptables(f"{change} {rule}")
                    changes += 1
            self._iptables_problem = ""
        except KernelError as error:
            commands = " and ".join(f"`iptables -A FORWARD {rule}`" for rule in rules)
            self._iptables_problem = (
                f"cannot check the host's FORWARD chain ({error}); if its policy is DROP, "
                f"published ports and egress need {commands}"
            )
        return changes

    async def _iptables(self, arguments: str) -> str:
        return await self._host.run("iptables", "-w", "5", *arguments.split())

    async def _set_firewalld(self, allowed: bool) -> int:
        """The table shows whether firewalld runs for this network namespace, and the bindings."""
        try:
            table = await self._host.run("nft", "--terse", "list", "table", "inet", "firewalld")
        except KernelError:
            table = ""
        if "chain filter_INPUT " not in table or (f'"{self._uplink}"' in table) == allowed:
            self._firewalld_problem = ""
            return 0
        now = asyncio.get_running_loop().time
        if allowed and now() < self._retry_at:
            return 0
        error = await self._host.call(lambda: self.helper.set_bound(allowed))
        self._retry_at = now() + RETRY_SECONDS if error else 0.0
        if error and allowed:
            self._firewalld_problem = (
                "firewalld gives containers in overlay networks no outbound connectivity "
                f"(firewall-cmd {error}): {firewalld_advice(self._uplink)}"
            )
        return 0 if error else 1


def firewalld_advice(uplink: str) -> str:
    """Return what an operator runs so that firewalld lets the uplink's packets pass."""
    return (
        f"run `firewall-cmd --permanent --zone=trusted --change-interface={uplink}` and "
        "`firewall-cmd --reload`"
    )


def rule_position(listing: Sequence[str]) -> int:
    """Return the number that a new rule gets, given the lines of `iptables -S FORWARD`.

    It comes after DOCKER-USER and the operator's rules for particular packets, but, as Docker
    Engine's own rules do, before ufw's chains and before a last rule that rejects everything.
    """
    rules = [line for line in listing if line.startswith("-A ")]
    first = max((n for n, rule in enumerate(rules, 1) if rule.endswith(" DOCKER-USER")), default=0)
    later = (n for n, rule in enumerate(rules, 1) if n > first and _CATCH_ALL.match(rule))
    return next(later, len(rules) + 1)
