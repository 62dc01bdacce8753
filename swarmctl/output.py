"""Print tables, templates and JSON: the `--format` of lists and the output of `inspect`."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TextIO

import click

from swarmctl.errors import CliError
from swarmctl.humanize import printable
from swarmctl.tabwriter import align
from swarmctl.values import BytesValue, encode
from swarmd.gocompat.jsontext import compact, escape_html, indent
from swarmd.gocompat.template import NilPointer, Struct, Template, TemplateError, TemplateMethod
from swarmd.gocompat.template.errors import FunctionError
from swarmd.gocompat.template.functions import TemplateFunction
from swarmd.gocompat.template.values import Value, is_sequence, show, type_name

QUIET = "{{.ID}}"
TEMPLATE_EXIT_CODE = 64  # exit code for an invalid template, in commands where docker has this code


def echo(*words: object) -> None:
    """Print a human-readable line to standard output, with control characters escaped."""
    click.echo(" ".join(printable(str(word)) for word in words))


def warn(*words: object) -> None:
    """Print a human-readable line to standard error, with control characters escaped."""
    sys.stdout.flush()  # keeps the order where both streams go to one file
    click.echo(" ".join(printable(str(word)) for word in words), err=True)


def _encode(value: Value) -> str:
    if isinstance(value, Struct):
        text = encode(_plain(value))
        return escape_html(text) if value.source is None else text
    if is_sequence(value) and not isinstance(value, BytesValue):
        value = [_plain(item) if isinstance(item, Struct) else item for item in value]
    return encode(None if isinstance(value, NilPointer) else value)


def _plain(value: Struct) -> Any:
    """Return a struct's data for JSON: the value it was made from, else its sorted fields."""
    if value.source is not None:
        return value.source
    return {
        name: value.get(name)
        for name in sorted(value.fields)
        if not isinstance(value.fields[name], TemplateMethod)
    }


def _text(value: Value) -> str:
    if not isinstance(value, str):
        raise FunctionError(f"wrong type for value; expected string; got {type_name(value)}")
    return value


def _join(value: Value, separator: Value) -> str:
    if not is_sequence(value):
        raise FunctionError(f"wrong type for value; expected []string; got {type_name(value)}")
    return _text(separator).join(show(item) for item in value)


def _split(value: Value, separator: Value) -> Value:
    text, mark = _text(value), _text(separator)
    return text.split(mark) if mark else list(text)


def _title(value: Value) -> str:
    out, start = "", True
    for char in _text(value):
        out += char.upper() if start else char
        start = not (char.isalnum() or char in "_'")
    return out


def _pad(value: Value, before: Value, after: Value) -> str:
    text = _text(value)
    if not text or not isinstance(before, int) or not isinstance(after, int):
        return text
    return " " * before + text + " " * after


def _truncate(value: Value, length: Value) -> str:
    text = _text(value)
    return text[:length] if isinstance(length, int) and length >= 0 else text


FUNCTIONS: Mapping[str, TemplateFunction] = {
    "json": _encode,
    "split": _split,
    "join": _join,
    "title": _title,
    "lower": lambda value: _text(value).lower(),
    "upper": lambda value: _text(value).upper(),
    "pad": _pad,
    "truncate": _truncate,
}
# In the header row these functions return their argument unchanged.
_HEADER_FUNCTIONS: Mapping[str, TemplateFunction] = {
    **FUNCTIONS,
    **{name: lambda value: value for name in ("json", "title", "lower", "upper")},
    **{name: lambda value, _: value for name in ("split", "join", "truncate")},
}


def parse(
    text: str, functions: Mapping[str, TemplateFunction] = FUNCTIONS, name: str = ""
) -> Template:
    """Parse a Go template, such as the value of --format. Raises CliError, exit 1."""
    try:
        return Template(name, text, functions)
    except TemplateError as error:
        raise CliError(f"template parsing error: {error}") from None


def run(template: Template, value: Value) -> str:
    """Return the template's text for `value`. Raises CliError."""
    try:
        return template.run(value)
    except TemplateError as error:
        raise CliError(f"template parsing error: {error}") from None


def print_typed(template: Template, value: Struct) -> None:
    """Print `value` by a template. If that fails, end the line and raise CliError."""
    try:
        sys.stdout.write(template.run(value) + "\n")
    except TemplateError as error:
        sys.stdout.write("\n")
        raise CliError(str(error)) from None


def label_header(name: object) -> str:
    """Return the column title of `{{.Label "com.example.zone"}}`: the last part, as words."""
    return str(name).rpartition(".")[2].replace("-", " ").replace("_", " ")


