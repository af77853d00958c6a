"""The documentation matches the code."""

import pkgutil
import re
import tomllib
from pathlib import Path

import pytest

from docs import generate
from nuntwist import __version__
from nuntwist.base.limits import OUTPUT_LIMIT, Limits
from nuntwist.config import ELSEWHERE, OF_NUNDB, SETTINGS
from nuntwist.core.operations.reads import MAX_LISTED, MAX_RESPONSE
from nuntwist.core.protocol.calls.call import Needs
from nuntwist.core.protocol.calls.requests import TIMEOUT_MS
from nuntwist.core.protocol.classic.commands import BY_WORD, TABLE
from nuntwist.core.watches.index_cache import IDLE_SECONDS, OF_KEY, WORK
from nuntwist.errors import CommandError
from nuntwist.features.links.exchange import MAX_SITES, SILENCE_SECONDS
from nuntwist.features.links.messages import MAX_CHUNK
from nuntwist.features.links.operations import MAX_URLS
from nuntwist.model.access.rules import parser
from nuntwist.model.queries.field_index import MAX_STRING
from nuntwist.model.queries.query import MAX_IN_WINDOW
from nuntwist.net.connection_limits import PolicySettings
from nuntwist.net.large_requests import LARGE_BYTES
from nuntwist.testing import EPOCH_2026, LineConnection, MemoryNode
from tests.support.documents import ROOT, blocks
from tests.support.inputs.jwts import encode_jwt

PAGES = sorted(
    [
        *ROOT.glob("*.md"),
        *(ROOT / "docs").rglob("*.md"),
        ROOT / "examples" / "README.md",
        ROOT / "nuntwist" / "web" / "README.md",
        *(ROOT / "benchmarks").glob("*.md"),
        *ROOT.glob("tests/recorded/*/README.md"),
    ]
)
LINK = re.compile(r"\]\((?!https?:)([^)#\s]+)(?:#[^)]*)?\)")
FILE = re.compile(r"`((?:nuntwist|tests|docs|benchmarks|examples|tac)/[\w./-]*)`")
VARIABLE = re.compile(r"\bNUN_[A-Z0-9_]*[A-Z0-9]\b")
pages = pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))


@pages
def test_relative_links_point_to_existing_files(page: Path) -> None:
    lost = [
        target for target in LINK.findall(page.read_text()) if not (page.parent / target).exists()
    ]
    assert lost == []


@pages
def test_files_that_are_named_exist(page: Path) -> None:
    lost = [name for name in FILE.findall(page.read_text()) if not (ROOT / name).exists()]
    assert lost == []


SHORT_PATH = re.compile(r"`(\w[\w/]*\.(?:py|js|c))`")
SOURCE_FILES = [
    path.as_posix()
    for folder in ("nuntwist", "tests", "benchmarks")
    for path in (ROOT / folder).rglob("*.*")
]


@pytest.mark.parametrize(
    "page",
    ["docs/architecture.md", "benchmarks/README.md", "CONTRIBUTING.md"],
)
def test_files_that_are_named_without_their_folder_exist(page: str) -> None:
    names = SHORT_PATH.findall((ROOT / page).read_text())
    lost = [name for name in names if not any(path.endswith(f"/{name}") for path in SOURCE_FILES)]
    assert lost == []


DOTTED_NAME = re.compile(r"(?:`|python -m )((?:nuntwist|tests|benchmarks|examples)(?:\.\w+)+)[` (]")
NOT_PYTHON = {"nuntwist.env", "nuntwist.js", "nuntwist.v1", "nuntwist.shop", "nuntwist.shop.append"}
"""Dotted names that are not Python: files, the WebSocket subprotocol, and NATS subjects."""


@pages
def test_modules_and_classes_that_are_named_exist(page: Path) -> None:
    if page.name != "CHANGELOG.md":  # The changelog also lists former names.
        for name in set(DOTTED_NAME.findall(page.read_text())) - NOT_PYTHON:
            pkgutil.resolve_name(name)


@pages
def test_variables_that_are_named_exist(page: Path) -> None:
    known = {setting.variable for setting in SETTINGS} | {*ELSEWHERE, *OF_NUNDB}
    assert set(VARIABLE.findall(page.read_text())) <= known


