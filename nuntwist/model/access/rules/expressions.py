"""The expressions of ``require``: a subset of Python's syntax with the semantics of JSON.

An expression is parsed by :mod:`ast` and compiled to closures; Python never executes its text. Only
the syntax nodes and names that this module lists are accepted. There are no loops, so each syntax
node runs once at most. An operation whose time depends on a value is charged for that time in
*steps*.
"""

import ast
import difflib
import operator
import sys
import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import Any, Final

MAX_TEXT: Final = 4_096
"""The maximum length of an expression, in characters."""
MAX_DEPTH: Final = 40
"""The maximum nesting depth of an expression."""
MAX_STEPS: Final = 400_000
"""The work budget shared by all expressions of one request. A step takes 0.2 to 0.7
microseconds."""
MAX_BUILT: Final = 1 << 20
"""The maximum length of a string or a list that ``+`` builds."""
_CHARACTERS_PER_STEP: Final = 32
_SEARCHED_PER_STEP: Final = 2
"""The characters that a substring search covers per step. The number is low because the search may
compare each character many times."""
_LOOK_UP_STEPS: Final = 8
_COUNT_STEPS: Final = 40
_NUMBERS: Final = (int, float)
_KINDS: Final[dict[type, str]] = {
    type(None): "null",
    bool: "a boolean",
    int: "a number",
    float: "a number",
    str: "a string",
    list: "a list",
    dict: "an object",
}


class EvaluationError(Exception):
    """An expression cannot be evaluated. The message may name types, but never reveals a value."""


class OverBudgetError(EvaluationError):
    """The expressions of a request have exceeded their limit on evaluation steps or on decoded
    bytes."""


class Scope(ABC):
    """The data that a ``require`` expression can read. Values are decoded JSON, and are never
    modified.

    :ivar key: the key that is being written.
    :ivar steps: the work that the expressions of this request may still do.
    """

    __slots__ = ("action", "key", "me", "now", "steps")
    action: str
    key: bytes
    me: str | None
    now: int
    steps: int

    def spend(self, steps: int) -> None:
        """Charge steps to the budget before the work is done.

        :raise OverBudgetError: if there are not enough steps left.
        """
        self.steps -= steps
        if self.steps < 0:
            raise OverBudgetError("the requirements of this request take too long")

    @abstractmethod
    def old(self) -> Any:
        """Return the value that the write replaces."""

    @abstractmethod
    def roles(self) -> list[str]:
        """Return the roles of the user."""

    @abstractmethod
    def claims(self) -> Any:
        """Return the user's JWT claims, limited to those named in ``[auth] claims``."""

    @abstractmethod
    def get(self, key: bytes) -> Any:
        """Return the value of a key before the request; None if it has none."""

    @abstractmethod
    def after(self, key: bytes) -> Any:
        """Return the value that a key will have if the request succeeds; None if it will have
        none."""

    @abstractmethod
    def count(self, pattern: bytes) -> int:
        """Return the number of keys that a pattern matches after the request."""


type _Code = Callable[[Scope], Any]


class Expression:
    """A compiled expression.

    :param places: the segment index of each variable of the template, by name.
    :raise ValueError: if the text is not an expression of this language.
    :ivar text: the expression on one line, for messages.
    :ivar roles: the user roles that the expression tests.
    :ivar claims: the JWT claims that the expression reads.
    :ivar lookups: the arguments of its calls of ``get``, ``after`` and ``count``.
    :ivar reads_old: whether it uses the name ``old``.
    """

    def __init__(self, text: str, places: Mapping[str, int]) -> None:
        if taken := sorted(places.keys() & BUILT_IN):
            raise ValueError(f"{taken[0]} is a built-in name, so rename the variable")
        tree = _parse(text)
        compiler = _Compiler(places)
        self._code = compiler.compile(tree, MAX_DEPTH)
        self._steps = compiler.nodes
        self.text = " ".join(text.split())
        self.roles = _named_roles(tree)
        self.claims = frozenset(compiler.claims)
        self.lookups = compiler.lookups
        self.reads_old = "old" in compiler.names

    def holds(self, scope: Scope) -> bool:
        """Evaluate the expression.

        :raise EvaluationError: if the evaluation fails, or the result is not a boolean.
        """
        scope.spend(self._steps)
        result = self._code(scope)
        if type(result) is not bool:
            raise EvaluationError(f"the result is {_KINDS[type(result)]}, not true or false")
        return result


# -- operations on values --------------------------------------------------------------------------


def _wrong(operation: str, *values: Any) -> EvaluationError:
    kinds = " and ".join(_KINDS[type(value)] for value in values)
    return EvaluationError(f"`{operation}` cannot take {kinds}")