class Listing:
    """Prints lists of one kind of objects: as a table, by a template, or raw."""

    def __init__(
        self,
        titles: Mapping[str, str],
        columns: Iterable[str],
        raw: Mapping[str, str],
        *,
        label: bool = False,
    ) -> None:
        """`titles` are the column titles of all fields that a template may use.

        `columns`: fields of the default table, or templates where one field is not enough. `raw`:
        names and fields of `--format raw`, the id first; docker has none for some lists. `label`:
        whether templates may use `{{.Label "x"}}`.
        """
        self._titles, self._label = titles, label
        cells = (name if "{{" in name else f"{{{{.{name}}}}}" for name in columns)
        self._table = "table " + "\t".join(cells)
        lines = [f"{name}: {{{{.{field}}}}}" for name, field in raw.items()]
        self._raw = "\n".join([*lines, ""]) if raw else "raw"
        self._quiet_raw = lines[0] if raw else "raw"

    def print(self, rows: Iterable[Struct], form: str, quiet: bool) -> None:
        """Print the rows in the format `form`; "" for a table. `quiet`: only the ids.

        Other formats are "json", "raw", a Go template, and "table TEMPLATE", as in `docker node ls
        --format`. Raises CliError for an invalid template.
        """
        source = self._source(form or "table", quiet)
        is_table = source.startswith("table")
        text = source.removeprefix("table") if is_table else source
        text = "{{json .}}" if source == "json" else text
        text = text.strip(" ").replace("\\t", "\t").replace("\\n", "\n")
        template = parse(text)
        if is_table:
            rows = [printable_row(row) for row in rows]
        body = "".join(run(template, row) + "\n" for row in rows)
        if not is_table:
            sys.stdout.write(body)
            return
        fields: dict[str, Value] = dict(self._titles)
        if self._label:
            fields["Label"] = TemplateMethod(label_header)
        header = run(parse(text, _HEADER_FUNCTIONS), Struct("formatter.SubHeaderContext", fields))
        sys.stdout.write(align(f"{header}\n{body}"))

    def _source(self, form: str, quiet: bool) -> str:
        if form == "table":
            return QUIET if quiet else self._table
        if form == "raw":
            return self._quiet_raw if quiet else self._raw
        return form


def printable_row(row: Struct) -> Struct:
    """Escape control characters, so that a node's texts cannot add rows or control the terminal."""

    def clean(value: Value) -> Value:
        if isinstance(value, str):
            return printable(value, keep="")
        if isinstance(value, TemplateMethod):
            function = value.function
            return TemplateMethod(lambda *args: clean(function(*args)))
        return (lambda: clean(value())) if callable(value) else value

    fields = {name: clean(value) for name, value in row.fields.items()}
    return Struct(row.type_name, fields, row.source)


Fetch = Callable[[str], tuple[Struct, str]]  # reference -> (typed object, its JSON text)


def print_objects(
    references: Sequence[str], form: str, fetch: Fetch, *, raw_too: bool = True
) -> None:
    """Print objects as JSON or by a template. Objects that were not found are reported at the end.

    A template runs over the typed object. If that fails and `raw_too` is set, it runs over the raw
    JSON, where a missing key is an error. Raises CliError, with exit code 64 for a template that
    cannot be parsed. Follows `docker inspect`.
    """
    template = None
    if form not in ("", "json"):
        try:
            template = Template("", form, FUNCTIONS)
        except TemplateError as error:
            raise CliError(f"template parsing error: {error}", TEMPLATE_EXIT_CODE) from None
    shown: list[str] = []
    errors: list[str] = []
    for reference in references:
        try:
            typed, raw = fetch(reference)
            if template is not None:
                raw = _by_template(form, template, typed, raw if raw_too else "")
            shown.append(raw)
        except CliError as error:
            errors.append(error.message)
    if template is not None:
        sys.stdout.write("".join(text + "\n" for text in shown) or "\n")
    elif not shown:
        sys.stdout.write("[]\n")
    else:
        whole = "[" + ",".join(shown) + "]"
        sys.stdout.write((compact(whole) if form == "json" else indent(whole)) + "\n")
    if errors:
        raise CliError("\n".join(errors))


def _by_template(form: str, template: Template, typed: Struct, raw: str) -> str:
    try:
        return template.run(typed)
    except TemplateError as error:
        if not raw:
            raise CliError(f"template parsing error: {error}") from None
    try:
        return Template("", form, FUNCTIONS, missing_key_error=True).run(json.loads(raw))
    except TemplateError as error:
        raise CliError(f"template parsing error: {error}") from None


def is_terminal(stream: TextIO) -> bool:
    """Whether `stream` is a terminal."""
    try:
        return stream.isatty()
    except ValueError:
        return False


def stdin_text() -> str:
    """Return one line from standard input, without white space around it."""
    return sys.stdin.readline().strip()
