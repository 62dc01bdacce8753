"""Go's text/template language: parse a template, run it over plain Python values.

Docker users write Go templates in service specs and in `--format`. Both must give the same output
as Docker's programs, down to the text of an error. Start reading at `template.Template`.
"""

from .errors import TemplateError
from .template import Template
from .values import NilPointer, Struct, TemplateMethod

__all__ = ["TemplateMethod", "NilPointer", "Struct", "Template", "TemplateError"]
