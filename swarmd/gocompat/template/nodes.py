"""The parsed template: one class per construct. `str()` writes a node as Go does.

These are named tuples because the command line creates the classes at every start, and a frozen
dataclass takes five times as long to create.
"""

from __future__ import annotations

from typing import NamedTuple, TypeAlias

from swarmd.gocompat.strconv import quote


class TextNode(NamedTuple):
    """Text outside of `{{ }}`."""

    position: int
    text: str


class LiteralNode(NamedTuple):
    """A constant: string, number, character or bool. `source` is its spelling in the template."""

    position: int
    value: object
    source: str

    def __str__(self) -> str:
        return self.source


class NilNode(NamedTuple):
    """Go's constant `nil`."""

    position: int

    def __str__(self) -> str:
        return "nil"


class DotNode(NamedTuple):
    """The dot: the current value."""

    position: int

    def __str__(self) -> str:
        return "."


class FieldNode(NamedTuple):
    """`.A.B`, fields of the current value."""

    position: int
    names: tuple[str, ...]

    def __str__(self) -> str:
        return "".join("." + name for name in self.names)


class VariableNode(NamedTuple):
    """`$x.A.B`, a variable or its fields. `names[0]` is the variable with its dollar sign."""

    position: int
    names: tuple[str, ...]

    def __str__(self) -> str:
        return ".".join(self.names)


class FunctionNode(NamedTuple):
    """A function name."""

    position: int
    name: str

    def __str__(self) -> str:
        return self.name


class ChainNode(NamedTuple):
    """`(pipeline).A.B`, fields of a pipeline's result."""

    position: int
    node: Operand
    names: tuple[str, ...]

    def __str__(self) -> str:
        inner = f"({self.node})" if isinstance(self.node, PipeNode) else str(self.node)
        return inner + "".join("." + name for name in self.names)


class CommandNode(NamedTuple):
    """One stage of a pipeline: an operand, or a function with arguments."""

    position: int
    args: tuple[Operand, ...]

    def __str__(self) -> str:
        return " ".join(f"({arg})" if isinstance(arg, PipeNode) else str(arg) for arg in self.args)


class PipeNode(NamedTuple):
    """`$x := command | command`.

    Declares the variables in `names`, or sets them if `assign` is true.
    """

    position: int
    names: tuple[str, ...]
    assign: bool
    commands: tuple[CommandNode, ...]

    def __str__(self) -> str:
        head = ""
        if self.names:
            head = ", ".join(self.names) + (" = " if self.assign else " := ")
        return head + " | ".join(map(str, self.commands))


Operand: TypeAlias = (
    LiteralNode | NilNode | DotNode | FieldNode | VariableNode | FunctionNode | ChainNode | PipeNode
)


class ActionNode(NamedTuple):
    """`{{pipeline}}`: prints the result, unless the pipeline only sets variables."""

    position: int
    pipe: PipeNode


class BranchNode(NamedTuple):
    """`if`, `range` or `with`, with the part before `else` and the part after it."""

    position: int
    kind: str
    pipe: PipeNode
    body: tuple[Node, ...]
    otherwise: tuple[Node, ...]

    def __str__(self) -> str:
        return f"{{{{{self.kind} {self.pipe}}}}}"


class JumpNode(NamedTuple):
    """`break` or `continue` inside `range`."""

    position: int
    kind: str


class IncludeNode(NamedTuple):
    """`{{template "name" pipeline}}`: inserts the output of a named template."""

    position: int
    name: str
    pipe: PipeNode | None

    def __str__(self) -> str:
        tail = f" {self.pipe}" if self.pipe else ""
        return f"{{{{template {quote(self.name)}{tail}}}}}"


Node: TypeAlias = TextNode | ActionNode | BranchNode | JumpNode | IncludeNode


class Tree:
    """A whole template, with the named templates defined in it."""

    def __init__(self, name: str, text: str) -> None:
        self.name, self.text = name, text
        self.body: tuple[Node, ...] = ()
        self.defined: dict[str, tuple[Node, ...]] = {}
