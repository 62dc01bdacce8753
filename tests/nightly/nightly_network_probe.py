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


def test_every_difference_from_docker_engine_is_listed_with_its_reason() -> None:
    require_engine(*PROGRAMS)
    page = read_page()
    sites = Site(swarmd=False), Site(swarmd=True)
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        list(pool.map(stack.enter_context, sites))
        results = []
        for availability in ("active", "pause", "drain"):
            list(pool.map(Site.start_shapes, sites, [availability] * 2))
            shapes = [shape for shape in SHAPES if shape.observed_on == availability]
            results += compare(*sites, shapes, page)
    print(as_table(results), *(site.errors for site in sites), sep="\n")
    unlisted = as_table(result for result in results if not page.allows(result))
    assert not unlisted, f"the page does not have these rows:\n{unlisted}"
    unseen = [row for row in page.same if not any(map(row.describes, results))]
    assert not unseen, "the page says that these are the same, but that was not observed"
