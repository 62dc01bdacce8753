"""Pulls the image of a task."""

from __future__ import annotations

import logging
from contextlib import aclosing

from swarmd import api
from swarmd.base import images
from swarmd.transport.http.jsonclient import JsonClient
from swarmd.worker.engine.base import TaskFailed
from swarmd.worker.engine.client import translated
from swarmd.worker.engine.dialect import Dialect, has_image

log = logging.getLogger(__name__)


async def pull_image(calls: JsonClient, dialect: Dialect, spec: api.ContainerSpec) -> str:
    """Pull the newest version of the image in `spec`. Returns why that failed, or "".

    A failure matters only if the image is missing here: then the engine refuses to create the
    container. Raises `Unavailable` if the engine does not respond.
    """
    image = images.pullable(spec.image)
    if image is None:
        return ""
    name, auth = dialect.repository(image), spec.pull_options.registry_auth
    headers = {"X-Registry-Auth": auth} if auth else {}
    target = calls.target("/images/create", fromImage=name, tag=image.digest or image.tag)
    failure = ""
    try:
        with translated():
            if image.digest and await has_image(calls, name + image.suffix):
                return ""
            async with aclosing(calls.lines("POST", target, headers)) as lines:
                async for line in lines:
                    if "error" in line:
                        failure = str(line["error"])
    except TaskFailed as error:
        failure = str(error)
    if failure:
        log.info("pulling %s failed: %s", image, failure)
    if not auth and images.asks_for_login(failure):
        failure += "; the service has no registry login: send one with --with-registry-auth"
    return failure
