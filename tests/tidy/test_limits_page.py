"""The page of limits names existing constants and their values."""

from __future__ import annotations

import importlib
import re
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import fields

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/limits.md"
COLUMNS = ["door", "who", "may cost at most", "constant", "at the limit"]
WHO = {"stranger", "worker", "former manager", "local user"}
CONSTANT = re.compile(r"`(swarmd\.[\w.]+)` = ([\d,.]+)(?: (KiB|MiB|s|min|h|days))?(?=, `|$)")
UNITS = {"KiB": 1 << 10, "MiB": 1 << 20, "s": 1, "min": 60, "h": 3600, "days": 86_400, "": 1}


def rows() -> list[list[str]]:
    table, _, _ = PAGE.read_text().partition("\n## ")
    lines = [line for line in table.splitlines() if line.startswith("|")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]


def value_of(name: str) -> Any:
    """Return the value of `module.CONSTANT`, `module.OBJECT.field` or `module.Class.field`.

    For a class it is the field's default.
    """
    module, _, rest = name.rpartition(".")
    try:
        return getattr(importlib.import_module(module), rest)
    except ModuleNotFoundError:
        module, _, kind = module.rpartition(".")
        owner = getattr(importlib.import_module(module), kind)
        if not isinstance(owner, type):
            return getattr(owner, rest)
        return next(field.default for field in fields(owner) if field.name == rest)


def test_the_table_has_its_columns() -> None:
    head, _, *body = rows()
    assert head == COLUMNS
    for row in body:
        assert len(row) == len(COLUMNS), row
        assert set(row[1].split(", ")) <= WHO, row


@pytest.mark.parametrize("row", rows()[2:], ids=lambda row: row[3])
def test_each_constant_has_the_value_on_the_page(row: list[str]) -> None:
    found = CONSTANT.findall(row[3])
    assert len(found) == row[3].count("`") // 2 > 0, f"cannot be read: {row[3]}"
    for name, number, unit in found:
        assert value_of(name) == float(number.replace(",", "")) * UNITS[unit], name
