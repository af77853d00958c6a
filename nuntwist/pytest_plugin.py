"""The pytest fixtures ``nuntwist_db`` and ``nuntwist_app``.

pytest loads this module in every run where nuntwist is installed. So it imports the client only
when a test asks for a fixture.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from nuntwist.client.testing import TemporaryDatabase, TemporaryNode

    _Nodes = Callable[[Path | None], TemporaryNode]


@pytest.fixture(scope="session")
def _nuntwist_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[_Nodes]:
    from nuntwist.client import Unavailable
    from nuntwist.client.testing import TemporaryNode

    @cache
    def start(app: Path | None) -> TemporaryNode | Unavailable:
        try:
            node = TemporaryNode(tmp_path_factory.mktemp("nuntwist"), app)
        except Unavailable as error:
            # A returned error is cached, so later tests do not wait for another start.
            return error
        running.callback(node.stop)
        return node

    def node_for(app: Path | None) -> TemporaryNode:
        node = start(app)
        if isinstance(node, Unavailable):
            pytest.fail(str(node), pytrace=False)
        return node

    with ExitStack() as running:
        yield node_for


@pytest.fixture
def nuntwist_db(_nuntwist_nodes: _Nodes) -> Iterator[TemporaryDatabase]:
    """A blocking connection to an empty database on a real nuntwist node.

    Its ``url``, ``name`` and ``token`` let the application under test connect too.
    """
    with _nuntwist_nodes(None).database() as database:
        yield database


@pytest.fixture
def nuntwist_app_folder(request: pytest.FixtureRequest) -> Path:
    """The nearest folder above the test that has a ``rules.toml``. Override it to name another."""
    for folder in request.path.parents:
        if (folder / "rules.toml").is_file():
            return folder
    message = "No folder above this test has a rules.toml: define the fixture nuntwist_app_folder."
    pytest.fail(message, pytrace=False)


@pytest.fixture
def nuntwist_app(_nuntwist_nodes: _Nodes, nuntwist_app_folder: Path) -> Iterator[TemporaryDatabase]:
    """Like ``nuntwist_db``, but the database has the rules and functions of an application."""
    with _nuntwist_nodes(nuntwist_app_folder).database("app") as database:
        database.set_rules(nuntwist_app_folder / "rules.toml")
        yield database
