"""The rules of the guide and of all recipes, combined into one rules file."""

from tests.support.documents import ROOT, blocks

RULE_RECIPES = ROOT / "docs/guide/rules.md"
_BLOCKS = blocks(RULE_RECIPES, "toml")
# TOML forbids defining a table twice, so the [auth] sections of all blocks are merged into one.
_PARTS = [block.partition("[keys.") for block in _BLOCKS]
RECIPES = (
    "[auth]\n"
    + "".join(auth.removeprefix("[auth]") for auth, _, _ in _PARTS)
    + "".join(start + keys for _, start, keys in _PARTS)
)
