"""The warning about data that does not outlive its task. Managers and swarmctl both give it."""

from __future__ import annotations


def anonymous_warning(service_name: str, path: str) -> str:
    """Return the text for an anonymous volume, or an image's `VOLUME`, at a path in a container."""
    return (
        f"the files of {service_name} in {path} are deleted with each task, because no named "
        "volume is mounted there. To keep them, mount one at that path"
    )
