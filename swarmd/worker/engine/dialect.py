"""The differences between container engines, and between the versions of their API.

`Dialect` describes Docker Engine, and `PodmanDialect` overrides what Podman does differently.
`EngineConnector.dialect` chooses between them. Methods that call the engine raise `HTTPError`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec import Struct

from swarmd import api
from swarmd.base import images
from swarmd.cluster.model.networks import OVERLAY_PREFIX
from swarmd.transport.http.errors import HTTPError
from swarmd.transport.http.jsonclient import JsonClient, segment
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.container import Json, with_legacy_binds

# Podman 5.8 announces API 1.44, but ignores the fields of a container that came after 1.41.
PODMAN_API_VERSION = (1, 41)
# Settings of runc and crun, such as commands that systemd runs on the host, and those of Podman and
# its hooks, such as a checkpoint that brings its own capabilities (CVE-2026-94603).
_RUNTIME_ANNOTATIONS = ("org.systemd.", "run.oci.", "io.podman.", "io.containers.")
# The options of an endpoint that have an effect: the first API version and release with each.
_ENDPOINT_OPTIONS = {
    "com.docker.network.endpoint.sysctls": ((1, 46), "27"),
    "com.docker.network.endpoint.ifname": ((1, 48), "28"),
}


class Dialect(Struct, frozen=True):
    """How a Docker Engine must be called. `api_version` is its newest, such as (1, 45)."""

    api_version: tuple[int, ...]

    has_log_details = True
    """Whether each line of a log begins with its attributes, when these are requested."""
    ended_containers_hold_networks = False
    """Whether ended containers must be disconnected before their network can be removed."""
    has_debug_vars = True
    """Whether `GET /debug/vars` shows the engine's command line."""
    has_embedded_dns = True
    """Whether a container in a macvlan network asks the engine's resolver first."""
    has_config_networks = True
    """Whether a network can take its settings from another one (`ConfigFrom`)."""
    has_endpoint_options = True
    """Whether any version of the engine applies an endpoint's `DriverOpts`."""

    @property
    def creates_with_all_networks(self) -> bool:
        """True if the request that creates a container must name all of its networks.

        Older engines accept only one network there. Newer ones must get all: before API 1.54 they
        ignore the MAC address when a network is connected later.
        """
        return self.api_version >= (1, 44)

    def macvlan_options(self, parent: str, mode: str) -> dict[str, str]:
        """Return the driver options for the engine network of an overlay."""
        return {"parent": parent, "macvlan_mode": mode}

    async def macvlan_parent(self, calls: JsonClient, network: Json) -> str:
        """Return the parent device of a macvlan network, which is an entry of `GET /networks`."""
        return str((network.get("Options") or {}).get("parent", ""))

    def macvlan_pool(self, subnet: str, gateway: str) -> dict[str, str]:
        """Return the entry of `IPAM.Config` for the engine network of an overlay.

        Its range leaves no address for a container that is started on the engine by hand.
        """
        return {"Subnet": subnet, "Gateway": gateway, "IPRange": f"{gateway}/32"}

    def obeys_dns(self, own_servers: Sequence[str], *, has_bridge: bool) -> bool:
        """Return True if a container's look-ups reach the server that its field `Dns` names.

        `own_servers` are those that the engine is configured with.
        """
        return True

    def network_admin_settings(self) -> Json:
        """Return the fields of a HostConfig with which a container may write /proc/sys/net."""
        options = ["label=disable", "apparmor=unconfined"]
        return {"CapAdd": ["NET_ADMIN"], "ReadonlyPaths": [], "SecurityOpt": options}

    async def create_network(self, calls: JsonClient, request: Json) -> str:
        """Create a network from the body of `POST /networks/create`, and return its id."""
        return str((await calls.post("/networks/create", request))["Id"])

    def check_endpoint_options(self, options: Iterable[str]) -> None:
        """Raise `TaskFailed` for an option of an attachment that this engine would ignore."""
        for option in options:
            api_version, release = _ENDPOINT_OPTIONS.get(option, ((), ""))
            if release and (not self.has_endpoint_options or self.api_version < api_version):
                raise TaskFailed(
                    f"the network option {option} needs Docker Engine {release} or newer on this "
                    "node: remove the option, or upgrade the engine"
                )

    def repository(self, image: images.ImageReference) -> str:
        """Return the name by which `image` is pulled, without its tag or digest."""
        return image.name

    async def adapt_create_request(
        self, calls: JsonClient, spec: api.ContainerSpec, body: Json
    ) -> Json:
        """Return `body`, a request for `POST /containers/create`, as this engine needs it."""
        creates_sources = any(mount.bind_options.createmountpoint for mount in spec.mounts)
        if creates_sources and self.api_version < (1, 42):
            return body | {"HostConfig": with_legacy_binds(body["HostConfig"], podman=False)}
        return body

    async def check_image(self, calls: JsonClient, container: Json) -> None:
        """Raise `TaskFailed` if the image of an inspected container is unsafe on this engine."""

    async def containers_outlast_restart(self, calls: JsonClient) -> bool:
        """Return True if containers keep running while the engine restarts."""
        return bool((await calls.get("/info")).get("LiveRestoreEnabled"))


