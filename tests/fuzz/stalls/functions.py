"""Functions that pass a client's arguments to the methods of their context, so that the stall
search can call those methods with extreme input."""

from typing import Any, Final

from nuntwist.app import App, Context, Id, QueryContext

APP: Final = App("site")


@APP.transaction
def store(context: Context, key: str, value: Any) -> Any:
    context.set(key, value)
    return context.get(key)


@APP.transaction
def fill(context: Context, ids: list[Id]) -> None:
    for name in ids:
        context.set(f"filled/{name}", {"at": context.now})
        context.merge(f"filled/{name}", {"by": context.user})


@APP.transaction
def rank(context: Context, pattern: str, order_by: str) -> int:
    return context.count(pattern) + len(context.query("filled/*", order_by=order_by))


@APP.transaction
def clear(context: Context, pattern: str) -> int:
    return context.remove_matching(pattern)


@APP.query
def join(context: QueryContext, key: str, ids: list[Id]) -> list[Any]:
    context.require("read", key)
    return [context.get(key), *(context.get(f"{key}/{name}") for name in ids)]


@APP.query
def scan(context: QueryContext, pattern: str, order_by: str, value: Any) -> Any:
    return [value, context.query(pattern, order_by=order_by)]


@APP.query(shared="tagged/*")
def tagged(context: QueryContext, tag: int) -> Any:
    return context.query("tagged/*", where={"tags[]": tag})


FUNCTION_RULES: Final = "".join(
    f'\n[functions.{name}]\ncall = "anyone"\n' for name in (*APP.transactions, *APP.queries)
)
