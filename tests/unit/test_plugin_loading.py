"""Plugins are found by their names, and checked against their interfaces."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from nuntwist import plugin_loading
from nuntwist.cluster.bully.election.kinds import Unopposed
from nuntwist.cluster.shared_log.kinds import open_engine
from nuntwist.errors import StartError
from nuntwist.interfaces import Engine, IElection, IStorageKind
from nuntwist.plugin_loading import find_plugin, verify_plugin
from tests.support.memory_sets.lone_voter import LoneVoter


async def never_awaited() -> None:
    pass


@pytest.mark.parametrize(
    ("name", "value", "sentence"),
    [
        ("step_down", lambda: None, r"cannot be called as IElection.step_down\(successor=0\)"),
        ("step_down", lambda successor: None, "cannot be called as"),
        ("confirm", None, "has a confirm that cannot be called"),
        ("start", never_awaited, "has an async start"),
    ],
)
def test_a_wrong_method_is_named(name: str, value: object, sentence: str) -> None:
    election = Unopposed(LoneVoter())
    verify_plugin(IElection, election, "It")
    setattr(election, name, value)
    with pytest.raises(StartError, match=sentence):
        verify_plugin(IElection, election, "It")


def test_a_method_may_have_hints_that_only_type_checkers_import() -> None:
    code = compile("def stop() -> Deferred[None]: ...", "plugin.py", "exec", dont_inherit=True)
    names: dict[str, Any] = {}
    exec(code, names)
    election = Unopposed(LoneVoter())
    election.stop = names["stop"]
    verify_plugin(IElection, election, "It")


def test_a_forgotten_return_is_named() -> None:
    with pytest.raises(StartError, match="is None; the plugin must return an IElection"):
        verify_plugin(IElection, None, "It")


def install(monkeypatch: pytest.MonkeyPatch, *plugins: object) -> None:
    monkeypatch.setattr(plugin_loading, "getPlugins", lambda kind: plugins)


def test_only_the_selected_kind_must_be_valid(monkeypatch: pytest.MonkeyPatch) -> None:
    good = SimpleNamespace(name="Good", make=lambda setup: None)
    install(monkeypatch, SimpleNamespace(), SimpleNamespace(name="bad"), good)
    assert find_plugin(IStorageKind, {}, "good", "storage") is good
    with pytest.raises(StartError, match="The plugin bad lacks these attributes: make"):
        find_plugin(IStorageKind, {}, "bad", "storage")
    with pytest.raises(StartError, match="a SimpleNamespace without a name, bad, good"):
        find_plugin(IStorageKind, {}, "other", "storage")


def test_an_engine_with_a_wrong_log_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    engine: Any = Engine(Mock(), Mock(spec=["append", "read", "follow"]), Mock(), "an engine")
    install(monkeypatch, SimpleNamespace(name="mine", open=lambda *arguments: engine))
    with pytest.raises(StartError, match="A log of the engine mine lacks these attributes: trim"):
        open_engine("mine://", "set", Mock())
    assert engine.close.called


def test_an_engine_with_a_wrong_loss_marker_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    engine = Engine(Mock(), Mock(), Mock(), "an engine", loss_marker=Mock(spec=[]))
    install(monkeypatch, SimpleNamespace(name="mine", open=lambda *arguments: engine))
    with pytest.raises(StartError, match="The marker of the engine mine lacks these attributes"):
        open_engine("mine://", "set", Mock())
