"""Affinity and constraint expressions of Swarm v1: KEY==VALUE or KEY!=VALUE.

VALUE may be a glob or a /regular expression/. A "~" before it makes the condition a preference
only.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from msgspec import Struct

from swarmd.classic.scheduler.errors import BadExpression
from swarmd.gocompat.regexp import matcher

OPERATORS = ("==", "!=")
_KEY = re.compile(r"[a-z_][a-z0-9\-_.]+", re.I | re.A)
_VALUE = re.compile(r"[=!/]?(~)?[a-z0-9:\-_\s.*/()?+\[\]\\^$|]+", re.I | re.A)
# Longest value of an expression. It is matched only against labels and names.
VALUE_CHARACTERS_MAX = 1024


class Expression(Struct, frozen=True):
    """One condition. A soft one is dropped when no node satisfies it."""

    key: str
    operator: str
    value: str
    soft: bool = False

    def __str__(self) -> str:
        return f"{self.key}{self.operator}{self.value}"

    def matches(self, *candidates: str) -> bool:
        """Whether the condition holds for at least one of `candidates`.

        An invalid regular expression matches nothing, so "!=" holds.
        """
        hit = _any_match(self.value, candidates)
        return hit if self.operator == "==" else not hit


def parse(texts: Iterable[str]) -> list[Expression]:
    """Read expressions. Raises `BadExpression` with the texts of Swarm v1."""
    return [_parse_one(text) for text in texts]


def _parse_one(text: str) -> Expression:
    for operator in OPERATORS:
        key, found, value = text.partition(operator)
        if not found:
            continue
        if not _KEY.fullmatch(key):
            raise BadExpression(f"Key '{key}' is invalid")
        if len(value) > VALUE_CHARACTERS_MAX or not _VALUE.fullmatch(value):
            raise BadExpression(f"Value '{value}' is invalid")
        bare = value.lstrip("~")
        return Expression(key, operator, bare, value.startswith("~"))
    raise BadExpression("One of operator ==, != is expected")


def _any_match(value: str, candidates: Iterable[str]) -> bool:
    if len(value) > 1 and value.startswith("/") and value.endswith("/"):
        pattern = value[1:-1]
    else:
        pattern = "^" + value.replace("*", ".*") + "$"
    return any(map(matcher([pattern]), candidates))