def test_the_reference_is_current() -> None:
    texts = [page.read_text() for page in generate.PAGES]
    assert {found[1] for found in generate.PLACE.findall("".join(texts))} == set(generate.TABLES)
    for text in texts:
        assert text == generate.generated(text), "run: make docs"


@pages
def test_sections_that_are_linked_exist(page: Path) -> None:
    for target, anchor in re.findall(r"\]\((?!https?:)([^)#\s]*)#([^)]*)\)", page.read_text()):
        text = (page.parent / (target or page.name)).read_text().lower()
        titles = re.findall(r"^#+ (.*)", text, re.MULTILINE)
        assert anchor in [re.sub(r"[^\w -]", "", title).replace(" ", "-") for title in titles]


def test_fixed_limits_are_those_of_the_code() -> None:
    page = (ROOT / "docs/reference/settings.md").read_text()
    rows = page.partition("## Fixed limits")[2]
    limits, rules = Limits(), PolicySettings()
    documented = (
        f"| a key | {limits.key >> 10} KiB |",
        f"| {limits.watches:,} keys; for a visitor {limits.visitor_watches:,} |",
        f"| {OUTPUT_LIMIT >> 20} MiB, or four times `NUN_MAX_LINE` |",
        f"request | {rules.handshake:g} s |",
        f"to arrive | {rules.command:g} s for each {LARGE_BYTES >> 10} KiB |",
        f"| {limits.failed_logins} in a row |",
        f"sites.md) | {MAX_URLS:,} bytes |",
        f"linked with | {MAX_SITES:,} |",
        f"one key, together | {MAX_CHUNK >> 20} MiB |",
        f"| silence on a link | {SILENCE_SECONDS:g} s |",
        f"`majority` | {TIMEOUT_MS // 1000} s |",
    )
    assert [text for text in documented if text not in rows] == []


def test_the_limits_of_queries_are_those_of_the_code() -> None:
    limits = Limits()
    in_settings = (
        f"| {limits.windows:,}, each of {MAX_IN_WINDOW:,} keys |",
        f"| {limits.indexes:,}, with {limits.index_total >> 20} MiB in total, and {OF_KEY} that",
        f"| {WORK:,} keys in {IDLE_SECONDS / 60:g} minutes for an address or a user",
    )
    settings = (ROOT / "docs/reference/settings.md").read_text()
    assert [text for text in in_settings if text not in settings] == []
    in_guide = (
        f"up to {MAX_LISTED:,} keys",
        f"at most {MAX_IN_WINDOW:,} keys",
        f"{MAX_RESPONSE >> 10} KiB",
        f"{MAX_STRING:,} bytes",
    )
    guide = (ROOT / "docs/guide/queries.md").read_text()
    assert [text for text in in_guide if text not in guide] == []


