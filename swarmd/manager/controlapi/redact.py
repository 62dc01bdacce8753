"""Removes keys and secret data from objects before the Control service shows them.

Stored objects are never changed.
"""

from __future__ import annotations

from swarmd import api
from swarmd.cluster.model.defaults import DEFAULT_POOL, SUBNET_BITS, VXLAN_UDP_PORT


def copy_cluster(stored: api.Cluster, shown: api.Cluster) -> None:
    """Fill the empty `shown` from `stored`: without keys, and with the default pool if it has none.

    Only listed fields are copied, as in SwarmKit, so that a new field is not shown by
    accident. The signing certificate is left out, too, although it is not secret: a client that
    sent it back with an update, but without its key, would ask for an external CA with that
    certificate.
    """
    shown.id = stored.id
    shown.meta.CopyFrom(stored.meta)
    shown.spec.CopyFrom(stored.spec)
    shown.root_ca.CopyFrom(stored.root_ca)
    shown.blacklisted_certificates.MergeFrom(stored.blacklisted_certificates)
    shown.defaultAddressPool.extend(stored.defaultAddressPool)
    shown.subnetSize = stored.subnetSize
    shown.VXLANUDPPort = stored.VXLANUDPPort or VXLAN_UDP_PORT
    shown.spec.ca_config.ClearField("signing_ca_key")
    shown.spec.ca_config.ClearField("signing_ca_cert")
    shown.root_ca.ClearField("ca_key")
    if shown.root_ca.HasField("root_rotation"):
        shown.root_ca.root_rotation.ClearField("ca_key")
    if not shown.defaultAddressPool:
        shown.defaultAddressPool.append(DEFAULT_POOL)
        shown.subnetSize = SUBNET_BITS


def secret(stored: api.Secret) -> api.Secret:
    """Return a copy of a secret without its data."""
    shown = api.Secret()
    shown.CopyFrom(stored)
    shown.spec.ClearField("data")
    return shown
