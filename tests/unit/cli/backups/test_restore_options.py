"""``nun-db restore`` over live data: copies, missing keys, patterns and revoked credentials."""

from collections.abc import Iterator
from typing import Any

import pytest

from nuntwist.base.log_entry import REMOVE
from nuntwist.features.backups import credentials, restore
from nuntwist.testing import PASSWORD, USER
from tests.support.memory_nodes import backups
from tests.support.memory_nodes.fake_node import Network, Run, behind, is_refused, run
from tests.support.memory_nodes.rules import QA, Site, token_of

__all__ = ["run"]

BACKUP = ("-h", "http://a", "backup", "x.nun")
RESTORE = ("-h", "http://a", "restore", "x.nun")
OLD_LOGINS = [{"token": "t"}, {"user": "ana", "token": "hush"}, {"token": token_of("ann")}]


@pytest.fixture
def site() -> Site:
    site = Site(QA.replace("600/hour", "1/hour"))
    administer(site, "create-user ana hush", "set-permissions ana rw *", "create-db e t")
    site.set({"orders/1": 1, "orders/2": 2, "members/eve": True})
    return site


@pytest.fixture
def net(site: Site) -> Network:
    return Network(a=behind(site.node))


def administer(site: Site, *commands: str) -> None:
    admin = site.node.admin(f"use-db d {PASSWORD}")
    for command in commands:
        assert "error" not in admin.ask(command)


def values(site: Site, name: str = "d") -> dict[str, Any]:
    response = site.node.page(name, PASSWORD, user=USER).call("get", pattern="*")
    return {entry["key"]: entry["value"] for entry in response["entries"]}


def rules_text(site: Site) -> Any:
    return site.node.page("d", PASSWORD, user=USER).call("get_rules").get("text")


def accepted(site: Site, logins: list[dict[str, str]], name: str = "d") -> list[bool]:
    return ["rights" in site.node.page().call("login", database=name, **login) for login in logins]


def test_a_copy_made_with_as_can_be_opened_only_by_the_admin(run: Run, site: Site) -> None:
    before = values(site)
    run(*BACKUP)
    administer(site, "remove orders/1")
    assert "Only the admin" in run(*RESTORE, "--db", "d", "--as", "copy").out
    assert values(site, "copy") == before
    assert "orders/1" not in values(site)
    assert all(accepted(site, [*OLD_LOGINS, {}]))
    assert not any(accepted(site, [*OLD_LOGINS, {}], "copy"))
    is_refused(run(*RESTORE, "--db", "d", "--as", "e"), "already exists: e")
    assert run(*RESTORE, "--db", "d", "--as", "e", "--force", "--pattern", "orders/1").status == 0
    assert values(site, "e") == {"orders/1": 1}
    assert not any(accepted(site, OLD_LOGINS, "e"))


@pytest.mark.parametrize(("options", "second"), [([], 2), (["--missing"], 22)])
def test_a_merge_with_patterns_restores_only_matching_keys(
    run: Run, site: Site, options: list[str], second: int
) -> None:
    administer(site, "use-db e t", "set a;é 1", "set a;é2 1")
    run(*BACKUP)
    administer(site, "remove orders/1", "set orders/2 22", "remove members/eve")
    site.node.page("e", "t").call("remove", pattern="*")
    merge = (*RESTORE, "--merge", *options, "--pattern", "orders/*", "--pattern", "a;é")
    assert run(*merge).status == 0
    assert values(site) == {"orders/1": 1, "orders/2": second}
    assert values(site, "e") == {"a;é": 1}
    administer(site, "drop-db e")
    is_refused(run(*merge), "no database e to merge into")


