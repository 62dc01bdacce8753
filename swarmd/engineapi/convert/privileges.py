"""Convert the privileges of a container spec to and from the JSON of the REST API."""

from __future__ import annotations

from swarmd import api
from swarmd.engineapi.convert.codecs import Codec, enum
from swarmd.engineapi.convert.common import Json, numbers
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.convert.table import Field, Table
from swarmd.engineapi.errors import bad_request

_Seccomp, _AppArmor = api.Privileges.SeccompOpts, api.Privileges.AppArmorOpts


def _show_credential(spec: api.Privileges.CredentialSpec) -> Json:
    return {"Config": spec.config, "File": spec.file, "Registry": spec.registry}


def _read_credential(parent: Fields, name: str) -> dict[str, str] | None:
    """A credential spec must have exactly one of its three sources."""
    if (fields := parent.maybe_child(name)) is None:
        return None
    sources = ("config", "file", "registry")
    given = {source: text for source in sources if (text := fields.text(source.capitalize()))}
    if not given:
        text = 'must either provide "file", "registry", or "config" for credential spec'
        raise bad_request(f"invalid CredentialSpec: {text}")
    if len(given) > 1:
        names = [f'"{source}"' for source in given]
        first = names[0] if len(names) == 2 else ", ".join(names[:-1]) + ","
        raise bad_request(
            f"invalid CredentialSpec: cannot specify both {first} and {names[-1]} credential specs"
        )
    return given


_SELINUX = Table(
    api.Privileges.SELinuxContext,
    Field("Disable", "disable", always=True),
    Field("User", "user", always=True),
    Field("Role", "role", always=True),
    Field("Type", "type", always=True),
    Field("Level", "level", always=True),
)
# Unknown modes count as the default, as in Docker Engine.
_SECCOMP = Table(
    _Seccomp,
    Field("Mode", "mode", enum(numbers(_Seccomp.SeccompMode), exact=True)),
    Field("Profile", "profile"),
)
_APPARMOR = Table(
    _AppArmor, Field("Mode", "mode", enum(numbers(_AppArmor.AppArmorMode), exact=True))
)
PRIVILEGES = Table(
    api.Privileges,
    Field(
        "CredentialSpec", "credential_spec", Codec(_show_credential, _read_credential), null=True
    ),
    Field("SELinuxContext", "selinux_context", _SELINUX, null=True),
    Field("Seccomp", "seccomp", _SECCOMP, since=(1, 44)),
    Field("AppArmor", "apparmor", _APPARMOR, since=(1, 44)),
    Field("NoNewPrivileges", "no_new_privileges", always=True, since=(1, 44)),
)
