"""Checks secrets and configs: names, sizes, drivers, and what an update may change.

See docs/reference/behaviour.md#errors-of-secrets-and-configs.
"""

from __future__ import annotations

import hmac

from swarmd import api
from swarmd.base.errors import InvalidArgument
from swarmd.manager.controlapi.validate_names import check_payload_name

SECRET_BYTES_LIMIT = 500 * 1024
CONFIG_BYTES_LIMIT = 1000 * 1024


def check_secret_spec(spec: api.SecretSpec) -> None:
    """Check a secret: it has data, or a driver that will fetch the data.

    Raises `InvalidArgument`.
    """
    check_payload_name(spec.annotations)
    if spec.HasField("driver"):
        if not spec.driver.name:
            raise InvalidArgument("secret driver must have a name")
        return
    if not 1 <= len(spec.data) < SECRET_BYTES_LIMIT:
        raise InvalidArgument(
            f"secret data must be larger than 0 and less than {SECRET_BYTES_LIMIT} bytes"
        )


def check_config_spec(spec: api.ConfigSpec) -> None:
    """Check a config: it must have data. Raises `InvalidArgument`."""
    check_payload_name(spec.annotations)
    if not 1 <= len(spec.data) < CONFIG_BYTES_LIMIT:
        raise InvalidArgument(
            f"config data must be larger than 0 and less than {CONFIG_BYTES_LIMIT} bytes"
        )


def check_labels_only(
    stored: api.SecretSpec | api.ConfigSpec, wanted: api.SecretSpec | api.ConfigSpec
) -> None:
    """Refuse changes of anything but labels.

    `wanted` may contain the stored data again, or no data. Raises `InvalidArgument`.
    """
    same_data = not wanted.data or hmac.compare_digest(wanted.data, stored.data)
    if wanted.annotations.name != stored.annotations.name or not same_data:
        raise InvalidArgument("only updates to Labels are allowed")
