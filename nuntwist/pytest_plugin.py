"""The pytest fixtures ``nuntwist_db`` and ``nuntwist_app``.

pytest loads this module in every run where nuntwist is installed. So it imports the client only
when a test asks for a fixture.
"""

from collections.abc import Generator, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from nuntwist.client.testing import TemporaryDatabase, TemporaryNode

_LOGS = pytest.StashKey[list[tuple["TemporaryNode", int, list[dict[str, Any]]]]]()
"""The stash key for the nodes that a test uses, each with the size of its server log and its list
of refusals when the test started."""


class _Nodes:
    """The nodes of a pytest session: one without an application, and one for each application."""

    def __init__(self, directories: pytest.TempPathFactory) -> None:
        self._directories = directories
        self._running: dict[Path | None, tuple[dict[str, str], TemporaryNode]] = {}
        # A failed start is remembered, so that later tests do not wait for it to fail again.
        self._failures: dict[tuple[Path | None, frozenset[tuple[str, str]]], str] = {}

    def for_test(self, test: pytest.Item, app: Path | None, env: dict[str, str]) -> TemporaryNode:
        """Return a running node for an application, starting one if necessary. An existing node is
        replaced if it has exited, or if it was started with different environment variables."""
        if app in self._running:
            earlier_env, node = self._running[app]
            if earlier_env != env or not node.is_running:
                del self._running[app]
                node.stop()
        if app not in self._running:
            self._running[app] = env, self._start(app, env)
        _, node = self._running[app]
        test.stash.setdefault(_LOGS, []).append((node, node.log_position(), node.refusals()))
        return node

    def _start(self, app: Path | None, env: dict[str, str]) -> TemporaryNode:
        # Pytest reads every attribute of a plugin, so it would load a lazy import in every project.
        from nuntwist.client import Invalid, Unavailable
        from nuntwist.client.testing import TemporaryNode

        attempt = app, frozenset(env.items())
        if attempt not in self._failures:
            try:
                return TemporaryNode(self._directories.mktemp("nuntwist"), app, env)
            except (Invalid, Unavailable) as error:
                self._failures[attempt] = str(error)
        pytest.fail(self._failures[attempt], pytrace=False)

    def close(self) -> None:
        """Stop all nodes."""
        for _, node in self._running.values():
            node.stop()


# Use the old-style ``hookwrapper``, because the user's project may still have pytest 7.
@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add what the nodes have logged and refused during a test to the report of its failure."""
    outcome = yield
    report = outcome.get_result()
    if report.failed:
        for node, position, earlier_refusals in item.stash.get(_LOGS, []):
            if text := node.log_since(position):
                report.sections.append(("Captured log of the nuntwist node", text.rstrip()))
            if text := _refusals_since(node, earlier_refusals):
                report.sections.append(("Requests that the nuntwist node refused", text))


def _refusals_since(node: TemporaryNode, earlier: list[dict[str, Any]]) -> str:
    """Describe a node's new refusals, which include the causes that it hides from visitors."""
    from nuntwist.client.child_node import describe_refusal

    new_refusals = [refusal for refusal in node.refusals() if refusal not in earlier]
    return "\n".join(map(describe_refusal, new_refusals))


@pytest.fixture(scope="session")
def _nuntwist_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[_Nodes]:
    with closing(_Nodes(tmp_path_factory)) as nodes:
        yield nodes


@pytest.fixture
def nuntwist_db(
    request: pytest.FixtureRequest, _nuntwist_nodes: _Nodes
) -> Iterator[TemporaryDatabase]:
    """A blocking connection to an empty database on a real nuntwist node.

    Its ``url``, ``name`` and ``token`` let the application under test connect too.
    """
    with _nuntwist_nodes.for_test(request.node, None, {}).database() as database:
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
def nuntwist_app_env() -> Mapping[str, str]:
    """Override this to set environment variables for the node of ``nuntwist_app``.

    They override the environment and ``.env``. When they change, the node is restarted.
    """
    return {}


@pytest.fixture
def nuntwist_app(
    request: pytest.FixtureRequest,
    _nuntwist_nodes: _Nodes,
    nuntwist_app_folder: Path,
    nuntwist_app_env: Mapping[str, str],
) -> Iterator[TemporaryDatabase]:
    """Like ``nuntwist_db``, but the database has the rules and functions of an application."""
    node = _nuntwist_nodes.for_test(request.node, nuntwist_app_folder, dict(nuntwist_app_env))
    with node.database("app") as database:
        database.set_rules(nuntwist_app_folder / "rules.toml")
        yield database
