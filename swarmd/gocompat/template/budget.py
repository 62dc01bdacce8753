"""Limits the work that untrusted templates can cause."""

from __future__ import annotations

from .errors import TemplateError

CHARACTERS_PER_STEP = 64


class StepBudget:
    """The steps that templates may still take, to be parsed and to run. Several can share one."""

    def __init__(self, steps: float = float("inf")) -> None:
        self._left = steps

    def spend(self, steps: int = 1, characters: int = 0) -> None:
        """Count steps, and the characters that they handle. Raises `TemplateError` at the limit."""
        self._left -= steps + characters // CHARACTERS_PER_STEP
        if self._left < 0:
            raise TemplateError("template: too much work: it takes too many steps or too much text")
