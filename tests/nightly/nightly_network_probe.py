"""A container observes and reaches on swarmd what it does on Docker Engine's own swarm.

Each difference must be in docs/reference/network-probe.md, with its reason. The test prints all
results in the form of that page's rows (`pytest -rP`).
"""

from __future__ import annotations

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.harness.lab.engines import require_engine
from tests.harness.lab.overlay import PROGRAMS
from tests.harness.probe.comparison import as_table, compare, read_page
from tests.harness.probe.shapes import SHAPES
from tests.harness.probe.site import Site

pytestmark = [pytest.mark.engine, pytest.mark.timeout(1200)]

# What the page says that swarmd tells its user.
TOLD = (
    "iptables=false does not apply to swarmd",
    "publish its port on 127.0.0.1",
)


def messages_to_the_user(site: Site) -> str:
    """Return the warnings of `docker info`, and the error for the network docker_gwbridge."""
    warnings = [site.nodes[name].docker("info") for name in ("main", "manual")]
    url = "http://swarmd/networks/docker_gwbridge"
    error = site.manager.run(["curl", "--silent", "--unix-socket", str(site.manager.socket), url])
    return "".join(done.stdout + done.stderr for done in (*warnings, error))


def test_every_difference_from_docker_engine_is_listed_with_its_reason() -> None:
    require_engine(*PROGRAMS, "curl")
    page = read_page()
    sites = Site(swarmd=False), Site(swarmd=True)
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        list(pool.map(stack.enter_context, sites))
        results = []
        for availability in ("active", "pause", "drain"):
            list(pool.map(Site.start_shapes, sites, [availability] * 2))
            shapes = [shape for shape in SHAPES if shape.observed_on == availability]
            results += compare(*sites, shapes, page)
        told = messages_to_the_user(sites[1])
    print(as_table(results), *(site.errors for site in sites), sep="\n")
    unlisted = as_table(result for result in results if not page.allows(result))
    assert not unlisted, f"the page does not have these rows:\n{unlisted}"
    unseen = [row for row in page.same if not any(map(row.describes, results))]
    assert not unseen, "the page says that these are the same, but that was not observed"
    assert [text for text in TOLD if text not in told] == [], told
