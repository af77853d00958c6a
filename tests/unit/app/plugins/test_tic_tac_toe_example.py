"""The functions and rules of ``examples/tic-tac-toe`` enforce the game."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.documents import ROOT
from tests.support.memory_nodes.rules import site_with_functions

FOLDER = ROOT / "examples/tic-tac-toe"
GAME = "games/r/game"


class Table:
    """A game with the users X and O, and a spectator. Each digit of ``moves`` is a cell."""

    def __init__(self, moves: str = "") -> None:
        self.site = site_with_functions(
            rules=(FOLDER / "rules.toml").read_text(), code=(FOLDER / "functions.py").read_text()
        )
        self.pages = {name: self.site.visitor(name, session=name) for name in ("X", "O", "eve")}
        for mark in "XO":
            seat = f"games/r/seats/{mark}/signed:{mark}"
            assert "version" in self.pages[mark].call("set", key=seat, value="tab", ephemeral=True)
        for index, cell in enumerate(moves):
            assert self.call("XO"[index % 2], "move", cell=int(cell)) == "ok"

    def call(self, user: str, name: str, **arguments: Any) -> str:
        """Call a function, and return ``ok`` or the message of its error."""
        response = self.pages[user].call("call", name=name, args={"room": "r", **arguments})
        return str(response.get("message", "ok"))


def test_only_a_move_in_turn_onto_an_empty_cell_changes_the_game() -> None:
    table = Table("4")
    before = table.site.value(GAME)
    assert table.call("X", "move", cell=0) == "It is not your turn."
    assert table.call("eve", "move", cell=0) == "It is not your turn."
    assert table.call("O", "move", cell=4) == "This cell is taken."
    for cell in (-1, 9, "0"):
        assert "cell" in table.call("O", "move", cell=cell)
    assert table.call("O", "play_again") == "ok"
    forged = table.pages["O"].call("set", key=GAME, value=before | {"result": "O"})
    assert forged["data"]["kind"] == "forbidden"
    assert table.site.value(GAME) == before


@pytest.mark.parametrize(
    "moves", ["03142", "30415", "60718", "01346", "10437", "20538", "01428", "20416"]
)
def test_each_line_wins(moves: str) -> None:
    game = Table(moves).site.value(GAME)
    assert game["result"] == "X"
    assert game["line"] == [int(cell) for cell in moves[::2]]


@pytest.mark.parametrize(
    ("moves", "result", "turn"),
    [("031485", "O", "X"), ("012435768", "draw", "O"), ("012345768", "X", "O")],
)
def test_a_finished_round_allows_no_move_until_the_players_start_another(
    moves: str, result: str, turn: str
) -> None:
    table = Table(moves)
    assert table.site.value(GAME)["result"] == result
    assert table.call(turn, "move", cell=2) == "This round is over."
    assert table.call("eve", "play_again") == "Only a player may begin a round."
    for mark in "XO":
        assert table.call(mark, "play_again") == "ok"
    assert table.site.value(GAME) == {"round": 2, "turn": turn, "cells": [None] * 9}