def _truth(operation: str, value: Any) -> bool:
    # Only a boolean has a truth value. If null counted as false, `not get(key).private` would be
    # true for a missing key.
    if type(value) is not bool:
        raise _wrong(operation, value)
    return value


def _equal(scope: Scope, left: Any, right: Any) -> bool:
    kind = type(left)
    if kind is not type(right):
        return kind in _NUMBERS and type(right) in _NUMBERS and left == right
    if kind is list or kind is dict:
        if len(left) != len(right):
            return False
        # Compare item by item, because Python's own comparison treats true as equal to 1.
        scope.spend(4 + len(left))
        if kind is list:
            return all(
                _equal(scope, member, other) for member, other in zip(left, right, strict=True)
            )
        scope.spend(len(left) + sum(map(len, left)) // _CHARACTERS_PER_STEP)
        return all(
            name in right and _equal(scope, member, right[name]) for name, member in left.items()
        )
    if kind is str and len(left) >= _CHARACTERS_PER_STEP:
        scope.spend(len(left) // _CHARACTERS_PER_STEP)
    return bool(left == right)


def _ordering(sign: str, compare: Callable[[Any, Any], bool]) -> Callable[[Scope, Any, Any], bool]:
    def ordered(scope: Scope, left: Any, right: Any) -> bool:
        if type(left) is str and type(right) is str:
            scope.spend(len(left) // _CHARACTERS_PER_STEP)
        elif type(left) not in _NUMBERS or type(right) not in _NUMBERS:
            raise _wrong(sign, left, right)
        return compare(left, right)

    return ordered


def _is_in(scope: Scope, item: Any, whole: Any) -> bool:
    if type(whole) is list:
        scope.spend(len(whole))
        return any(_equal(scope, item, member) for member in whole)
    if type(item) is not str or type(whole) not in (str, dict):
        raise _wrong("in", item, whole)
    searched = len(whole) // _SEARCHED_PER_STEP if type(whole) is str else 0
    scope.spend(searched + len(item) // _CHARACTERS_PER_STEP)
    return item in whole


def _add(scope: Scope, left: Any, right: Any) -> Any:
    kind = type(left)
    if kind is type(right) and (kind is str or kind is list):
        length = len(left) + len(right)
        if length > MAX_BUILT:
            raise EvaluationError(f"the result of `+` may have a length of {MAX_BUILT}")
        scope.spend(length // _CHARACTERS_PER_STEP)
        return left + right
    if kind not in _NUMBERS or type(right) not in _NUMBERS:
        raise _wrong("+", left, right)
    return _in_range(left + right)


def _subtract(scope: Scope, left: Any, right: Any) -> Any:
    if type(left) not in _NUMBERS or type(right) not in _NUMBERS:
        raise _wrong("-", left, right)
    return _in_range(left - right)


def _in_range(number: float) -> float:
    if abs(number) > sys.float_info.max:
        raise EvaluationError("a number is beyond the range of a double")
    return number


def _item(scope: Scope, whole: Any, index: Any) -> Any:
    if type(index) is str:
        scope.spend(len(index) // _CHARACTERS_PER_STEP)
        return whole.get(index) if type(whole) is dict else None
    if type(index) not in _NUMBERS or index % 1 or not (whole is None or type(whole) is list):
        raise _wrong("[]", whole, index)
    return whole[int(index)] if whole and -len(whole) <= index < len(whole) else None


def _key(scope: Scope, function: str, text: Any, steps: int) -> bytes:
    if type(text) is not str:
        raise _wrong(function, text)
    scope.spend(steps + len(text) // _CHARACTERS_PER_STEP)
    return text.encode()


def _length(scope: Scope, value: Any) -> int:
    if type(value) not in (str, list, dict):
        raise _wrong("len", value)
    return len(value)


def _same(scope: Scope, left: Any, right: Any, names: Any) -> bool:
    if type(left) is not dict or type(right) is not dict or type(names) is not list:
        raise _wrong("same", left, right, names)
    scope.spend(8 + len(names) + (len(left) + len(right)) // 4)
    left = dict(left)
    right = dict(right)
    for name in names:
        if type(name) is not str:
            raise EvaluationError("the names for `same` must be strings")
        scope.spend(1 + len(name) // _CHARACTERS_PER_STEP)
        left.pop(name, None)
        right.pop(name, None)
    return _equal(scope, left, right)


_CONSTANTS: Final = {"true": True, "false": False, "null": None}
_NAMES: Final[dict[str, _Code]] = {
    "old": lambda scope: scope.old(),
    "new": lambda scope: scope.after(scope.key),
    "me": lambda scope: scope.me,
    "roles": lambda scope: scope.roles(),
    "claims": lambda scope: scope.claims(),
    "action": lambda scope: scope.action,
    "now": lambda scope: scope.now,
}
_FUNCTIONS: Final[dict[str, tuple[int, Callable[..., Any]]]] = {
    "get": (1, lambda scope, key: scope.get(_key(scope, "get", key, _LOOK_UP_STEPS))),
    "after": (1, lambda scope, key: scope.after(_key(scope, "after", key, _LOOK_UP_STEPS))),
    "count": (1, lambda scope, text: scope.count(_key(scope, "count", text, _COUNT_STEPS))),
    "len": (1, _length),
    "same": (3, _same),
}
"""For each function, the number of its arguments, and its implementation."""
_OPERATORS: Final[dict[type[ast.AST], Callable[[Scope, Any, Any], Any]]] = {
    ast.Eq: _equal,
    ast.NotEq: lambda scope, left, right: not _equal(scope, left, right),
    ast.Lt: _ordering("<", operator.lt),
    ast.LtE: _ordering("<=", operator.le),
    ast.Gt: _ordering(">", operator.gt),
    ast.GtE: _ordering(">=", operator.ge),
    ast.In: _is_in,
    ast.NotIn: lambda scope, item, whole: not _is_in(scope, item, whole),
    ast.Add: _add,
    ast.Sub: _subtract,
}
BUILT_IN: Final = frozenset({*_CONSTANTS, *_NAMES, *_FUNCTIONS})


# -- compiling -------------------------------------------------------------------------------------


def _parse(text: str) -> ast.expr:
    if len(text) > MAX_TEXT:
        raise ValueError(f"an expression may have at most {MAX_TEXT} characters")
    try:
        # Turn warnings into errors: Python only warns of some mistakes, such as an unknown escape
        # sequence.
        with warnings.catch_warnings(action="error"):
            # Within brackets, an expression may have several lines and any indentation.
            tree = ast.parse(f"[{text}\n]", mode="eval").body
    except SyntaxError as error:
        hint = "write a field such as `from` as new['from'], and use and, or and not"
        raise ValueError(f"this is not an expression ({error.msg}); {hint}") from None
    except RecursionError, MemoryError:
        raise ValueError(f"an expression may have at most {MAX_DEPTH} levels") from None
    if not isinstance(tree, ast.List) or len(tree.elts) != 1:
        raise ValueError("this must be exactly one expression")
    return tree.elts[0]


def _named_roles(tree: ast.expr) -> frozenset[bytes]:
    """Return the role names that an expression tests, as in ``'admin' in roles``. If the expression
    uses ``roles`` in any other way, return all its string literals, because any of them could be a
    role name."""
    tested = []
    strings = []
    uses = 0
    for node in ast.walk(tree):
        match node:
            case ast.Compare(
                ast.Constant(str(role)), [ast.In() | ast.NotIn()], [ast.Name("roles")]
            ):
                tested.append(role)
            case ast.Constant(str(string)):
                strings.append(string)
            case ast.Name("roles"):
                uses += 1
    return frozenset(role.encode() for role in (tested if uses == len(tested) else strings))


class _Compiler:
    """Compiles the syntax tree of one expression, and collects its roles, claims and look-ups."""

    def __init__(self, places: Mapping[str, int]) -> None:
        self._places = places
        self.nodes = 0
        self.names: set[str] = set()
        self.claims: set[str] = set()
        self.lookups: list[ast.expr] = []

    def compile(self, node: ast.expr, levels: int) -> _Code:
        """Compile a node of the syntax tree. Raise ValueError if its syntax is not supported, or if
        it is nested more than ``levels`` deep."""
        if not levels:
            raise ValueError(f"an expression may have at most {MAX_DEPTH} levels")
        self.nodes += 1

        def part(inner: ast.expr) -> _Code:
            return self.compile(inner, levels - 1)

        match node:
            case ast.Constant(value):
                return _literal(value)
            case ast.Name(name):
                self.names.add(name)
                return self._name(name)
            case ast.Attribute(whole, name) | ast.Subscript(whole, ast.Constant(str(name))):
                if isinstance(whole, ast.Name) and whole.id == "claims":
                    self.claims.add(name)
                return _field(part(whole), name)
            case ast.Subscript(whole, index):
                return _applied(_item, [part(whole), part(index)])
            case ast.List(items):
                codes = [part(item) for item in items]
                return lambda scope: [code(scope) for code in codes]
            case ast.Dict(keys, values):
                fields = dict(zip(_field_names(keys), map(part, values), strict=True))
                return lambda scope: {name: code(scope) for name, code in fields.items()}
            case ast.BoolOp(word, operands):
                return _logical(isinstance(word, ast.Or), [part(operand) for operand in operands])
            case ast.UnaryOp(ast.Not(), operand):
                return _applied(lambda _, value: not _truth("not", value), [part(operand)])
            case ast.UnaryOp(ast.USub(), operand):
                return _applied(_subtract, [_literal(0), part(operand)])
            case ast.BinOp(left, sign, right) if type(sign) in _OPERATORS:
                return _applied(_OPERATORS[type(sign)], [part(left), part(right)])
            case ast.Compare(left, signs, others) if all(
                type(sign) in _OPERATORS for sign in signs
            ):
                tests = [_OPERATORS[type(sign)] for sign in signs]
                return _compared(tests, [part(operand) for operand in (left, *others)])
            case ast.IfExp(test, body, otherwise):
                asked = part(test)
                yes = part(body)
                no = part(otherwise)
                return lambda scope: (yes if _truth("if", asked(scope)) else no)(scope)
            case ast.Call(ast.Name(name), arguments, []):
                if name in ("get", "after", "count"):
                    self.lookups += arguments
                return self._call(name, [part(argument) for argument in arguments])
        raise ValueError(
            "an expression has only literals, fields, subscripts, ==, !=, <, <=, >, >=, in, and,"
            f" or, not, if and else, +, -, and the functions {', '.join(_FUNCTIONS)}"
        )

    def _name(self, name: str) -> _Code:
        if name in _CONSTANTS:
            value = _CONSTANTS[name]
            return lambda _: value
        if name in _NAMES:
            return _NAMES[name]
        if name not in self._places:
            raise _unknown("name", name, [*_NAMES, *self._places, *_CONSTANTS])
        place = self._places[name]
        self.nodes += 3
        return lambda scope: scope.key.split(b"/")[place].decode("utf-8", "replace")

    def _call(self, name: str, arguments: list[_Code]) -> _Code:
        if name not in _FUNCTIONS:
            raise _unknown("function", name, list(_FUNCTIONS))
        wanted, function = _FUNCTIONS[name]
        if len(arguments) != wanted:
            raise ValueError(f"{name} takes {wanted} argument{'s' * (wanted > 1)}")
        return _applied(function, arguments)


def _unknown(what: str, name: str, known: list[str]) -> ValueError:
    near = difflib.get_close_matches(name, known, 1)
    hint = f"did you mean {near[0]}?" if near else f"there are {', '.join(known)}"
    return ValueError(f"there is no {what} {name}; {hint}")


def _literal(value: Any) -> _Code:
    if type(value) is str:
        value.encode()  # This raises a ValueError for half of a surrogate pair.
    elif type(value) not in _NUMBERS or abs(value) > sys.float_info.max:
        raise ValueError("a literal is a string, a number in a double's range, true, false or null")
    return lambda _: value


def _field_names(keys: list[ast.expr | None]) -> list[str]:
    given = [key.value for key in keys if isinstance(key, ast.Constant)]
    names = [key for key in given if isinstance(key, str)]
    if len(set(names)) < len(keys):
        raise ValueError("the fields of an object must be different strings")
    return names


def _field(whole: _Code, name: str) -> _Code:
    def field(scope: Scope) -> Any:
        value = whole(scope)
        return value.get(name) if type(value) is dict else None

    return field


def _applied(function: Callable[..., Any], arguments: list[_Code]) -> _Code:
    match arguments:
        case [only]:
            return lambda scope: function(scope, only(scope))
        case [left, right]:
            return lambda scope: function(scope, left(scope), right(scope))
    return lambda scope: function(scope, *[argument(scope) for argument in arguments])


def _logical(is_or: bool, operands: list[_Code]) -> _Code:
    word = "or" if is_or else "and"

    def logical(scope: Scope) -> bool:
        for operand in operands:
            if _truth(word, operand(scope)) is is_or:
                return is_or
        return not is_or

    return logical


def _compared(tests: list[Callable[[Scope, Any, Any], Any]], operands: list[_Code]) -> _Code:
    if len(tests) == 1:
        return _applied(tests[0], operands)
    first = operands[0]
    links = list(zip(tests, operands[1:], strict=True))

    def chained(scope: Scope) -> bool:
        left = first(scope)
        for test, operand in links:
            right = operand(scope)
            if not test(scope, left, right):
                return False
            left = right
        return True

    return chained
