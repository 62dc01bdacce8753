"""Build the syntax tree of a template. Errors read `template: <name>:<line>: <what>`, as in Go."""

from __future__ import annotations

from collections.abc import Container
from typing import NoReturn

from swarmd.gocompat.strconv import quote

from .budget import StepBudget
from .errors import TemplateError
from .lexer import Lexer, Token, TokenKind
from .nodes import (
    ActionNode,
    BranchNode,
    ChainNode,
    CommandNode,
    DotNode,
    FieldNode,
    FunctionNode,
    IncludeNode,
    JumpNode,
    LiteralNode,
    NilNode,
    Node,
    Operand,
    PipeNode,
    TextNode,
    Tree,
    VariableNode,
)

DEPTH_MAX = 64  # maximum depth of nested constructs; protects the Python stack from hostile input

_OPERANDS = frozenset(
    (
        TokenKind.BOOL,
        TokenKind.CHARACTER,
        TokenKind.DOT,
        TokenKind.FIELD,
        TokenKind.NAME,
        TokenKind.NUMBER,
        TokenKind.NIL,
    )
) | {TokenKind.RAW, TokenKind.STRING, TokenKind.VARIABLE, TokenKind.OPEN}
_SIMPLE_ESCAPES = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}


class Parser:
    """Parses one template text."""

    def __init__(self, name: str, text: str, functions: Container[str], budget: StepBudget) -> None:
        self._tree = Tree(name, text)
        self._tokens = Lexer(text, budget).tokens()
        self._next = 0
        self._functions = functions
        self._budget = budget
        self._variables = ["$"]
        self._range_depth = 0
        self._depth = 0

    def parse(self) -> Tree:
        """Return the tree of the whole text. Raises `TemplateError`."""
        body, end = self._list(())
        if end is not None:
            self._fail(f"unexpected {{{{{end}}}}}")
        self._tree.body = body
        return self._tree

    # -- token reading ---------------------------------------------------------------

    def _peek(self) -> Token:
        return self._tokens[self._next]

    def _take(self) -> Token:
        self._budget.spend(0, len(self._variables))  # a token may be looked up among them
        token = self._tokens[self._next]
        self._next = min(self._next + 1, len(self._tokens) - 1)
        return token

    def _skip_space(self) -> Token:
        while self._peek().kind is TokenKind.SPACE:
            self._next += 1
        return self._peek()

    def _fail(self, message: str) -> NoReturn:
        position = self._tokens[max(self._next - 1, 0)].position
        line = self._tree.text.count("\n", 0, position) + 1
        raise TemplateError(f"template: {self._tree.name}:{line}: {message}")

    def _unexpected(self, token: Token, context: str) -> NoReturn:
        if token.kind is TokenKind.ERROR:
            self._fail(token.text)
        self._fail(f"unexpected {token} in {context}")

    # -- structure -------------------------------------------------------------------

    def _list(self, stops: tuple[str, ...]) -> tuple[tuple[Node, ...], str | None]:
        """Return the nodes up to a keyword of `stops`, and that keyword (None at the end)."""
        self._depth += 1
        if self._depth > DEPTH_MAX:
            self._fail("template is nested too deeply")
        nodes: list[Node] = []
        while True:
            token = self._take()
            if token.kind is TokenKind.END:
                if stops:
                    self._fail("unexpected EOF")
                self._depth -= 1
                return tuple(nodes), None
            if token.kind is TokenKind.ERROR:
                self._fail(token.text)
            if token.kind is TokenKind.TEXT:
                nodes.append(TextNode(token.position, token.text))
                continue
            word = self._skip_space()
            if word.kind is TokenKind.KEYWORD and word.text in ("end", "else"):
                self._next += 1
                if word.text not in stops:
                    self._fail(f"unexpected {{{{{word.text}}}}}")
                self._depth -= 1
                return tuple(nodes), word.text
            node = self._action()
            if node is not None:
                nodes.append(node)

    def _action(self) -> Node | None:
        token = self._peek()
        if token.kind is not TokenKind.KEYWORD:
            return ActionNode(token.position, self._pipe("command", TokenKind.RIGHT))
        self._next += 1
        if token.text in ("if", "range", "with"):
            return self._branch(token)
        if token.text in ("break", "continue"):
            if not self._range_depth:
                self._fail(f"{{{{{token.text}}}}} outside {{{{range}}}}")
            self._right(f"{{{{{token.text}}}}}")
            return JumpNode(token.position, token.text)
        if token.text in ("define", "block"):
            return self._define(token)
        return self._include(token)

    def _right(self, context: str) -> None:
        token = self._skip_space()
        self._next += 1
        if token.kind is not TokenKind.RIGHT:
            self._unexpected(token, context)

    def _branch(self, word: Token) -> BranchNode:
        kept = len(self._variables)
        pipe = self._pipe(word.text, TokenKind.RIGHT)
        self._range_depth += word.text == "range"
        body, end = self._list(("end", "else"))
        self._range_depth -= word.text == "range"
        otherwise: tuple[Node, ...] = ()
        if end == "else":
            otherwise = self._otherwise(word)
        else:
            self._right("end")
        del self._variables[kept:]
        return BranchNode(word.position, word.text, pipe, body, otherwise)

    def _otherwise(self, word: Token) -> tuple[Node, ...]:
        again = self._skip_space()
        if again.kind is TokenKind.KEYWORD and again.text == word.text and word.text != "range":
            self._next += 1
            return (self._branch(again),)
        self._right("else")
        nodes, _ = self._list(("end",))
        self._right("end")
        return nodes

    def _name(self, context: str) -> str:
        token = self._skip_space()
        self._next += 1
        if token.kind not in (TokenKind.STRING, TokenKind.RAW):
            self._unexpected(token, context)
        return self._string(token)

    def _define(self, word: Token) -> IncludeNode | None:
        context = f"{word.text} clause"
        name = self._name(context)
        pipe = None
        if word.text == "define":
            self._right(context)
        else:
            pipe = self._pipe(context, TokenKind.RIGHT)
        outer, self._variables = self._variables, ["$"]
        body, end = self._list(("end",))
        self._variables = outer
        if end != "end":
            self._fail(f"unexpected {{{{{end}}}}} in {context}")
        self._right("end")
        self._tree.defined.setdefault(name, body)
        return None if word.text == "define" else IncludeNode(word.position, name, pipe)

    def _include(self, word: Token) -> IncludeNode:
        name = self._name("template clause")
        if self._skip_space().kind is TokenKind.RIGHT:
            self._next += 1
            return IncludeNode(word.position, name, None)
        return IncludeNode(word.position, name, self._pipe("template clause", TokenKind.RIGHT))

    # -- pipelines -------------------------------------------------------------------

    def _pipe(self, context: str, end: TokenKind) -> PipeNode:
        position = self._skip_space().position
        names, assign = self._declarations(context)
        commands: list[CommandNode] = []
        while True:
            token = self._skip_space()
            if token.kind is end:
                self._next += 1
                self._check(commands, context)
                return PipeNode(position, tuple(names), assign, tuple(commands))
            if token.kind not in _OPERANDS:
                self._next += 1
                self._unexpected(token, context)
            commands.append(self._command())

    def _check(self, commands: list[CommandNode], context: str) -> None:
        if not commands:
            self._fail(f"missing value for {context}")
        for number, command in enumerate(commands[1:], 2):
            if isinstance(command.args[0], LiteralNode | NilNode | DotNode):
                self._fail(f"non executable command in pipeline stage {number}")

    def _declarations(self, context: str) -> tuple[list[str], bool]:
        names: list[str] = []
        while self._skip_space().kind is TokenKind.VARIABLE:
            back = self._next
            name = self._take().text
            after = self._skip_space()
            if after.kind in (TokenKind.DECLARE, TokenKind.ASSIGN):
                self._next += 1
                names.append(name)
                self._declare(names, after.kind is TokenKind.ASSIGN)
                return names, after.kind is TokenKind.ASSIGN
            if after.kind is not TokenKind.CHAR or after.text != ",":
                self._next = back
                if names:
                    self._fail("range can only initialize variables")
                return names, False
            self._next += 1
            names.append(name)
            if context != "range" or len(names) > 1:
                self._fail(f"too many declarations in {context}")
        if names:
            self._fail("range can only initialize variables")
        return names, False

    def _declare(self, names: list[str], assign: bool) -> None:
        for name in names:
            if assign and name not in self._variables:
                self._fail(f"undefined variable {quote(name)}")
            if not assign:
                self._variables.append(name)

    def _command(self) -> CommandNode:
        position = self._skip_space().position
        args: list[Operand] = []
        while True:
            self._skip_space()
            operand = self._operand()
            if operand is not None:
                args.append(operand)
            token = self._take()
            if token.kind is TokenKind.SPACE:
                continue
            if token.kind in (TokenKind.RIGHT, TokenKind.CLOSE):
                self._next -= 1
            elif token.kind is TokenKind.PIPE:
                after = self._skip_space()
                if after.kind in (TokenKind.RIGHT, TokenKind.CLOSE):
                    self._next += 1
                    self._fail("missing value for command")
            else:
                self._unexpected(token, "operand")
            break
        if not args:
            self._fail("empty command")
        return CommandNode(position, tuple(args))

    def _operand(self) -> Operand | None:
        node = self._term()
        if node is None or self._peek().kind is not TokenKind.FIELD:
            return node
        position = (
            self._peek().position
        )  # for error positions, Go counts a chain from its second name
        names = []
        while self._peek().kind is TokenKind.FIELD:
            names.append(self._take().text[1:])
        if isinstance(node, FieldNode):
            return FieldNode(position, (*node.names, *names))
        if isinstance(node, VariableNode):
            return VariableNode(position, (*node.names, *names))
        if isinstance(node, LiteralNode | NilNode):
            self._fail(f"unexpected . after term {quote(str(node))}")
        return ChainNode(position, node, tuple(names))

    def _term(self) -> Operand | None:
        token = self._skip_space()
        make = {
            TokenKind.NAME: self._function,
            TokenKind.VARIABLE: self._variable,
            TokenKind.OPEN: self._group,
            TokenKind.NUMBER: self._number,
        }.get(token.kind)
        if make is not None:
            return make(self._take())
        if token.kind not in _OPERANDS:
            return None
        self._next += 1
        if token.kind is TokenKind.DOT:
            return DotNode(token.position)
        if token.kind is TokenKind.NIL:
            return NilNode(token.position)
        if token.kind is TokenKind.FIELD:
            return FieldNode(token.position, (token.text[1:],))
        if token.kind is TokenKind.BOOL:
            return LiteralNode(token.position, token.text == "true", token.text)
        if token.kind is TokenKind.CHARACTER:
            text = self._string(token)
            if len(text) != 1:
                self._fail(f"malformed character constant: {token.text}")
            return LiteralNode(token.position, ord(text), token.text)
        return LiteralNode(token.position, self._string(token), token.text)

    def _function(self, token: Token) -> Operand:
        if token.text not in self._functions:
            self._fail(f"function {quote(token.text)} not defined")
        return FunctionNode(token.position, token.text)

    def _variable(self, token: Token) -> Operand:
        if token.text not in self._variables:
            self._fail(f"undefined variable {quote(token.text)}")
        return VariableNode(token.position, (token.text,))

    def _group(self, token: Token) -> Operand:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            self._fail("template is nested too deeply")
        pipe = self._pipe("parenthesized pipeline", TokenKind.CLOSE)
        self._depth -= 1
        return pipe

    def _number(self, token: Token) -> Operand:
        text = token.text.replace("_", "")
        try:
            digits = text.lstrip("+-")
            octal = len(digits) > 1 and digits.isdigit() and digits.startswith("0")
            return LiteralNode(token.position, int(text, 8 if octal else 0), token.text)
        except ValueError:
            pass
        try:
            return LiteralNode(token.position, float(text), token.text)
        except ValueError:
            self._fail(f"illegal number syntax: {quote(token.text)}")

    def _string(self, token: Token) -> str:
        """Return the text that a string or character token means."""
        if token.kind is TokenKind.RAW:
            return token.text[1:-1]
        body, out, position = token.text[1:-1], [], 0
        while position < len(body):
            char = body[position]
            position += 1
            if char != "\\":
                out.append(char)
                continue
            letter = body[position]
            position += 1
            width = {"x": 2, "u": 4, "U": 8}.get(letter, 0)
            if letter in _SIMPLE_ESCAPES or letter in "\\\"'":
                out.append(_SIMPLE_ESCAPES.get(letter, letter))
            elif width and len(body) >= position + width:
                out.append(self._code(body[position : position + width], 16))
                position += width
            elif letter in "01234567":
                out.append(self._code(body[position - 1 : position + 2], 8))
                position += 2
            else:
                self._fail("invalid syntax")
        return "".join(out)

    def _code(self, digits: str, base: int) -> str:
        try:
            return chr(int(digits, base))
        except (ValueError, OverflowError):
            self._fail("invalid syntax")
