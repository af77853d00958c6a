"""Hints may use names that only type checkers import. Python evaluates them only on demand in this
module, because it does not import ``annotations`` from ``__future__``."""

from typing import TYPE_CHECKING

from nuntwist.app import App, Response

if TYPE_CHECKING:
    from nuntwist.app import Database, Request


def test_a_route_loads_without_the_types_of_its_first_parameters() -> None:
    app = App()

    @app.route("/orders/{number}")
    def order(db: Database, request: Request, number: int) -> Response:
        return Response(str(number))

    assert [route.function for route in app.routes.values()] == [order]
