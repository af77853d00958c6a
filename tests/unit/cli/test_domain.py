"""``nun-db domain``: which files it writes, and what it refuses."""

from pathlib import Path

import pytest

from nuntwist.accounts.config import AccountsStartError, sign_up_policy
from nuntwist.cli.domain.command import TEMPLATES, domain_files
from nuntwist.client.env_file import read_variables
from tests.support.memory_nodes.fake_node import Network, Run, is_refused, run

__all__ = ["run"]

OUTPUT = Path(".domain")
ACCOUNTS = "[auth.accounts]\n"
PROVIDER = '[auth.providers.account]\nissuer = "https://a.example{}"\naudience = "app"\n'


@pytest.fixture
def net() -> Network:
    """An empty network, because these subcommands contact no node."""
    return Network()


def files_of(folder: Path) -> dict[str, str]:
    paths = filter(Path.is_file, folder.rglob("*"))
    return {str(path.relative_to(folder)): path.read_text() for path in paths}


def test_an_application_with_accounts_gets_every_file(run: Run) -> None:
    Path("rules.toml").write_text(ACCOUNTS)
    outcome = run("domain", "Notes.Example:443", "--db", "notes")
    assert outcome.status == 0
    assert f"  {OUTPUT.absolute()}/install\n" in outcome.out
    assert "ACCOUNTS_MAIL" in outcome.out
    files = files_of(OUTPUT)
    assert files.keys() == files_of(TEMPLATES).keys()
    assert "\nnotes.example {\n" in files["Caddyfile"]
    assert "internal" not in files["Caddyfile"]
    assert "disable_redirects" not in files["Caddyfile"]
    assert "\nNUN_APP_DB=notes\n" in files["node.env"]
    assert "_ORIGIN=https://notes.example\nACCOUNTS_DATABASE=notes\n" in files["accounts.env"]
    modes = {name: (OUTPUT / name).stat().st_mode & 0o777 for name in files}
    assert modes["activate-release"] == modes["install"] == 0o755
    assert modes["node.env"] == modes["accounts.env"] == 0o600


@pytest.mark.parametrize(
    ("rules", "has_accounts"),
    [("[keys.a]", False), (PROVIDER.format(""), False), (PROVIDER.format("/accounts"), True)],
)
def test_only_accounts_get_the_proxy_and_units(run: Run, rules: str, has_accounts: bool) -> None:
    Path("app").mkdir()
    Path("app/rules.toml").write_text(rules)
    assert run("domain", "localhost:8443", "app", "--output", "out", "--tls-internal").status == 0
    files = files_of(Path("out"))
    assert "\nlocalhost:8443 {\n\ttls internal\n" in files["Caddyfile"]
    assert files["Caddyfile"].count("{$NODE_ADDRESS:") == 1
    assert "accounts" not in files["Caddyfile"]
    unit = files["systemd/nuntwist.service"]
    assert unit.count("\nEnvironment=NUN_ACCOUNTS_PROXY=on\n") == has_accounts
    programs = "caddy,accounts" if has_accounts else "caddy"
    assert f"\nNUN_RESERVE_MEMORY_FOR={programs}\n" in files["node.env"]
    assert any("accounts" in name for name in files) == has_accounts


def test_an_unmodified_template_is_the_file_of_the_example_domain() -> None:
    """So a placeholder replaces the right line, and its comment is all that a template adds."""
    files = domain_files("app.example.com", "app", has_accounts=True, tls_internal=False)
    differences = {
        "app.example.com {": "{$DOMAIN:app.example.com} {",
        "Environment=NUN_ACCOUNTS_PROXY=on": None,
    }
    for name, template in files_of(TEMPLATES).items():
        lines = [differences.get(line, line) for line in files[name].splitlines()]
        expected = [line for line in template.splitlines() if "# nun-db domain:" not in line]
        assert [line for line in lines if line is not None] == expected


@pytest.mark.parametrize(
    ("name", "old", "new", "reason"),
    [
        ("Caddyfile", "\t# nun-db domain: insert $tls\n", "", "placeholders: .'tls'"),
        ("node.env", "$database", "$db", "placeholders: .'database', 'db'"),
        ("install", "\ncd ", "\n# nun-db domain: insert $site\ncd ", "placeholders: .'site'"),
        ("install", "\ncd ", "\n# nun-db domain: add $site\ncd ", "Invalid placeholder"),
    ],
    ids=["lost", "renamed", "unknown", "malformed"],
)
def test_a_wrong_placeholder_is_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, old: str, new: str, reason: str
) -> None:
    templates = TEMPLATES.copy(tmp_path / "templates")
    path = templates / name
    path.write_text(path.read_text().replace(old, new))
    monkeypatch.setattr("nuntwist.cli.domain.command.TEMPLATES", templates)
    with pytest.raises(ValueError, match=reason):
        domain_files("a.example", "app", has_accounts=True, tls_internal=False)


def test_a_file_that_differs_is_replaced_only_by_force(run: Run) -> None:
    Path("rules.toml").write_text("[keys.a]")
    assert "gets accounts later" in run("domain", "a.example").out
    assert run("domain", "a.example").status == 0
    before = files_of(OUTPUT)
    Path("rules.toml").write_text(ACCOUNTS)
    is_refused(
        run("domain", "a.example"), "has another node.env, systemd/nuntwist.service; --force"
    )
    assert files_of(OUTPUT) == before
    assert run("domain", "a.example", "--force").status == 0
    assert "NUN_ACCOUNTS_PROXY" in files_of(OUTPUT)["systemd/nuntwist.service"]


def test_the_node_is_restarted_with_its_new_unit_before_caddy_gets_its_new_file() -> None:
    script = (TEMPLATES / "install").read_text()
    steps = [
        "daemon-reload",
        "try-restart nuntwist",
        "Caddyfile /etc/caddy/\n",
        "reload-or-restart caddy",
    ]
    assert sorted(steps, key=script.index) == steps


@pytest.mark.parametrize(
    "domain",
    [
        "https://a.example",
        "a.example/",
        "*.example",
        "a..example",
        "a.example\n",
        "a {",
        "",
        "ä.example",
        "\u212a.example",
        "a-.example",
        "a" * 64,
        "a." * 127 + "a",
        "a:0",
        "a:80",
        "a:65536",
        "a:",
    ],
)
def test_an_invalid_domain_is_refused(run: Run, domain: str) -> None:
    Path("rules.toml").write_text(ACCOUNTS)
    is_refused(run("domain", domain), "DOMAIN must be")
    assert not OUTPUT.exists()


def test_missing_rules_a_bad_database_name_or_a_bad_output_path_are_refused(run: Run) -> None:
    is_refused(run("domain", "a.example"), "There is no rules.toml")
    Path("rules.toml").write_text(ACCOUNTS)
    is_refused(run("domain", "a.example", "--db", "$(reboot)"), "name of the database")
    is_refused(run("domain", "a.example", "--output", "rules.toml/out"), "cannot be written")


def test_the_operator_must_say_who_may_sign_up(run: Run) -> None:
    Path("rules.toml").write_text(ACCOUNTS)
    assert "set ACCOUNTS_SIGN_UP" in run("domain", "a.example").out
    settings = read_variables(OUTPUT / "accounts.env")
    with pytest.raises(AccountsStartError, match="ACCOUNTS_SIGN_UP must be open, closed"):
        sign_up_policy(settings)
