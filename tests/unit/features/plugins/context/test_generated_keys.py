"""``context.add`` stores values under keys that sort by time."""

from nuntwist.app import Context
from tests.support.memory_nodes.jobs import ask, new_app, start
from tests.support.memory_nodes.plugins import result


def test_added_keys_sort_across_calls_and_before_the_later_key_of_a_client() -> None:
    app = new_app()

    @app.transaction
    def post(context: Context) -> list[str]:
        return [context.add("posts/", number, ttl_ms=5_000) for number in range(20)]

    node = start(app)
    db = node.database("shop")
    keys = [key for _ in range(10) for key in ask(node, "call", name="post")["value"]]
    node.clock.advance(0.002)
    keys.append(result(node.clock, db.add("posts/", "last")))
    assert list(result(node.clock, db.query("posts/*"))) == keys
    assert len(set(map(len, keys))) == 1
    node.clock.advance(7)
    assert result(node.clock, db.query("posts/*")) == {keys[-1]: "last"}
