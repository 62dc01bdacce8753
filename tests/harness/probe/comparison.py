"""Compares two sites, and holds the result against the tables of docs/reference/network-probe.md.

A row of those tables has the cells observations, shapes, Docker Engine's result and swarmd's. A
cell is a list of shell patterns in backquotes.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from typing import NamedTuple

from tests.harness.lab.process import ROOT
from tests.harness.probe.observations import NEEDS_IPVS, NO_RESPONSE, Observer, observe
from tests.harness.probe.shapes import Shape
from tests.harness.probe.site import Site

PAGE = ROOT / "docs/reference/network-probe.md"
NOT_OBSERVED = "needs IPVS"
ATTEMPTS = 4
THREADS = 48  # most of them wait for a response that does not come


class Result(NamedTuple):
    """One observation of one shape, on both sides."""

    observation: str
    shape: str
    docker: str
    swarmd: str


class Row(NamedTuple):
    """A row of the page: the patterns for each field of a `Result`."""

    observations: Sequence[str]
    shapes: Sequence[str]
    docker: Sequence[str]
    swarmd: Sequence[str]

    def is_about(self, result: Result) -> bool:
        """Whether the row names the result's observation and shape."""
        return _matches(result.observation, self.observations) and _matches(
            result.shape, self.shapes
        )

    def describes(self, result: Result) -> bool:
        """Whether the row names the result's observation and shape, and both its values."""
        return all(map(_matches, result, self))


class Page(NamedTuple):
    """The page's two tables."""

    same: list[Row]
    differences: list[Row]

    def allows(self, result: Result) -> bool:
        """Whether a difference is listed, or an equal result is what the page says about it."""
        if result.docker != result.swarmd:
            return any(row.describes(result) for row in self.differences)
        return all(row.describes(result) for row in self.same if row.is_about(result))


def read_page() -> Page:
    """Return the tables of the page. Raises `ValueError` for a difference without a reason."""
    sections = dict(text.split("\n", 1) for text in PAGE.read_text().split("\n## ")[1:])
    page = Page([], [])
    for title, rows in (("What is the same", page.same), ("What differs", page.differences)):
        for line in sections[title].splitlines():
            if line.startswith("| `"):
                cells = line.strip("|").split("|")
                if rows is page.differences and not "".join(cells[4:]).strip():
                    raise ValueError(f"this difference has no reason: {line}")
                rows.append(Row(*(re.findall("`(.*?)`", cell) for cell in cells[:4])))
    return page


def compare(docker: Site, swarmd: Site, shapes: Iterable[Shape], page: Page) -> list[Result]:
    """Observe these shapes on both sites.

    A result that the page does not allow is observed again: records take a moment to reach every
    node, and a busy machine responds late.
    """
    results, questions = [], {}
    for shape in shapes:
        starts = ["yes" if shape.name in site.containers else "no" for site in (docker, swarmd)]
        results.append(Result("starts", shape.name, *starts))
        if "no" not in starts:
            theirs, ours = (_questions(site, shape) for site in (docker, swarmd))
            for name in filter(theirs.__contains__, ours):
                questions[name, shape.name] = theirs[name], ours[name]

    def ask(key: tuple[str, str], patience: int) -> Result:
        theirs, ours = questions[key]
        reference = NOT_OBSERVED if key[0].endswith(NEEDS_IPVS) else _insist(theirs, patience)
        return Result(*key, reference, _insist(ours, patience))

    latest: dict[tuple[str, str], Result] = {}
    pending = list(questions)
    with ThreadPoolExecutor(THREADS) as pool:
        for attempt in range(ATTEMPTS):
            patience = [2 if attempt else 1] * len(pending)
            latest.update(zip(pending, pool.map(ask, pending, patience), strict=True))
            pending = [key for key in pending if not page.allows(latest[key])]
    return [*results, *latest.values()]


def as_table(results: Iterable[Result]) -> str:
    """Return results as rows for the page, with those that agree in one row."""
    shapes: dict[tuple[str, str, str], list[str]] = {}
    for result in results:
        shapes.setdefault((result.observation, result.docker, result.swarmd), []).append(
            result.shape
        )
    rows: dict[str, list[str]] = {}
    for (observation, docker, swarmd), names in shapes.items():
        rows.setdefault(f"{_cell(names)} | `{docker}` | `{swarmd}`", []).append(observation)
    return "\n".join(sorted(f"| {_cell(names)} | {rest} |" for rest, names in rows.items()))


def _questions(site: Site, shape: Shape) -> dict[str, Callable[[], str]]:
    return dict(Observer(site, site.containers[shape.name]).questions())


def _insist(question: Callable[[], str], attempts: int) -> str:
    responses = (observe(question) for _ in range(attempts))
    return next((text for text in responses if text != NO_RESPONSE), NO_RESPONSE)


def _matches(text: str, patterns: Sequence[str]) -> bool:
    return any(fnmatchcase(text, pattern) for pattern in patterns)


def _cell(texts: Iterable[str]) -> str:
    return ", ".join(f"`{text}`" for text in texts)