@pytest.mark.parametrize(("part", "least"), [(0, 4), (1, 8)], ids=["conflicts", "users"])
def test_the_documented_classic_sessions_match_the_node(part: int, least: int) -> None:
    node, clients = MemoryNode(user="admin", password="password"), dict[str, LineConnection]()
    if part == 0:
        # The document assumes that this data exists.
        node.post("auth admin password; create-db shop shop-token")
        node.post("use-db shop shop-token; set-safe stock 2 12")
    text = (ROOT / "docs/reference/commands.md").read_text().split("## Users and permission")[part]
    sessions = re.findall(r"^```session (\w+)\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    assert len(sessions) > least
    for who, lines in sessions:
        client = clients.setdefault(who, node.tcp())
        came, *exchanges = re.split(r"^> ", lines, flags=re.MULTILINE)
        assert client.received() == came
        for exchange in exchanges:
            command, response = exchange.split("\n", 1)
            # The document omits trailing spaces, except on a line that has nothing else.
            received = re.sub(r"(?<=.) +$", "", str(client.ask(command)), flags=re.MULTILINE)
            assert received == re.sub(r"(?<=.) +$", "", response, flags=re.MULTILINE), command


@pages
def test_the_rules_in_the_documents_are_valid(page: Path) -> None:
    for block in blocks(page, "toml"):
        if "[keys." in block or "[auth" in block:
            parser.parse(block)


def test_the_reference_of_rules_has_every_setting() -> None:
    text = (ROOT / "docs/reference/rules.md").read_text()
    for table in ("auth", 'keys."a"'):
        with pytest.raises(CommandError) as caught:
            parser.parse(f"[{table}]\nzzz = 1")
        settings = str(caught.value).partition("there are ")[2].split(", ")
        assert [name for name in settings if f"| `{name}` |" not in text] == []


RULES = {
    **{
        str(path.relative_to(ROOT)): path.read_text()
        for path in ROOT.glob("examples/**/rules.toml")
    },
    **{
        f"{page.relative_to(ROOT)}-{number}": block
        for page in PAGES
        for number, block in enumerate(blocks(page, "toml"))
        if "[keys." in block
    },
}


@pytest.mark.parametrize("name", RULES)
def test_the_published_rules_bound_what_a_visitor_writes(name: str) -> None:
    for template, settings in tomllib.loads(RULES[name])["keys"].items():
        if settings.keys() & {"write", "create", "update", "publish"}:
            assert {"schema", "rate", "max_bytes"} <= settings.keys(), template
        if "counts" in settings:
            # A value with a count field must be small, because each change of the count writes the
            # whole value to the log.
            size = str(settings["max_bytes"])
            assert int(size.removesuffix("KiB")) << (10 * size.endswith("KiB")) <= 2048, template
        if template.startswith("online/"):
            limit = "count('online/' + me + '/*') <="
            assert template == "online/{user}" or limit in str(settings["require"])


PRINTED_SECRET = re.compile(
    r"""
    create-db\ .*-t\ [a-z]
    | token(?:=|:\ )["'][\w-]+["']
    | create_(?:database|user)\(.*-token"
    | Bearer\ [a-z]+-token
    | NUN_PWD=['"]?\w
    """,
    re.VERBOSE,
)
SOURCES = [
    path
    for pattern in ("examples/*.*", "examples/*/*.*", "examples/*/src/*", "tac/*.tac")
    for path in ROOT.glob(pattern)
    if path.suffix in {".py", ".js", ".ts", ".tsx", ".html", ".tac"}
]


def test_no_command_or_program_to_paste_has_a_fixed_secret() -> None:
    found = [
        f"{path.relative_to(ROOT)}: {line}"
        for path in (*PAGES, *SOURCES)
        for line in path.read_text().splitlines()
        if PRINTED_SECRET.search(line)
    ]
    assert found == []


def rows(page: Path, heading: str) -> dict[str, str]:
    """Return the first two columns of the table with the given heading."""
    table = page.read_text().partition(f"| {heading} |")[2].partition("\n\n")[0]
    return dict(re.findall(r"^\| (.*?) \| (.*?) \|$", table, re.MULTILINE))


def forms(cell: str) -> list[str]:
    """Return each code span of a cell as a regex, in which an upper-case word is a wildcard."""
    found = re.findall(r"`(.+?)`", cell)
    return [
        re.sub(
            r"\b[A-Z]+\b",
            "[^ ]+",
            re.escape(text).replace("TEXT", "(?s:.+)").replace("VALUE", ".*"),
        )
        for text in found
    ]


def fits(message: str, patterns: list[str]) -> bool:
    return any(re.fullmatch(pattern, message.removesuffix("\n")) for pattern in patterns)


CLOSING = re.compile("(?:ok|error (.*)) \n", re.DOTALL)


def test_responses_have_the_forms_that_the_command_table_lists() -> None:
    node = MemoryNode(user="admin", password="password")
    client = node.ws()
    refused = client.ask("get a")
    assert refused == ["error no-db-selected\n", "error error no-db-selected\n \n"]
    assert [bool(CLOSING.fullmatch(frame)) for frame in refused] == [False, True]
    operations = MemoryNode().node.core.registry.operations
    # Also try every non-admin command, with "1" for each required argument.
    others = [
        " ".join([one.word, *("1" for argument in one.arguments if argument.default is None)])
        for one in TABLE
        if not operations[one.operation].needs & Needs.ADMIN and one.word != "use-db"
    ]
    for command in (
        "auth admin wrong",
        "auth admin password",
        "create-db d t",
        "use-db d t",
        "keys z*",
        "get a",
        "set a 1",
        "set-safe a 1 2",
        "increment a",
        "get a",
        "get-safe a",
        "keys",
        "watch b",
        "unwatch b",
        "unwatch-all",
        "remove a",
        "ping",
        *others,
    ):
        responses = generate.code(BY_WORD[command.split()[0].encode()].response.split("|"))
        *messages, closing = client.ask(command)
        assert CLOSING.fullmatch(closing), command
        assert len(messages) == bool(responses), command
        assert all(fits(message, forms(responses)) for message in messages), command


def test_events_have_the_forms_that_the_reference_lists() -> None:
    table = rows(ROOT / "docs/reference/commands.md", "event | message")
    node = MemoryNode()
    secret = "0c6b1f0f6f5b4a0fbd3d0a9b7e3c1d52"
    admin = node.admin("create-db d t arbiter", "use-db d t", f"set-signing-keys keep {secret}")
    claims = {"db": "d", "sub": "ana", "exp": EPOCH_2026 + 300, "permissions": "r a"}
    visitor, arbiter = node.ws(), node.ws()
    arbiter.ask("use-db d t")
    arbiter.ask("arbiter")
    visitor.ask(f"use-db d jwt {encode_jwt(claims, secret)}")
    visitor.ask("watch a")
    admin.ask("set a 1")
    admin.ask("remove a")
    admin.ask("set-safe b 5 1")
    admin.ask("set-safe b 1 2")
    node.clock.advance(300)
    reader = node.ws()
    admin.ask("create-user reader r")
    admin.ask("set-permissions reader r a")
    reader.ask("use-db d reader r")
    reader.ask("watch a")
    admin.ask("set-permissions reader r b")
    events = [*visitor.received(), *arbiter.received(), *reader.received()]
    patterns = [pattern for cell in table.values() for pattern in forms(cell)]
    assert [event for event in events if not fits(event, patterns)] == []
    assert [form for form in patterns if not any(fits(event, [form]) for event in events)] == []
    assert not any(CLOSING.fullmatch(event) for event in events)


@pages
def test_documented_make_targets_exist(page: Path) -> None:
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    used = re.findall(r"(?:^ *|`|\n)make ([a-z-]+)", page.read_text())
    assert set(used) <= targets


def test_the_readme_leads_to_every_document() -> None:
    index = ROOT / "docs/index.md"
    assert "(docs/index.md)" in (ROOT / "README.md").read_text()
    linked = {index} | {(index.parent / name).resolve() for name in LINK.findall(index.read_text())}
    documents = {*(ROOT / "docs").rglob("*.md"), ROOT / "CONTRIBUTING.md", ROOT / "CHANGELOG.md"}
    assert documents <= linked


def test_the_reference_of_embedding_lists_each_keyword_that_differs_from_its_variable() -> None:
    text = (ROOT / "docs/guide/twistd.md").read_text()
    for setting in SETTINGS:
        if setting.field != setting.variable.removeprefix("NUN_").lower():
            assert f"| `{setting.variable}` | `{setting.field}` |" in text


def test_the_changelog_begins_with_this_version() -> None:
    releases = re.findall(r"^## ([0-9.]+) - ", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    assert releases[0] == __version__


def test_the_architecture_document_names_every_package() -> None:
    text = (ROOT / "docs" / "architecture.md").read_text()
    for package in (ROOT / "nuntwist").iterdir():
        if (package / "__init__.py").exists():
            assert f"`nuntwist/{package.name}/`" in text, package.name


def test_python_in_the_documents_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    # commands.md creates this file with a shell command before its Python example.
    Path("board.secret").write_text("0c6b1f0f6f5b4a0fbd3d0a9b7e3c1d52\n")
    # These need nodes, so tests of their own run them.
    names = "python", "redis", "sites", "nextjs", "feature-flags", "web-frameworks"
    guides = [ROOT / f"docs/guide/{name}.md" for name in names]
    elsewhere = ROOT / "README.md", *guides
    tac_names = "guide/twistd", "guide/plugins"
    with_tac_files = [ROOT / f"docs/{name}.md" for name in tac_names]
    standalone = [page for page in PAGES if page not in (*elsewhere, *with_tac_files)]
    found = [block for page in standalone for block in blocks(page, "python")]
    assert found
    for block in found:
        exec(compile(block, "document", "exec", dont_inherit=True), {})


@pages
def test_the_lines_of_code_are_short(page: Path) -> None:
    code = "".join(blocks(page, "(?:python|js|tsx?|html|toml|sh|diff)"))
    assert [line for line in code.splitlines() if len(line) > 100] == []
