"""Convert secrets and configs to and from the JSON of the REST API."""

from __future__ import annotations

from swarmd import api
from swarmd.engineapi.convert.parts import (
    ANNOTATIONS,
    DRIVER,
    META,
)
from swarmd.engineapi.convert.table import Field, Table

_DATA, _TEMPLATING = Field("Data", "data"), Field("Templating", "templating", DRIVER)
_SECRET_SPEC = Table(
    api.SecretSpec, *ANNOTATIONS, _DATA, Field("Driver", "driver", DRIVER), _TEMPLATING
)
_CONFIG_SPEC = Table(api.ConfigSpec, *ANNOTATIONS, _DATA, _TEMPLATING)

# A secret is shown without its data, because managers do not send any.
secret_json = Table(api.Secret, *META, Field("Spec", "spec", _SECRET_SPEC, always=True)).show
config_json = Table(api.Config, *META, Field("Spec", "spec", _CONFIG_SPEC, always=True)).show
secret_spec, config_spec = _SECRET_SPEC.read, _CONFIG_SPEC.read
