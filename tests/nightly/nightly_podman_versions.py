"""Behaviour that depends on the engine's version, with Podman in place of Docker Engine."""

from tests.interop.test_engine_versions import *  # noqa: F403

USES_PODMAN = True  # read by the fixture `lab`