def test_missing_restores_no_internal_ephemeral_or_expired_key(run: Run, site: Site) -> None:
    page = site.node.page("d", "t", session="s")
    page.call("set", key="ephemeral", value=1, ephemeral=True)
    for key, ttl in {"expired": 1_000, "once": 1_000, "ttl": 9_000, "again": 9_000}.items():
        page.call("set", key=key, value=1, ttl_ms=ttl)
    administer(site, "set once 2", "set $$note 1")
    run(*BACKUP)
    page.call("remove", pattern="*")
    administer(site, "set again 3", "remove $$note", "drop-user ana")
    site.admin.call("set_rules", text=None)
    site.node.clock.advance(2)
    site.node.settle()
    assert run(*RESTORE, "--db", "d", "--merge", "--missing").out.splitlines() == [
        "restored 1 database, 5 entries in T s",
        "left out 1 existing key",
        "left out 2 expired or ephemeral keys",
    ]
    permanent = {"orders/1": 1, "orders/2": 2, "members/eve": True, "once": 2, "again": 3}
    assert values(site) == permanent | {"ttl": 1}
    site.node.clock.advance(8)
    site.node.settle()
    assert values(site) == permanent
    database = site.node.core.catalogue.by_name[b"d"]
    assert not any(map(database.value, (b"$$note", b"$$user_ana", b"$$rules")))


def test_missing_updates_the_counts_of_existing_keys(run: Run, site: Site) -> None:
    site.set({"questions/1": {"text": "Why?"}, "votes/1/ann": True})
    run(*BACKUP)
    administer(site, "remove votes/1/ann")
    site.set({"questions/1": {"text": "How?"}})
    before = site.value("questions/1")
    run(*RESTORE, "--merge", "--missing")
    site.node.settle()
    assert site.value("questions/1") == before | {"votes": 1} != before


def test_a_merge_of_missing_keys_refuses_a_bad_archive_or_unknown_database(site: Site) -> None:
    entries = [("k", "1", 0), ("$$lifetime_k", "0 1 ", 0)]
    for name, reason in {"d": "lifetimes before the keys", "x": "no database"}.items():
        archive = backups.archive_of(name, entries)
        assert reason in backups.restore(site.node.admin(), archive, "missing")[0]


@pytest.mark.parametrize("is_sorted", [True, False])
@pytest.mark.parametrize("mode", ["--force", "--merge"])
def test_a_restore_does_not_bring_back_revoked_credentials_by_default(
    run: Run, site: Site, mode: str, is_sorted: bool
) -> None:
    anonymous = site.node.page().call("login", database="d")["token"]
    run(*BACKUP)
    administer(site, "set-token close new", "drop-user ana", "set-signing-keys close none")
    administer(site, "create-user bob hush", "set-permissions bob r *", "remove orders/1")
    if not is_sorted:
        site.node.core.catalogue.by_name[b"d"].key_index.discard()
    assert run(*RESTORE, mode, "--discard-replaced").out.splitlines()[2:] == [
        "  d: the permissions of ana",
        "  d: the signing keys",
        "  d: the token",
        "  d: the user ana",
        "--with-credentials restores them too.",
    ]
    database = site.node.core.catalogue.by_name[b"d"]
    assert (database.value(b"orders/1"), database.permissions) == (b"1", {b"bob": b"r *"})
    assert not any(accepted(site, OLD_LOGINS))
    assert all(accepted(site, [{"token": "new"}, {"user": "bob", "token": "hush"}]))
    assert site.node.page().call("login", database="d", token=anonymous)["token"] == anonymous
    assert "left out" not in run(*RESTORE, mode, "--with-credentials").out
    assert all(accepted(site, OLD_LOGINS))


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_revocation_or_cancellation_during_a_restore_takes_effect(
    run: Run, site: Site, monkeypatch: pytest.MonkeyPatch, is_cancelled: bool
) -> None:
    before = site.node.core.catalogue.by_name[b"d"]

    def copy_then_revoke(state: Any, **arguments: Any) -> Iterator[None]:
        yield from credentials.copy_credentials(state, **arguments)
        state.change(before, REMOVE, b"$$user_ana")
        if is_cancelled:
            site.node.node.archives.restores.drop_all()

    run(*BACKUP)
    monkeypatch.setattr(restore, "copy_credentials", copy_then_revoke)
    assert run(*RESTORE, "--db", "d", "--force").status == int(is_cancelled)
    assert (site.node.core.catalogue.by_name[b"d"] is before) == is_cancelled
    assert accepted(site, OLD_LOGINS) == [True, False, True]


