"""The devices that the engine is told to put its macvlan interfaces on. No I/O.

A parent is an idle macvlan interface, and the kernel attaches containers to the device below it.
Deleting that lower device deletes the parent together with the containers' interfaces. No name of
a parent is ever used again, for two reasons:

- A running container has lost its interface if the parent of its engine network does not exist.
- If Docker Engine starts while a network's parent is missing, as after a reboot, its macvlan driver
  can never delete its record of that network. That record would claim a new parent of that name.

Version 0.2.0 gave the engine fixed names, and for the ingress network the lower device itself.
Those stay usable for as long as their lower device exists.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from swarmd.base.entropy import Entropy, new_id
from swarmd.dataplane.plan.layout import Layout
from swarmd.dataplane.plan.objects import Device, KernelState

# The letter after the prefix tells whether the parent was made with its lower device, or later.
_NEW, _ADOPTED = "n", "a"
_RANDOM_LENGTH = 8


def parent_of(layout: Layout, lower: str, devices: Mapping[str, Device]) -> str:
    """Return the parent for new engine networks on the device `lower`; "" if there is none."""
    starts = (layout.prefix + _NEW, layout.prefix + _ADOPTED)
    return next((name for name in _parents(lower, devices) if name.startswith(starts)), "")


def usable_parents(layout: Layout, devices: Mapping[str, Device]) -> frozenset[str]:
    """Return the names of those of the host's `devices` that can carry a running container."""
    new = {d.definition for name, d in devices.items() if name.startswith(layout.prefix + _NEW)}
    return frozenset(name for name in devices if _definition(name) not in new)


def with_parents(
    layout: Layout, wanted: KernelState, found: Mapping[str, Device], entropy: Entropy
) -> KernelState:
    """Return `wanted` with the parents among the host's devices `found`, and the missing ones."""
    devices, sysctls = dict(wanted.host.devices), dict(wanted.host.sysctls)
    for lower in wanted.lower_devices:
        names = _parents(lower, found)
        if not parent_of(layout, lower, found):
            letter = _ADOPTED if lower in found else _NEW
            names.append(layout.prefix + letter + new_id(entropy)[-_RANDOM_LENGTH:])
        for name in names:
            devices[name] = Device(name, _definition(lower), devices[lower].mtu, up=False)
            sysctls |= silent_device_sysctls(name)
    return replace(wanted, host=replace(wanted.host, devices=devices, sysctls=sysctls))


def silent_device_sysctls(name: str) -> dict[str, str]:
    """Return the settings with which the host itself takes no part in a device's network."""
    return {
        f"ipv6/conf/{name}/disable_ipv6": "1",
        # Not the flag `arp off`, which would silence the VXLAN device's ARP proxy too.
        f"ipv4/conf/{name}/arp_ignore": "8",
        # The device has no address, so the host accepts no packets from it, even without rules.
        f"ipv4/conf/{name}/rp_filter": "1",
    }


def _parents(lower: str, devices: Mapping[str, Device]) -> list[str]:
    definition = _definition(lower)
    return [name for name, device in devices.items() if device.definition == definition]


def _definition(lower: str) -> str:
    return f"link {lower} type macvlan mode bridge"
