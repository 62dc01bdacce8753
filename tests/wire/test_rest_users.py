"""Who the REST API takes its clients for."""

from __future__ import annotations

import json
import os
from pathlib import Path

from swarmd.http.client import UnixClient
from tests.wire.rest_kit import serving


async def test_client_of_the_unix_socket_is_an_admin_named_by_its_uid(tmp_path: Path) -> None:
    async with serving(tmp_path) as rest:
        _, body = await UnixClient(rest.path, "api").call("GET", "/swarmd/whoami")
    expected = {"Name": f"uid={os.getuid()}", "Role": "admin", "Stacks": [], "Grants": []}
    assert json.loads(body) == expected
