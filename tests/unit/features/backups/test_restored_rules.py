"""Access rules, and the count fields that they define, survive a backup and a restore."""

from nuntwist.model.database import RECOUNT_KEY
from nuntwist.testing import PASSWORD, USER, MemoryNode
from tests.support.memory_nodes.backups import backup, restore
from tests.support.memory_nodes.rules import BOARDS, QA, Site, refused, token_of

QUESTION = "questions/1"


def voted(*names: str) -> Site:
    site = Site(QA)
    assert "version" in site.visitor("ann").call("set", key=QUESTION, value={"text": "Why?"})
    site.set({f"votes/1/signed:{name}": True for name in names})
    return site


def restore_into(node: MemoryNode, site: Site, mode: str) -> None:
    assert restore(node.admin(), backup(site.node, "d"), mode)[-1] == "ok "
    node.settle()
    assert node.core.catalogue.by_name[b"d"].value(RECOUNT_KEY) is None


def test_a_restore_into_a_new_node_keeps_the_rules_the_owners_and_the_counts() -> None:
    site, node = voted("ann", "bob"), MemoryNode()
    restore_into(node, site, "new")
    assert node.page("d", PASSWORD, user=USER).call("get_rules")["text"] == QA
    cat = node.page("d", token_of("cat"))
    assert cat.call("get", key=QUESTION)["value"] == site.value(QUESTION)
    assert refused(cat.call("remove", key=QUESTION)) == ("forbidden", "questions/{id}", "delete")
    cat.call("set", key="votes/1/signed:cat", value=True)
    assert cat.call("get", key=QUESTION)["value"]["votes"] == 3


def test_counts_after_a_merge_include_existing_and_restored_keys() -> None:
    target = voted("bob", "cat", "dan")
    restore_into(target.node, voted("ann", "bob"), "merge")
    assert target.node.page("d", "t").call("get", key=QUESTION)["value"]["votes"] == 4


def test_a_merge_installs_its_rules_and_ends_the_watches_that_they_forbid() -> None:
    target = Site(BOARDS)
    target.set({"votes/1/signed:cat": True})
    ann = target.visitor("ann")
    assert "position" in ann.call("watch", patterns=["cards/signed:ann/*"])
    restore_into(target.node, voted("ann"), "merge")
    back_end = target.node.page("d", "t")
    assert back_end.call("get", key=QUESTION)["value"]["votes"] == 2
    assert "version" in back_end.call("set", key="cards/signed:ann/b/1", value=1)
    assert not [one for one in ann.received() if "cards/signed:ann/b/1" in one]
    assert "entries" not in (ann.call("get", pattern="cards/signed:ann/*") or {})