class PodmanDialect(Dialect, frozen=True):
    """How Podman's Docker-compatible API differs from Docker Engine's."""

    release: tuple[int, ...] = ()
    """Podman's own version, such as (5, 4, 2)."""

    has_log_details = False
    ended_containers_hold_networks = True
    has_debug_vars = False
    has_embedded_dns = False
    has_config_networks = False
    has_endpoint_options = False

    def obeys_dns(self, own_servers: Sequence[str], *, has_bridge: bool) -> bool:
        """Podman asks its own servers first, and for a named bridge it asks from the host."""
        return not (own_servers or has_bridge)

    def network_admin_settings(self) -> Json:
        """Podman has an option of its own in the place of `ReadonlyPaths`."""
        options = ["label=disable", "apparmor=unconfined", "unmask=ALL"]
        return {"CapAdd": ["NET_ADMIN"], "SecurityOpt": options}

    def macvlan_options(self, parent: str, mode: str) -> dict[str, str]:
        """Also rank the default route behind those of other networks, which have the metric 100."""
        return {"parent": parent, "mode": mode} | (
            {"metric": "200"} if self.release >= (5,) else {}
        )

    async def macvlan_parent(self, calls: JsonClient, network: Json) -> str:
        """Ask Podman's own API, because the compatible one does not tell."""
        found = await calls.get(f"/v4.0.0/libpod/networks/{segment(network['Name'])}/json")
        return str(found.get("network_interface", ""))

    def macvlan_pool(self, subnet: str, gateway: str) -> dict[str, str]:
        """Return the entry without a range."""
        return {"Subnet": subnet, "Gateway": gateway}

    async def create_network(self, calls: JsonClient, request: Json) -> str:
        """Use Podman's own API for the option `metric`, which the compatible one would drop."""
        options = dict(request["Options"])
        if not request["Name"].startswith(OVERLAY_PREFIX) or "metric" not in options:
            return await super().create_network(calls, request)
        [pool] = request["IPAM"]["Config"]
        body = {
            "name": request["Name"],
            "driver": request["Driver"],
            "network_interface": options.pop("parent"),
            "options": options,
            "subnets": [{"subnet": pool["Subnet"], "gateway": pool["Gateway"]}],
        }
        return str((await calls.post("/v4.0.0/libpod/networks/create", body))["id"])

    def repository(self, image: images.ImageReference) -> str:
        """Return the name with its registry, because Podman has no fixed default registry."""
        return image.full_name

    async def adapt_create_request(
        self, calls: JsonClient, spec: api.ContainerSpec, body: Json
    ) -> Json:
        """Use legacy binds, name the image in full, and drop the variables that have no value.

        Podman would fill in `NAME`, and for `*` everything, from its own environment.
        """
        return body | {
            "HostConfig": with_legacy_binds(body["HostConfig"], podman=True),
            "Env": [entry for entry in body["Env"] if "=" in entry],
            "Image": await _qualified_image(calls, spec.image),
        }

    async def check_image(self, calls: JsonClient, container: Json) -> None:
        """Refuse an image that would read the host's environment, or control the host.

        This checks the image that the container was made from: a tag may have moved since the pull.
        """
        image = await calls.get(f"/v4.0.0/libpod/images/{segment(container['Image'])}/json")
        for entry in (image.get("Config") or {}).get("Env") or ():
            if "=" not in entry:  # CVE-2026-57231
                raise TaskFailed(
                    f"the image's variable {entry[:64]!r} has no value, and Podman would give it "
                    "the host's: build the image without it"
                )
        for key in image.get("Annotations") or ():
            if key.startswith(_RUNTIME_ANNOTATIONS):
                raise TaskFailed(
                    f"the image has the annotation {key[:64]!r}, which Podman would pass to the "
                    "container runtime on the host: build the image without it"
                )

    async def containers_outlast_restart(self, calls: JsonClient) -> bool:
        """Return True: Podman's containers do not depend on the process that serves its API."""
        return True


async def _qualified_image(calls: JsonClient, text: str) -> str:
    """Return a reference with its registry; `localhost` for an image that was only built here.

    Podman matches a short name with any local image whose name ends with it, and pulls from that
    image's registry. Anyone who may run a service could plant such an image.
    """
    image = images.pullable(text)
    if image is None:
        return text
    full, built = image.full_name + image.suffix, f"localhost/{image}"
    is_missing = image.domain == images.HUB and not await has_image(calls, full)
    return built if is_missing and await has_image(calls, built) else full


async def has_image(calls: JsonClient, reference: str) -> bool:
    """Return True if the engine has the image locally."""
    try:
        await calls.get(f"/images/{segment(reference)}/json")
    except HTTPError as error:
        if error.status == 404:
            return False
        raise
    return True
