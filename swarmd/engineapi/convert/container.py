"""Convert container specs to and from the JSON of the REST API."""

from __future__ import annotations

from swarmd import api
from swarmd.engineapi.convert.codecs import PLAIN_DURATION, enum
from swarmd.engineapi.convert.common import numbers
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.mount import MOUNT
from swarmd.engineapi.convert.privileges import PRIVILEGES
from swarmd.engineapi.convert.table import Field, Table
from swarmd.engineapi.errors import bad_request


def _check_config_target(fields: Fields, reference: api.ConfigReference) -> None:
    if not reference.HasField("target"):
        raise bad_request("invalid Config: either File or Runtime should be set")
    if fields.get("File") is not None and fields.get("Runtime") is not None:
        raise bad_request("invalid Config: cannot specify both File and Runtime")


_HEALTHCHECK = Table(
    api.HealthConfig,
    Field("Test", "test"),
    Field("Interval", "interval", PLAIN_DURATION),
    Field("Timeout", "timeout", PLAIN_DURATION),
    Field("StartPeriod", "start_period", PLAIN_DURATION),
    Field("StartInterval", "start_interval", PLAIN_DURATION, since=(1, 44)),
    Field("Retries", "retries"),
)
_DNS = Table(
    api.ContainerSpec.DNSConfig,
    Field("Nameservers", "nameservers"),
    Field("Search", "search"),
    Field("Options", "options"),
)
_FILE = Table(
    api.FileTarget,
    Field("Name", "name", always=True),
    Field("UID", "uid", always=True),
    Field("GID", "gid", always=True),
    Field("Mode", "mode", always=True),
)
_SECRET = Table(
    api.SecretReference,
    Field("File", "file", _FILE),
    Field("SecretID", "secret_id", always=True),
    Field("SecretName", "secret_name", always=True),
    needs="file",
)
_CONFIG = Table(
    api.ConfigReference,
    Field("File", "file", _FILE),
    Field("Runtime", "runtime", Table(api.RuntimeTarget)),
    Field("ConfigID", "config_id", always=True),
    Field("ConfigName", "config_name", always=True),
    needs="target",
    finish=_check_config_target,
)
_ULIMIT = Table(
    api.ContainerSpec.Ulimit,
    Field("Name", "name", always=True),
    Field("Hard", "hard", always=True),
    Field("Soft", "soft", always=True),
)
_ISOLATION = enum(numbers(api.ContainerSpec.Isolation, "ISOLATION_"), unknown=lambda number: None)

CONTAINER = Table(
    api.ContainerSpec,
    Field("Image", "image"),
    Field("Labels", "labels"),
    Field("Command", "command"),
    Field("Args", "args"),
    Field("Hostname", "hostname"),
    Field("Env", "env"),
    Field("Dir", "dir"),
    Field("User", "user"),
    Field("Groups", "groups"),
    Field("Privileges", "privileges", PRIVILEGES),
    Field("Init", "init"),
    Field("StopSignal", "stop_signal"),
    Field("TTY", "tty"),
    Field("OpenStdin", "open_stdin"),
    Field("ReadOnly", "read_only"),
    Field("Mounts", "mounts", MOUNT),
    Field("StopGracePeriod", "stop_grace_period"),
    Field("Healthcheck", "healthcheck", _HEALTHCHECK),
    Field("Hosts", "hosts"),
    Field("DNSConfig", "dns_config", _DNS),
    Field("Secrets", "secrets", _SECRET),
    Field("Configs", "configs", _CONFIG),
    Field("Isolation", "isolation", _ISOLATION),
    Field("Sysctls", "sysctls", since=(1, 40)),
    Field("CapabilityAdd", "capability_add", since=(1, 41)),
    Field("CapabilityDrop", "capability_drop", since=(1, 41)),
    Field("Ulimits", "ulimits", _ULIMIT, since=(1, 41)),
    Field("OomScoreAdj", "oom_score_adj", since=(1, 46)),
)
