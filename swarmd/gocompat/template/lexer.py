"""Split template text into tokens: literal text, and the parts of what is inside `{{ }}`."""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import NamedTuple

from swarmd.gocompat.strconv import quote

from .budget import StepBudget


class TokenKind(Enum):
    """The kinds of tokens in a template: literal text, delimiters, names, constants, operators."""

    TEXT = auto()
    LEFT = auto()
    RIGHT = auto()
    SPACE = auto()
    FIELD = auto()
    VARIABLE = auto()
    NAME = auto()
    KEYWORD = auto()
    BOOL = auto()
    NIL = auto()
    DOT = auto()
    NUMBER = auto()
    CHARACTER = auto()
    STRING = auto()
    RAW = auto()
    PIPE = auto()
    DECLARE = auto()
    ASSIGN = auto()
    OPEN = auto()
    CLOSE = auto()
    CHAR = auto()
    ERROR = auto()
    END = auto()


KEYWORDS = frozenset(
    ("block", "break", "continue", "define", "else", "end", "if", "range", "template", "with")
)
_TRIM_LEFT = re.compile(r"\{\{-[ \t\r\n]")
_COMMENT = re.compile(r"[ \t\r\n]*/\*")
_RIGHT = re.compile(r"([ \t\r\n]+-)?\}\}")
_WORD = re.compile(r"\w+")
_TOKEN = re.compile(
    r"""
    (?P<SPACE>[ \t\r\n]+)
  | (?P<FIELD>\.[A-Za-z_]\w*)
  | (?P<VARIABLE>\$\w*)
  | (?P<NUMBER>[+-]?(?:0[xX][0-9a-fA-F_]+|0[bB][01_]+|0[oO][0-7_]+
        |(?:\d[\d_]*)?\.?\d[\d_]*\.?(?:[eE][+-]?\d+)?))
  | (?P<DOT>\.)
  | (?P<NAME>[A-Za-z_]\w*)
  | (?P<STRING>"(?>[^"\\\n]|\\.)*+")
  | (?P<CHARACTER>'(?>[^'\\\n]|\\.)*+')
  | (?P<RAW>`[^`]*`)
  | (?P<DECLARE>:=) | (?P<ASSIGN>=) | (?P<PIPE>\|) | (?P<OPEN>\() | (?P<CLOSE>\))
    """,
    re.VERBOSE,
)


class Token(NamedTuple):
    """One token; `position` is its offset in the template."""

    kind: TokenKind
    text: str
    position: int

    def __str__(self) -> str:
        if self.kind is TokenKind.END:
            return "EOF"
        if self.kind is TokenKind.ERROR:
            return self.text
        if self.kind is TokenKind.KEYWORD:
            return f"<{self.text}>"
        return quote(self.text[:10]) + "..." if len(self.text) > 10 else quote(self.text)


class _Bad(Exception):
    def __init__(self, message: str, position: int) -> None:
        super().__init__(message)
        self.position = position


class Lexer:
    """Splits one template into tokens."""

    def __init__(self, text: str, budget: StepBudget) -> None:
        self._text = text
        self._budget = budget
        self._position = 0
        self._depth = 0
        self._tokens: list[Token] = []

    def tokens(self) -> list[Token]:
        """Return all tokens. The last one is END, or ERROR with the error text.

        The error is a token because Go reads the template while it parses: an error that the parser
        finds before that place is reported first.
        """
        try:
            return self._all()
        except _Bad as bad:
            return [*self._tokens, Token(TokenKind.ERROR, str(bad), bad.position)]

    def _all(self) -> list[Token]:
        trim_next = False
        while True:
            start = self._text.find("{{", self._position)
            literal = self._text[self._position : start if start >= 0 else None]
            begin = self._position
            if trim_next:
                begin += len(literal) - len(literal.lstrip(" \t\r\n"))
                literal = literal.lstrip(" \t\r\n")
            trim_before = start >= 0 and bool(_TRIM_LEFT.match(self._text, start))
            if trim_before:
                literal = literal.rstrip(" \t\r\n")
            if literal:
                self._add(TokenKind.TEXT, literal, begin)
            if start < 0:
                self._add(TokenKind.END, "", len(self._text))
                return self._tokens
            self._position = start + (3 if trim_before else 2)
            trim_next = self._comment() if self._at_comment() else self._action(start)

    def _at_comment(self) -> bool:
        return bool(_COMMENT.match(self._text, self._position))

    def _comment(self) -> bool:
        self._budget.spend()
        end = self._text.find("*/", self._position)
        if end < 0:
            raise self._error("unclosed comment", self._position)
        found = _RIGHT.match(self._text, end + 2)
        if found is None:
            raise self._error("comment ends before closing delimiter", end)
        self._position = found.end()
        return found.group(1) is not None

    def _action(self, start: int) -> bool:
        """Read the tokens of one `{{ }}`. Returns whether white space after it must be dropped."""
        self._add(TokenKind.LEFT, "{{", start)
        self._depth = 0
        while True:
            right = _RIGHT.match(self._text, self._position)
            if right is not None:
                if self._depth:
                    raise self._error("unclosed left paren", self._position)
                self._add(TokenKind.RIGHT, "}}", self._position)
                self._position = right.end()
                return right.group(1) is not None
            if self._position >= len(self._text):
                raise self._error("unclosed action", self._position)
            self._one()

    def _one(self) -> None:
        position = self._position
        found = _TOKEN.match(self._text, position)
        if found is None or found.lastgroup is None:
            self._odd(self._text[position])
            return
        kind, text = TokenKind[found.lastgroup], found.group()
        if kind is TokenKind.NAME:
            kind = _name_kind(text)
        self._position = found.end()
        if kind is TokenKind.NUMBER and (rest := _WORD.match(self._text, self._position)):
            raise self._error(f"bad number syntax: {quote(text + rest.group())}")
        self._depth += {TokenKind.OPEN: 1, TokenKind.CLOSE: -1}.get(kind, 0)
        if self._depth < 0:
            raise self._error("unexpected right paren", position)
        self._add(kind, text, position)

    def _odd(self, char: str) -> None:
        if char == '"':
            raise self._error("unterminated quoted string")
        if char == "`":
            raise self._error("unterminated raw quoted string")
        if char == "'":
            raise self._error("unterminated character constant")
        if char == ":":
            raise self._error("expected :=")
        if not (char.isascii() and char.isprintable()):
            raise self._error(f"unrecognized character in action: U+{ord(char):04X} '{char}'")
        self._add(TokenKind.CHAR, char, self._position)
        self._position += 1

    def _add(self, kind: TokenKind, text: str, position: int) -> None:
        self._budget.spend()
        self._tokens.append(Token(kind, text, position))

    def _error(self, message: str, position: int | None = None) -> _Bad:
        return _Bad(message, self._position if position is None else position)


def _name_kind(text: str) -> TokenKind:
    if text in KEYWORDS:
        return TokenKind.KEYWORD
    return {"true": TokenKind.BOOL, "false": TokenKind.BOOL, "nil": TokenKind.NIL}.get(
        text, TokenKind.NAME
    )