def test_a_long_list_of_skipped_credentials_is_truncated(
    run: Run, site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(credentials, "MAX_LISTED", 1)
    run(*BACKUP)
    administer(site, "drop-user ana", "set-token keep new")
    assert run(*RESTORE, "--force").out.splitlines()[3] == "  and 2 more"


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ("--as copy", "needs one --db"),
        ("--db $admin --as copy", "other than $admin"),
        ("--db d --as $admin", "valid database name"),
        ("--db d --as d --force", "other than that of --db"),
        ("--db d --as copy --merge", "--merge cannot be used with --as"),
        ("--db d --as copy --with-credentials", "cannot be used with --as"),
        ("--force --missing", "--missing cannot be used without --merge"),
        ("--force --pattern a*", "--pattern cannot be used without"),
        ("--merge --pattern a*b", "a prefix and *"),
        ("--merge --pattern $$user_*", "does not begin with $"),
        ("--with-credentials", "without --force or --merge"),
        ("--merge --missing --with-credentials", "with --missing or --pattern"),
        ("--with-rules", "without --force or --merge"),
        ("--db d --as copy --with-rules", "cannot be used with --as"),
        ("--merge --missing --with-rules", "with --missing or --pattern"),
        ("--check --pattern a*", "--pattern cannot be used with --check"),
    ],
)
def test_conflicting_options_are_refused_before_anything_is_sent(
    run: Run, net: Network, options: str, reason: str
) -> None:
    assert reason in run(*RESTORE, *options.split()).err
    assert not net.bodies


@pytest.mark.parametrize("options", ["--merge", "--merge --missing", "--as e --force"])
def test_a_pattern_that_selects_nothing_is_refused(run: Run, site: Site, options: str) -> None:
    administer(site, "use-db e t", "set order/1 1")
    run(*BACKUP)
    command = (*RESTORE, "--db", "d", *options.split(), "--pattern")
    is_refused(run(*command, "order/*"), "matches no key")
    is_refused(run(*command, "orders/*", "--pattern", "\udcff"), "not valid UTF-8")
    assert values(site, "e") == {"order/1": 1}


@pytest.mark.parametrize("archived", [None, '[keys."questions/{id}"]\nwrite = "anyone"'])
@pytest.mark.parametrize("options", [[], ["--with-credentials"]])
@pytest.mark.parametrize("mode", ["--force", "--merge"])
def test_a_restore_keeps_the_current_rules_and_computes_their_counts(
    run: Run, site: Site, mode: str, options: list[str], archived: str | None
) -> None:
    site.admin.call("set_rules", text=archived)
    site.set({"questions/1": {"text": "Why?"}, "votes/1/ann": True})
    run(*BACKUP)
    site.admin.call("set_rules", text=QA)
    would_change = archived is not None or mode == "--force"
    output = run(*RESTORE, mode, *options).out
    assert ("kept the current rules of d," in output) == would_change
    site.node.settle()
    assert rules_text(site) == QA
    assert values(site)["questions/1"]["votes"] == 1
    assert "current rules" not in run(*RESTORE, mode, *options, "--with-rules").out
    assert rules_text(site) == (archived if would_change else QA)


@pytest.mark.parametrize("mode", ["--force", "--merge"])
def test_a_database_without_rules_gets_those_of_the_backup(run: Run, site: Site, mode: str) -> None:
    archived = rules_text(site)
    run(*BACKUP)
    site.admin.call("set_rules", text=None)
    assert "current rules" not in run(*RESTORE, mode).out
    assert rules_text(site) == archived
