"""Convert secrets and configs to and from the JSON of the REST API."""

from __future__ import annotations

import base64
import binascii

from swarmd import api
from swarmd.engineapi.convert.common import Json, annotations_json, driver_json, start
from swarmd.engineapi.convert.fields import Fields
from swarmd.engineapi.errors import bad_request


def secret_json(secret: api.Secret) -> Json:
    """Return a secret. It has no data, because managers do not send any."""
    out = start(secret)
    spec = _spec_json(secret.spec)
    if secret.spec.HasField("driver"):
        spec["Driver"] = driver_json(secret.spec.driver)
    _add_templating(spec, secret.spec)
    out["Spec"] = spec
    return out


def config_json(config: api.Config) -> Json:
    """Return a config with its data."""
    out = start(config)
    spec = _spec_json(config.spec)
    _add_templating(spec, config.spec)
    out["Spec"] = spec
    return out


def _spec_json(spec: api.SecretSpec | api.ConfigSpec) -> Json:
    out = annotations_json(spec.annotations)
    if spec.data:
        out["Data"] = base64.b64encode(spec.data).decode()
    return out


def _add_templating(out: Json, spec: api.SecretSpec | api.ConfigSpec) -> None:
    if spec.HasField("templating"):
        out["Templating"] = driver_json(spec.templating)


def secret_spec(fields: Fields) -> api.SecretSpec:
    """Return the SecretSpec of a create or update request."""
    spec = api.SecretSpec()
    _fill(fields, spec)
    driver = fields.maybe_child("Driver")
    if driver is not None:
        fill_driver(driver, spec.driver)
    return spec


def config_spec(fields: Fields) -> api.ConfigSpec:
    """Return the ConfigSpec of a create or update request."""
    spec = api.ConfigSpec()
    _fill(fields, spec)
    return spec


def _fill(fields: Fields, spec: api.SecretSpec | api.ConfigSpec) -> None:
    spec.annotations.name = fields.text("Name")
    spec.annotations.labels.update(fields.mapping("Labels"))
    spec.data = read_base64(fields.text("Data"))
    templating = fields.maybe_child("Templating")
    if templating is not None:
        fill_driver(templating, spec.templating)


def fill_driver(fields: Fields, driver: api.Driver) -> None:
    """Copy name and options of a driver from a request into `driver`.

    A driver counts as given even when it is empty.
    """
    driver.SetInParent()
    driver.name = fields.text("Name")
    driver.options.update(fields.mapping("Options"))


def read_base64(text: str) -> bytes:
    """Decode base64. Raises a 400 `HTTPError` that names the same position as Go does."""
    data = text.encode("utf-8", "surrogatepass").replace(b"\n", b"").replace(b"\r", b"")
    try:
        # Python accepts extra padding after complete groups of four characters.
        if len(data) % 4:
            raise binascii.Error("length")
        return base64.b64decode(data, validate=True)
    except binascii.Error:
        alphabet = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
        position = next((at for at, byte in enumerate(data) if byte not in alphabet), len(data))
        # Go reads groups of four characters. If the last one is incomplete, Go names its beginning.
        if position == len(data):
            position -= position % 4
        raise bad_request(f"illegal base64 data at input byte {position}") from None
