"""The exceptions of a plugin's election are reported, and do not reach the node."""

from unittest.mock import Mock

import pytest

from nuntwist.cluster.bully.election.kinds import BULLY, BullyElection
from nuntwist.cluster.bully.election.plugin import PluginElectionKind
from nuntwist.errors import StartError
from tests.support.memory_sets.lone_voter import LoneVoter


@pytest.mark.parametrize("method", ["stop", "step_down", "update"])
def test_an_exception_is_only_reported(monkeypatch: pytest.MonkeyPatch, method: str) -> None:
    monkeypatch.setattr(BullyElection, method, Mock(side_effect=KeyError))
    report = Mock()
    getattr(PluginElectionKind(BULLY, report).make(LoneVoter()), method)()
    name, failure, _ = report.call_args.args
    assert (name, failure.type) == ("bully", KeyError)


@pytest.mark.parametrize("confirm", [Mock(side_effect=KeyError), Mock(return_value=False)])
def test_a_faulty_confirm_confirms_nothing(monkeypatch: pytest.MonkeyPatch, confirm: Mock) -> None:
    monkeypatch.setattr(BullyElection, "confirm", confirm)
    report = Mock()
    refused = Mock()
    PluginElectionKind(BULLY, report).make(LoneVoter()).confirm().addErrback(refused)
    assert (refused.called, report.called) == (True, True)


def test_an_exception_at_the_start_names_the_plugin(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(BullyElection, "start", Mock(side_effect=KeyError("URL")))
    with pytest.raises(StartError, match="The election bully has raised KeyError: 'URL'"):
        PluginElectionKind(BULLY, Mock()).make(LoneVoter()).start()


def test_the_lease_of_an_earlier_election_is_not_inherited() -> None:
    voter = LoneVoter()
    voter.lease = 0.0
    PluginElectionKind(BULLY, Mock()).make(voter)
    assert voter.lease == float("inf")
