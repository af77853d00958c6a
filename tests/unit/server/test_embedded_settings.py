"""An embedded node refuses the settings that only a node with its own process can apply."""

from typing import Any

import pytest
from twisted.internet.task import Clock

from nuntwist import NodeConfig, NodeService
from nuntwist.errors import ConfigError


@pytest.mark.parametrize(
    ("name", "value"), [("function_timeout", 5), ("log_level", "debug"), ("log_format", "json")]
)
def test_a_setting_without_effect_is_refused(name: str, value: Any) -> None:
    with pytest.raises(ConfigError, match=f"{name}.*make_tac_service"):
        NodeService(NodeConfig(**{name: value}), Clock())


@pytest.mark.parametrize(
    "settings", [{}, {"function_timeout": 0}, {"workers": 2, "log_level": "debug"}]
)
def test_a_setting_that_holds_is_accepted(settings: dict[str, Any]) -> None:
    NodeService(NodeConfig(**settings), Clock())
