"""Errors of templates that cannot be parsed or run."""

from __future__ import annotations


class TemplateError(Exception):
    """A template that cannot be parsed or run. The text is the one that Go prints."""


class TemplateValueError(Exception):
    """A value cannot be used in a template.

    It is raised where the position in the template is not known, and becomes a `TemplateError`.
    """


class FunctionError(TemplateValueError):
    """A function called in a template refused its arguments.

    Shown as `error calling <name>: ...`.
    """
