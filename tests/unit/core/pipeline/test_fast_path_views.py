"""The fast paths stay on while a snapshot reads a database, and do not change what it sees."""

from collections import deque

from nuntwist.base.log_entry import SET, LogEntry
from nuntwist.core.pipeline import fast_path, fast_path_json
from nuntwist.model.view import View
from nuntwist.testing import MemoryNode


def test_a_view_keeps_the_entries_that_fast_paths_replace() -> None:
    node = MemoryNode()
    node.admin("create-db d t")
    page = node.page()
    page.call("login", database="d", token="t")
    page.call("set", key="a", value=1)
    page.call("set", key="b", value=1)
    pipeline = node.core.pipeline
    session = page.protocol.session
    database = session.identity.database
    before = [database.find(b"a"), database.find(b"b")]
    view = View(database, pipeline.journal.index)

    message = b'{"id":9,"method":"set","params":{"key":"a","value":2}}'
    assert fast_path_json.run(pipeline, session, [message], 0, 1) == 1
    index = pipeline.journal.index + 1
    replicated = deque([LogEntry(b"2", 1, index, 0, SET, database.number, b"b")])
    fast_path.apply_sets(pipeline.journal, {database.number: database}, replicated, index)

    assert database.value(b"a") == database.value(b"b") == b"2"
    assert view.find_all([b"a", b"b"]) == before
