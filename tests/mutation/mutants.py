"""Finds the mutants of a module, and applies one to the running process without changing a file."""

import ast
import builtins
import copy
import gc
from collections.abc import Iterator
from dataclasses import dataclass
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType

_OPERATORS = {
    ast.Eq: ast.NotEq,
    ast.NotEq: ast.Eq,
    ast.Is: ast.IsNot,
    ast.IsNot: ast.Is,
    ast.In: ast.NotIn,
    ast.NotIn: ast.In,
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
    ast.Add: ast.Sub,
    ast.Sub: ast.Add,
    ast.Mult: ast.Div,
    ast.Div: ast.Mult,
    ast.And: ast.Or,
    ast.Or: ast.And,
}
_original_get_code = SourceFileLoader.get_code
_replaced_code: dict[str, CodeType] = {}


@dataclass
class Mutant:
    """A replacement for one syntax node, which is part of the statement that starts at ``line``."""

    module: Module
    line: int
    original: ast.AST
    replacement: ast.AST

    @property
    def location(self) -> str:
        return f"{self.module.path}:{self.line}"

    def __str__(self) -> str:
        return f"{self.location}: {ast.unparse(self.original)} -> {ast.unparse(self.replacement)}"

    def touches(self, lines: set[int]) -> bool:
        """Return whether a part of the replaced code is on one of these lines."""
        own_lines = range(self.original.lineno, self.original.end_lineno + 1)
        return not lines.isdisjoint(own_lines)

    def apply(self) -> None:
        """Change the code of this process. This cannot be undone."""
        # The original stays as dead code, because a function only accepts new code that has the
        # same free variables. Omitting a call of `super()`, for example, would remove one.
        replacement = self.replacement
        if isinstance(self.original, ast.stmt):
            replacement = ast.If(ast.Constant(True), [replacement], [self.original])
        elif not isinstance(self.original, ast.Constant):
            replacement = ast.IfExp(ast.Constant(True), replacement, self.original)
        self.module.replace({self.original: replacement})


class Module:
    """The syntax tree and the existing functions of a source file."""

    def __init__(self, path: Path, functions: list[FunctionType]) -> None:
        self.path = path
        self._filename = str(path.resolve())
        self._tree = ast.parse(path.read_text())
        self._functions = [f for f in functions if f.__code__.co_filename == self._filename]

    def mutants(self) -> Iterator[Mutant]:
        """Yield all mutants of the bodies of the functions."""
        for statement in _statements(self._tree):
            for node in _parts(statement):
                for replacement in _replacements(node):
                    yield Mutant(self, statement.lineno, node, replacement)
            if isinstance(statement, ast.If):
                for value in (False, True):
                    yield Mutant(self, statement.lineno, statement.test, ast.Constant(value))

    def record_coverage(self, wanted: set[str], reached: set[str]) -> None:
        """Make each wanted statement add its location to a set. This is faster than tracing."""
        builtins._record_location = reached.add
        replacements = {}
        for statement in _statements(self._tree):
            location = f"{self.path}:{statement.lineno}"
            if location in wanted:
                probe = ast.parse(f"_record_location({location!r})")
                replacements[statement] = [*probe.body, statement]
        self.replace(replacements)

    def replace(self, replacements: dict) -> None:
        """Replace syntax nodes, and give the existing functions the resulting code."""

        class Replacer(ast.NodeTransformer):
            def visit(self, node: ast.AST) -> ast.AST:
                self.generic_visit(node)
                return replacements.get(node, node)

        tree = ast.fix_missing_locations(Replacer().visit(self._tree))
        compiled = compile(tree, self._filename, "exec")
        codes = {_identity(code): code for code in _nested_codes(compiled)}
        for function in self._functions:
            if function.__name__ != "<lambda>":
                function.__code__ = codes.get(_identity(function.__code__), function.__code__)
        # Some modules are imported only while a test runs.
        _replaced_code[self._filename] = compiled
        SourceFileLoader.get_code = _get_code


def _get_code(loader: SourceFileLoader, name: str) -> CodeType:
    return _replaced_code.get(loader.path) or _original_get_code(loader, name)


def all_functions() -> list[FunctionType]:
    """Return every Python function of this process."""
    gc.unfreeze()
    functions = [found for found in gc.get_objects() if type(found) is FunctionType]
    gc.freeze()
    return functions


def _identity(code: CodeType) -> tuple:
    return code.co_qualname, code.co_firstlineno, code.co_freevars


def _nested_codes(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested_codes(constant)


def _statements(node: ast.AST, in_function: bool = False) -> Iterator[ast.stmt]:
    """Yield the statements inside functions, except for assertions."""
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        in_function = True
    elif in_function and isinstance(node, ast.stmt) and not isinstance(node, ast.Assert):
        yield node
    for child in ast.iter_child_nodes(node):
        yield from _statements(child, in_function)


def _parts(node: ast.AST) -> Iterator[ast.AST]:
    """Yield a node and its descendants, without nested statements."""
    yield node
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.stmt):
            yield from _parts(child)


def _replacements(node: ast.AST) -> Iterator[ast.AST]:
    if type(getattr(node, "op", None)) in _OPERATORS:
        changed = copy.copy(node)
        changed.op = _OPERATORS[type(node.op)]()
        yield changed
    match node:
        case ast.Compare(left, [first, *others], comparators):
            yield ast.Compare(left, [_OPERATORS[type(first)](), *others], comparators)
        case ast.BoolOp(operator, values):
            for omitted in values:
                rest = [value for value in values if value is not omitted]
                yield ast.BoolOp(operator, rest) if len(rest) > 1 else rest[0]
        case ast.UnaryOp(ast.Not(), operand):
            yield operand
        case ast.Constant(bool(value)):
            yield ast.Constant(not value)
        case ast.Constant(int(value)):
            yield ast.Constant(value + 1)
        case ast.Expr(ast.Call()) | ast.AugAssign() | ast.Raise() | ast.Delete():
            yield ast.Pass()
        case ast.Assign([ast.Attribute() | ast.Subscript()]):
            yield ast.Pass()
