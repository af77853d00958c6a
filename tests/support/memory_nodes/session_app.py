"""The application on which both clients run every call in every state of a session."""

from typing import Any

from nuntwist.app import App, Context, PageRequest, QueryContext, Response, ResultPage


def session_app(database: str) -> App:
    """Return the application for a database."""
    app = App(database)

    @app.transaction
    def pay(context: Context, key: str = "k/count") -> int:
        count: int = context.get(key, 0) + 1
        context.set(key, count)
        return count

    @app.transaction
    def claim(context: Context, key: str) -> None:
        context.set(key, 1, ephemeral=True)

    @app.query
    def look(context: QueryContext, key: str) -> Any:
        return context.get(key)

    @app.query
    def pages(context: QueryContext, pattern: str, page: PageRequest) -> ResultPage[str]:
        return context.paginate(pattern, page, lambda key, value: key)

    app.route("/hello")(lambda db, request: Response(json="hello"))
    return app
