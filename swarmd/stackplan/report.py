"""The warnings and errors of a plan."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass
class Report:
    """Warnings and errors about a file, each as `PATH: TEXT`. With errors, nothing is deployed."""

    warnings: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    def warn(self, path: str, text: str) -> None:
        """Add a warning, unless it is there."""
        if (line := f"{path}: {text}") not in self.warnings:
            self.warnings.append(line)

    def refuse(self, path: str, text: str) -> None:
        """Add an error, unless it is there."""
        if (line := f"{path}: {text}") not in self.errors:
            self.errors.append(line)
