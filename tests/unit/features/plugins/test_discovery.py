"""Which plugins a node loads, and the errors for invalid ones."""

import json
from typing import Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from nuntwist import NodeConfig
from nuntwist.errors import StartError
from nuntwist.features.plugins import discovery as plugins
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.plugins import Commands, Listener, Validator, node_with, set_with


def test_an_installed_plugin_is_loaded_only_if_the_configuration_names_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    installed = [Commands(), Validator(), Listener()]
    monkeypatch.setattr(plugins, "getPlugins", lambda kind: filter(kind.providedBy, installed))
    config = NodeConfig.from_environment({"NUN_PLUGINS": "listener, commands"})
    assert plugins.find_plugins(config.plugins) == [installed[2], installed[0]]
    assert plugins.find_plugins(NodeConfig().plugins) == []
    with pytest.raises(
        StartError, match=r"no plugin 'x' .* are: commands, listener, validator\. A plugin is"
    ):
        plugins.find_plugins(["x"])


def without_validate() -> Validator:
    validator = Validator()
    del validator.validate
    return validator


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ([object()], "The plugin object is not an object that provides"),
        ([object()], "Declare its interfaces with @implementer"),
        ([Commands], r"The plugin commands is a class; pass an instance, as in Commands\(\)"),
        ([Commands(), Commands()], "is loaded twice.* NUN_PLUGINS"),
        ([without_validate()], "lacks these attributes: validate."),
        ([Validator(), Listener(name="validator")], "another plugin has the same name"),
        ([Listener(name=None)], "needs a string as its name"),
        ([Validator(patterns="a*")], "needs a list of patterns"),
        ([Validator(patterns=["a/*/b"])], "needs a list of patterns"),
        ([Listener(patterns=["$connections"])], "needs a list of patterns"),
        ([Listener(database=None)], "needs the name of a database"),
        ([Listener(database="$admin")], "needs the name of a database"),
    ],
)
def test_an_invalid_plugin_stops_the_start(given: list[Any], said: str) -> None:
    with pytest.raises(StartError, match=said):
        MemoryNode(plugins=given)


def test_the_log_names_the_interfaces_of_a_plugin() -> None:
    with capturedLogs() as events:
        plugins.check_plugins([Commands()])
    assert formatEvent(events[0]) == "the plugin commands is on, and provides ICommandProvider"


def test_one_plugin_may_provide_all_interfaces() -> None:
    class All(Validator, Listener, Commands):
        def __init__(self) -> None:
            for kind in (Validator, Listener, Commands):
                kind.__init__(self)

    node = node_with(plugin := All())
    node.admin("use-db d tok", "append a bad", "append a good")
    assert plugin.taken()[1:] == [({"a": ["good"]}, [], False)]


def test_members_with_different_plugins_log_the_difference_once() -> None:
    with capturedLogs() as events:
        nodes = set_with(lambda me: [Commands()] if me == 3 else [])
        nodes.isolate(3)
        nodes.run(10)
        nodes.heal()
        nodes.run(10)
    output = sorted(text for text in map(formatEvent, events) if "other plugins" in text)
    assert [text.partition(", so")[0] for text in output] == [
        "the node at node-1:3014 has other plugins (none) than this one (commands)",
        "the node at node-2:3014 has other plugins (none) than this one (commands)",
        *["the node at node-3:3014 has other plugins (commands) than this one (none)"] * 2,
    ]
    response = nodes.nodes[1].admin().ask("cluster-state json").splitlines()[0]
    replicas = json.loads(response.partition(" ")[2])["replicas"]
    assert [replica["plugins"] for replica in replicas] == [[], [], ["commands"]]
