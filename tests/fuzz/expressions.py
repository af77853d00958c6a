"""A fuzz target for the ``require`` expressions of rules, and the values that they read."""

import copy

from nuntwist.model.access.rules.expressions import EvaluationError, Expression
from nuntwist.model.json_values import parsed
from tests.fuzz.target import tried
from tests.support.models.scope import PlainScope


def expression(data: bytes) -> None:
    """Evaluate the expression on the first line, with the next lines as ``old`` and ``new``.

    The expression must be rejected, return a boolean or raise an evaluation error. It must not
    modify the values, and its negation must return the opposite result.
    """
    first, old, new = (*data.split(b"\n", 2), b"", b"")[:3]
    text = first.decode(errors="replace")
    compiled = tried(ValueError, Expression, text, {"id": 1})
    if compiled is None:
        return
    values = parsed(old), parsed(new)
    before = copy.deepcopy(values)
    result = tried(EvaluationError, compiled.holds, PlainScope(*values))
    assert values == before
    assert result is None or type(result) is bool
    negated = tried(ValueError, Expression, f"not [{text}\n][0]", {"id": 1})
    if negated is not None and result is not None:
        assert negated.holds(PlainScope(*values)) is not result
