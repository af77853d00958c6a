"""``nun-db``: its options, the commands that it sends, its output and its exit statuses."""

import io
import json
import os
import socket
import ssl
import sys
from base64 import b64decode, b64encode, encodebytes, urlsafe_b64encode
from http.client import BadStatusLine, IncompleteRead, RemoteDisconnected
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from nuntwist import __version__
from nuntwist.cli import main
from nuntwist.cli.app.jobs import jobs
from nuntwist.cli.exec import parts_of, quoted
from nuntwist.testing import EPOCH_2026, MemoryNode
from tests.support.inputs.jwts import encode_jwt
from tests.support.memory_nodes.fake_node import Network, Run, behind, is_refused, run
from tests.support.processes.platforms import needs_full_device

__all__ = ["run"]

HOST = "http://127.0.0.1:3013"
VALID = "valid auth\n"


@pytest.fixture
def node() -> MemoryNode:
    node = MemoryNode(user="nun", password="nun-pwd")
    node.admin("create-db d t").close()
    return node


@pytest.fixture
def net(node: MemoryNode) -> Network:
    return Network(**{"127.0.0.1": behind(node)})


# -- what is sent, and what is printed ---------------------------------------------------------


def test_exec_prints_the_response_in_the_classic_format(run: Run) -> None:
    done = run("exec", "use-db d t; set k ä€; get k; nope")
    response = r'Response "valid auth\n;empty;empty;value ä€\n;unknown command: nope"'
    assert done == (1, f"{response}\n", f"{HOST} refused: unknown command: nope.\n")


@pytest.mark.parametrize(
    ("response", "strict", "status"),
    [
        ("unknown command: nope", False, 0),
        ("unknown command: nope", True, 1),
        ("error no-db-selected\n", True, 1),
        ("permission denied\n", True, 1),
        ("invalid auth\n", True, 1),
        ("invalid auth\n", False, 0),
        ("empty;value v\n;pong\n;keys \n;create-db success\n", True, 0),
        ("value a;b\n;empty", True, 0),
        ("value a;b\n;Invalid token", True, 1),
        ('conflicts [{"value":"a;b"}]\n;permissions r a;b\n', True, 0),
        ("empty;resolve 7 d 1 k old new", True, 0),
    ],
)
def test_an_error_response_is_a_failure_unless_no_strict_is_given(
    run: Run, net: Network, response: str, strict: bool, status: int
) -> None:
    net.faults = lambda body: f"{VALID};{response}"
    done = run(*([] if strict else ["--no-strict"]), "exec", "…")
    assert (done.status, bool(done.err)) == (status, bool(status))


def test_a_refusal_cannot_send_escape_sequences_to_the_terminal(run: Run) -> None:
    assert run("--strict", "exec", "\x1b[2J").err == f"{HOST} refused: unknown command: [2J.\n"


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        ("-t t", None),
        ("-t t -s none", None),
        ("-t other", "and the token does not open it (Invalid token)"),
        ("-t t -s newer", "with the strategy none"),
    ],
)
def test_a_repeated_create_db_succeeds_if_the_database_is_as_wanted(
    run: Run, words: str, cause: str | None
) -> None:
    create = ("create-db", "-d", "d", *words.split())
    out = 'Response "valid auth\\n;database already exists"\n'
    refused = (1, out, f"{HOST} refused: database already exists, {cause}.\n")
    assert run(*create) == ((0, out, "") if cause is None else refused)
    assert run("--no-strict", *create) == (0, out, "")


def test_create_db_fails_at_any_other_refusal(run: Run, net: Network) -> None:
    net.faults = lambda body: f"{VALID};no primary" if "create-db" in body else None
    done = run("create-db", "-d", "d", "-t", "t")
    assert (done.status, done.err) == (1, f"{HOST} refused: no primary.\n")


def test_wrong_credentials_are_reported_and_the_response_is_printed(run: Run) -> None:
    refused = run("-p", "no", "create-db", "-d", "d", "-t", "t")
    assert refused.status == 1
    assert refused.out == 'Response "invalid auth\\n;Not auth"\n'
    assert refused.err == f"{HOST} does not accept this user and password.\n"


def test_credentials_come_from_options_then_environment_then_defaults(
    run: Run, net: Network
) -> None:
    def sent(*words: str, **environment: str) -> str:
        run(*words, "exec", "ping", **environment)
        return net.bodies[-1][1]

    assert sent() == "auth nun nun-pwd; ping"
    assert sent(NUN_USER="eu", NUN_PWD="ep") == "auth eu ep; ping"
    assert sent("--user", "a", "--pwd", "b c", NUN_USER="eu") == "auth a b c; ping"
    assert sent(NUN_USER="", NUN_PWD="ep") == "auth nun ep; ping"


def test_create_db_sends_the_name_token_and_strategy(run: Run, net: Network) -> None:
    run("create-db", "-d", "e", "-t", "t")
    run("create-db", "--db-name", "f", "--db-token", "t", "--strategy", "newer")
    assert [body.partition("; ")[2] for _, body in net.bodies] == [
        "create-db e t",
        "create-db f t newer",
    ]


@pytest.mark.parametrize(
    ("commands", "sessions"),
    [
        ("use-db d t; create-user ana x", ["use-db d t; create-user ana x"]),
        ("use-db d ana x; set k v", ["", "use-db d ana x; set k v"]),
        ("create-db d t; use d ana x;get k;", ["create-db d t", "use d ana x;get k"]),
        ("use-db d ana x; use-db d jwt y; ping", ["", "use-db d ana x", "use-db d jwt y; ping"]),
        ("\nuse-db d ana x\n;;get ä", ["", "use-db d ana x;get ä"]),
        # None of these commands logs in as a user, so they all stay in the admin's session.
        ("use-db d t ; use-db d p w; use-db $admin p w", None),
        ("set use-db d ana x; use-db; use-db d; nope a b c; ", None),
    ],
)
def test_exec_begins_a_session_for_each_user(
    run: Run, net: Network, commands: str, sessions: list[str] | None
) -> None:
    net.faults = lambda body: VALID
    done = run("-u", "u", "-p", "p w", "exec", commands)
    as_admin, *as_users = sessions or [commands]
    assert [body for _, body in net.bodies] == [f"auth u p w; {as_admin}", *as_users]
    assert done.out.count("valid auth") == len(net.bodies)


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r", "\n\n  "])
def test_exec_refuses_a_line_break_inside_a_command(run: Run, net: Network, newline: str) -> None:
    refused = run("exec", f"use-db d t; set a 1{newline}set b 2")
    is_refused(refused, "Command 2 has a line break, so nothing was run: separate commands with ;")
    assert net.bodies == []


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\n\t", "\n\n  "])
def test_exec_ignores_line_breaks_at_the_ends_of_a_command(
    run: Run, node: MemoryNode, newline: str
) -> None:
    script = "\ufeff|use-db d t;|set a 1|; |set b 2 2|;|".replace("|", newline)
    assert run("exec", script).status == 0
    assert node.post("use-db d t; get a; get b") == "empty;value 1\n;value 2 2\n"


def test_exec_without_strict_joins_lines_as_nundb_does(run: Run, node: MemoryNode) -> None:
    assert run("--no-strict", "exec", 'use-db d t; set a {"n":\n 1}').status == 0
    assert node.post("use-db d t; get a") == 'empty;value {"n": 1}\n'


def test_exec_as_a_user_has_the_rights_of_that_user(run: Run) -> None:
    run("exec", "use-db d t; create-user ana a; set-permissions ana r *; set k 1")
    done = run("exec", "ping; use-db d ana a; get k; set k 2; create-db other tok")
    response = r"valid auth\n;pong\n;empty;value 1\n;permission denied\n;Not auth"
    assert done.out == f'Response "{response}"\n'


# -- options -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("words", "part"),
    [
        ("", "Missing command"),
        ("nope", "No such command 'nope'"),
        ("--hots x exec ping", "Did you mean"),
        ("exec", "Missing argument 'COMMANDS'; see nun-db exec --help."),
        ("ls -d d -h http://x", "-h belongs before the subcommand."),
        ("exec use-db d", "unexpected extra argument"),
        ("create-db -t t", "--db-name"),
        ("create-db -d d", "--db-token"),
        ("create-db -d", "-d"),
        ("create-db -d d -t t -s x", "'x' is not one of 'none', 'newer', 'arbiter'"),
        ("create-db -d d -t t more", "(more)"),
        ("create-db -d a;b -t t", "'--db-name' / '-d': it must be one word"),
        ("create-db -d d -t t;drop-db", "'--db-token' / '-t': it must be one word"),
        ("-u a;b exec ping", "Invalid value for --user: it must be one word"),
        ("-p a;b exec ping", "password contains a semicolon"),
        ("exec get\udcff", "not valid UTF-8"),
        ("signing-keys file", "--db-name"),
        ("signing-keys -d d", "either a FILE or --remove"),
        ("signing-keys -d d --remove a", "either a FILE or --remove"),
        ("start more", "(more)"),
        ("start --pwd x", "--pwd"),
        ("--timeout 0 exec ping", "0.0 is not in the range"),
        ("--timeout inf exec ping", "inf is not in the range"),
        ("--timeout soon exec ping", "'soon' is not a valid float"),
        ("--timeout nan exec ping", "nan is not a number of seconds"),
        ("link add -d d --wait nan ws://x u", "nan is not a number of seconds"),
        ("-h http://a -h http://b dbs", "--host is given more than once"),
        ("rm -d a --db-name b k", "--db is given more than once"),
        ("rules rm -d a -d b", "--db is given more than once; see nun-db rules rm --help."),
        ("ls -d d --token=", "--token must not be empty"),
        ("--pwd= dbs", "--pwd must not be empty"),
        ("oplog --dbs-dir= repair", "--dbs-dir must not be empty"),
        ("-p pw ls -d d -t t", "--token cannot be used with --pwd"),
        ("set -d d -j 1", "No such option"),
        ("rules check -d d read --sa", "No such option"),
        ("rules check -d d --claims 1 delete k", "--claims takes a JSON object"),
        ("rules check -d d delete k 1", "The action delete takes no VALUE"),
        ("ls -d d --count --limit 1", "--limit cannot be used with --count"),
        ("ls -d d --count --after=", "--after cannot be used with --count"),
        ("ls -d d --count --reverse", "--reverse cannot be used with --count"),
        ("--ca-file ca.pem dbs", "--ca-file cannot be used without an https:// URL"),
        ("--ca-file ca.pem import -d d f", "--ca-file cannot be used without an https:// URL"),
        ("-h http://a start", "start does not use --host"),
        ("-h http://a oplog repair --yes", "oplog repair does not use --host"),
        ("oplog --dbs-dir a replay f", "oplog replay does not use --dbs-dir"),
        ("oplog --dbs-dir a dump b/f", "--dbs-dir cannot be used with a FILE"),
        ("restore --check --force f", "--force cannot be used with --check"),
        ("import -d a -t t --host http://x --source-pwd p", "without --source-user"),
        ("import -d $admin -s none f", "--strategy cannot be used for $admin"),
        ("help nope", "No such command 'nope'"),
        ("backup", "Missing argument 'FILE'"),
        ("backup x y", "(y)"),
        ("backup --db a|b x", "must not contain |"),
        ("backup --db a;b x", "must be one word"),
        ("restore --force --merge x", "exclude each other"),
        ("export x", "export needs one --db"),
        ("export --db a --db b x", "export needs one --db"),
        ("import --db a", "import needs one of a file, --firebase, --host and --nundb-dir"),
        ("import --db a --host http://x f", "import needs one of"),
        ("import f", "import needs one --db"),
        ("import --db a --host http://x", "needs --token or --source-token"),
        ("import --db a --token x;y f", "must be one word"),
        ("import --db a --source-user u f", "--source-user and --source-pwd require --host"),
        ("import --nundb-dir x --token t", "--token needs exactly one --db"),
        ("oplog", "Missing command; see nun-db oplog --help."),
        ("oplog dump --from 0", "0 is not in the range x>=1"),
        ("oplog dump --from x", "'x' is not a valid integer"),
    ],
)
def test_wrong_usage_prints_one_sentence_and_sends_nothing(
    run: Run, net: Network, words: str, part: str
) -> None:
    is_refused(run(*words.split()), part)
    assert net.bodies == []


@pytest.mark.parametrize("word", ["-V", "--version"])
def test_the_version_option_prints_the_version(run: Run, word: str) -> None:
    assert run(word) == (0, f"nun-db {__version__}\n", "")


SUBCOMMANDS = (
    "start",
    "create-db",
    "exec",
    "signing-keys",
    "backup",
    "restore",
    "export",
    "import",
    "oplog",
    "help",
    "get",
    "set",
    "rm",
    "ls",
    "watch",
    "publish",
    "dbs",
    "drop-db",
    "status",
    "completion",
)


@pytest.mark.parametrize("topic", [*SUBCOMMANDS, "oplog dump", "oplog repair"])
def test_the_help_subcommand_and_the_help_option_print_the_same_text(run: Run, topic: str) -> None:
    explained = run("help", *topic.split())
    assert (explained.status, explained.err) == (0, "")
    assert explained.out.startswith(f"Usage: nun-db {topic} ")
    assert run(*topic.split(), "--help") == explained


@pytest.mark.parametrize("name", ["list", "retry", "discard"])
def test_jobs_are_those_of_the_applications_database(
    monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setenv("NUN_APP_DB", "shop")
    assert jobs.commands[name].make_context(name, []).params["name"] == "shop"


def test_help_begins_with_what_a_new_user_needs(run: Run) -> None:
    out = run("help").out
    parts = ["nun-db init", "Everyday commands:", "Build and deploy an application:", "Options:"]
    assert sorted(parts, key=out.index) == parts
    rows = out.partition("Everyday commands:\n")[2].partition("\n\n")[0].splitlines()
    names = [row.split()[0] for row in rows]
    assert names == ["init", "dev", "types", "get", "set", "rm", "ls", "watch", "call", "rules"]


def test_help_lists_all_options_and_subcommands(run: Run) -> None:
    out = run("help").out
    assert run("--help").out == out
    for word in ("-u, --user", "-p, --pwd", "-h, --host", "--strict", "--ca-file", "-V, "):
        assert word in out
    for name in SUBCOMMANDS:
        assert f"\n  {name} " in out


@pytest.mark.parametrize("host", ["http://h", "https://h:1/path", "http://[::1]:3", "http://bü.de"])
def test_a_valid_host_url_leads_to_a_connection_attempt(run: Run, host: str) -> None:
    is_refused(run("-h", host, "exec", "ping"), f"Cannot reach {host}: Connection refused.")


@pytest.mark.parametrize(
    "host",
    [
        "",
        "h",
        "h:1",
        "ftp://h",
        "http://",
        "http://h:x",
        "http://h:70000",
        "http://h:0",
        "http://a b",
        "http://h/\n",
        "http://[::1",
        "http://h\udcff",
        "http://u:p@h",
        "http://[::1]/ä",
        "http://[x]",
        "http:///path",
    ],
)
def test_an_invalid_host_url_is_refused(run: Run, host: str) -> None:
    is_refused(run("-h", host, "exec", "ping"), "URL of a node")


@needs_full_device
def test_full_closed_or_ascii_standard_output_causes_no_traceback(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    for words in (("--help",), ("exec", "ping")):
        with open("/dev/full", "w") as full:
            monkeypatch.setattr(sys, "stdout", full)
            is_refused(run(*words), "Cannot write the output: No space left on device.")
    monkeypatch.setattr(sys, "stdout", None)
    is_refused(run("exec", "ping"), "Cannot write the output: standard output is closed.")
    raw = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(raw, encoding="ascii"))
    assert run("exec", "use-db d t; set k ä; get k").status == 0
    assert "value ä" in raw.getvalue().decode()


def test_start_runs_twistd_with_the_translated_options(monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[list[str]] = []
    monkeypatch.setattr(sys, "argv", ["/bin/nun-db", "-p", "secret", "start"])
    monkeypatch.setattr("twisted.scripts.twistd.run", lambda: seen.append(sys.argv))
    monkeypatch.setenv("NUN_USER", "old")
    monkeypatch.setenv("NUN_PWD", "old")
    words = ("-u", "u", "-p", "secret", "start", "-t", "127.0.0.1:1", "-w", "off", "-h", "")
    more = ("-r", "a:1,b:2", "-e", "me:3", "--dbs-dir", "x y", "--log-level=debug")
    assert main((*words, *more, "--log-format", "json")) == 0
    (argv,) = seen
    assert argv[:4] == ["/bin/nun-db", "--nodaemon", "--pidfile=", "nundb"]
    assert sorted(argv[4:]) == [
        "--dbs-dir=x y",
        "--external-address=me:3",
        "--http-address=",
        "--log-format=json",
        "--log-level=debug",
        "--replicate-address=a:1,b:2",
        "--tcp-address=127.0.0.1:1",
        "--ws-address=off",
    ]
    assert (os.environ["NUN_USER"], os.environ["NUN_PWD"]) == ("u", "secret")


# -- failed requests ---------------------------------------------------------------------------


def certificate_error(code: int) -> ssl.SSLError:
    error = ssl.SSLCertVerificationError(1, "certificate verify failed")
    error.verify_code = code
    return error


@pytest.mark.parametrize(
    ("error", "sentence"),
    [
        (OSError(113, "No route to host"), f"Cannot reach {HOST}: No route to host."),
        (socket.gaierror(-2, "x"), f"Cannot reach {HOST}: its host name is not known."),
        (
            RemoteDisconnected("x"),
            f"{HOST} closed the connection before its response was complete.",
        ),
        (IncompleteRead(b"x"), f"{HOST} closed the connection before"),
        (BadStatusLine("x"), f"{HOST} did not respond in HTTP."),
        (certificate_error(18), f"The certificate of {HOST} is not trusted; give its CA"),
        (certificate_error(62), f"The certificate of {HOST} is for another name."),
        (ssl.SSLError(), f"Cannot speak TLS with {HOST}."),
    ],
)
def test_a_network_error_is_reported_in_one_sentence(
    run: Run, net: Network, error: Exception, sentence: str
) -> None:
    net.broken = error
    is_refused(run("exec", "ping"), sentence)


@pytest.mark.parametrize(
    ("code", "body", "sentence"),
    [
        (413, "a body may have at most 5 bytes\n", "413: a body may have at most 5 bytes."),
        (302, "", "302."),
        (500, "\x1b[2Jhm.\nmore", "500: [2Jhm."),
    ],
)
def test_a_status_other_than_200_is_reported_and_not_retried(
    run: Run, net: Network, code: int, body: str, sentence: str
) -> None:
    net.faults = lambda _: (code, body)
    is_refused(run("exec", "ping"), f"{HOST} responded with status {sentence}")
    assert len(net.bodies) == 1


def test_a_timeout_or_an_interrupt_is_reported(run: Run, net: Network) -> None:
    net.stuck = "ping"
    is_refused(run("--timeout", "2.5", "exec", "ping"), f"No response from {HOST} within 2.5 s.")
    net.stuck = "backup-begin"
    is_refused(run("--timeout", "2.5", "backup", "f"), "within 2.5 s.")
    is_refused(run("backup", "f"), "within 60 s.")
    net.stuck, net.interrupt = "ping", True
    is_refused(run("exec", "ping"), "Interrupted before there was a response.")


# -- the response ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("response", "parts"),
    [
        ("valid auth\n;empty;value 1\n;nope", [VALID, "empty", "value 1\n", "nope"]),
        ("value a;b\n;x y;value \n", ["value a;b\n", "x y", "value \n"]),
        ("keys ,a;b,c\n;pong\n", ["keys ,a;b,c\n", "pong\n"]),
        ("dbs-list \na;b : none\n\n;empty", ["dbs-list \na;b : none\n\n", "empty"]),
        ("value-version 1 a;b\n", ["value-version 1 a;b\n"]),
        ("value a;b;value c\n;value d;e", ["value a;b;value c\n", "value d", "e"]),
        ("value a;b\n;\n", ["value a;b\n", "\n"]),
        ("value a\nb;c\n", ["value a\nb;c\n"]),
        ("empty;it is full; remove keys;empty", ["empty", "it is full; remove keys", "empty"]),
    ],
)
def test_a_response_is_split_into_one_part_per_command(response: str, parts: list[str]) -> None:
    assert list(parts_of(response)) == parts


@pytest.mark.parametrize(
    ("text", "written"),
    [
        ("valid auth\n;empty", r'"valid auth\n;empty"'),
        ("a\"b\\c'd", r""""a\"b\\c'd\"""".removesuffix(r"\"") + '"'),
        ("\t\r\0\x01\x1b\x7f", r'"\t\r\0\u{1}\u{1b}\u{7f}"'),
        ("ä€ 中😀", '"ä€ 中😀"'),
        # Combining marks, unusual spaces and invisible characters are escaped.
        (
            "e\u0301 \u00a0\u200b\u200d\ufe0f\u2028\ufeff",
            r'"e\u{301} \u{a0}\u{200b}\u{200d}\u{fe0f}\u{2028}\u{feff}"',
        ),
        ("\ue000\U000e0001", r'"\u{e000}\u{e0001}"'),
    ],
)
def test_quoting_escapes_control_and_invisible_characters(text: str, written: str) -> None:
    assert quoted(text) == written


# -- signing-keys ------------------------------------------------------------------------------

SECRET = "0123456789abcdef0123456789abcdef"
RSA_KEY = rsa.generate_private_key(65537, 2048)
EC_KEY = ec.generate_private_key(ec.SECP256R1())
PEM = serialization.Encoding.PEM
OPEN_SSH = serialization.Encoding.OpenSSH
SSH_FORMAT = serialization.PublicFormat.OpenSSH


def public(key: Any) -> bytes:
    kind = serialization.PublicFormat.SubjectPublicKeyInfo
    data: bytes = key.public_key().public_bytes(PEM, kind)
    return data


def private(key: Any) -> bytes:
    none = serialization.NoEncryption()
    data: bytes = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, none)
    return data


def jwk(key: Any, **more: str) -> dict[str, Any]:
    return dict(jwt.algorithms.ECAlgorithm.to_jwk(key.public_key(), as_dict=True)) | more


@pytest.mark.parametrize(
    ("content", "listed", "key", "algorithm"),
    [
        (f"{SECRET}\n".encode(), ",HS256", SECRET, "HS256"),
        (public(RSA_KEY), ",RS256", RSA_KEY, "RS256"),
        (public(EC_KEY) + b"\n" + public(RSA_KEY), ",ES256,RS256", EC_KEY, "ES256"),
        (json.dumps(jwk(EC_KEY, kid="a"), indent=2).encode(), ",ES256 a", EC_KEY, "ES256"),
        (json.dumps({"keys": [jwk(EC_KEY, x5u="a;b")]}).encode(), ",ES256", EC_KEY, "ES256"),
    ],
)
@pytest.mark.parametrize("is_from_windows", [False, True])
def test_signing_keys_accepts_a_secret_pem_or_jwk_file(
    *,
    run: Run,
    node: MemoryNode,
    content: bytes,
    listed: str,
    key: Any,
    algorithm: str,
    is_from_windows: bool,
) -> None:
    if is_from_windows:
        content = b"\xef\xbb\xbf" + content.replace(b"\n", b"\r\n")
    Path("keys").write_bytes(content)
    assert run("signing-keys", "-d", "missing", "keys").status == 1
    done = run("signing-keys", "-d", "d", "keys")
    assert done.out == f'Response "valid auth\\n;empty;empty;signing-keys {listed}\\n"\n'
    token = encode_jwt({"db": "d", "sub": "a", "exp": EPOCH_2026 + 60}, key, algorithm)
    client = node.tcp()
    assert client.ask(f"use-db d jwt {token}") == "ok \n"
    done = run("signing-keys", "-d", "d", "--remove", "--close")
    assert done.out == 'Response "valid auth\\n;empty;empty;signing-keys \\n"\n'
    node.settle()
    assert client.closed


def public_der(key: Any) -> bytes:
    return b64decode(b"".join(public(key).splitlines()[1:-1]))


ODD_CURVE = public(EC_KEY).replace(
    b"MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcD", b"MFkwEwYHKoZIzj0CAQYI/oZIzj0DAQcD"
)
"""A public key that names an unknown curve."""


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (private(RSA_KEY), "holds a private key"),
        (public(EC_KEY) + private(EC_KEY), "holds a private key"),
        (public(ed25519.Ed25519PrivateKey.generate()), "neither an RSA nor an EC key"),
        (public(ec.generate_private_key(ec.SECP521R1())), "P-256"),
        (public(ec.generate_private_key(ec.BrainpoolP256R1())), "neither an RSA nor an EC key"),
        (ODD_CURVE, "neither an RSA nor an EC key"),
        (b"-----BEGIN CERTIFICATE-----\n", "holds a certificate"),
        (b"".join(public(RSA_KEY).splitlines()[1:-1]), "this is a public key"),
        (b"".join(public(EC_KEY).splitlines()[1:-1]), "this is a public key"),
        (EC_KEY.public_key().public_bytes(OPEN_SSH, SSH_FORMAT), "this is a public key"),
        (b64encode(public(RSA_KEY)), "this is a public key"),
        (encodebytes(public(EC_KEY)), "this is a public key"),
        (urlsafe_b64encode(public_der(RSA_KEY)).rstrip(b"="), "this is a public key"),
        (b64encode(b"-----BEGIN CERTIFICATE-----\nMIIB"), "this is a public key"),
        (b64encode(b'{"keys": [{"kty": "RSA", "e": "AQAB"}]}'), "this is a public key"),
        (b'[{"kty": "EC", "crv": "P-256", "x": "AQAB"}]', "this is a public key"),
        (json.dumps(public(EC_KEY).decode()).encode(), "this is a public key"),
        (b"https://example.auth0.com/.well-known/jwks.json\n", "this is a URL"),
        (b'"HTTP://keycloak.test/realms/shop/protocol/openid-connect/certs"', "this is a URL"),
        (b"https://a.test/jwks", "this is a URL"),
        (b"-----BEGIN", "one to 16 signing keys"),
        # A parser that searched to the end of the file for each header would take an hour.
        (b"-----BEGIN PUBLIC KEY-----\n" * 30_000, "neither an RSA nor an EC key"),
        (b"short", "has to have 32 to 4096 bytes"),
        (b"", "has to have 32 to 4096 bytes"),
        (b"{", "a JWK set in JSON"),
        (b"\xff" * 40, "keys is not UTF-8 text"),
        (SECRET.encode("utf-16"), "keys is not UTF-8 text"),
        (SECRET.encode("utf-16-le"), "keys is not UTF-8 text"),
        ((SECRET + ";" + SECRET).encode(), "semicolon"),
        ((SECRET + "\n" + SECRET).encode(), "line break"),
        (b"x" * (1 << 21), "bytes"),
        (None, "keys cannot be read: No such file"),
    ],
)
def test_an_unusable_key_file_is_refused_before_anything_is_sent(
    run: Run, net: Network, content: bytes | None, said: str
) -> None:
    if content is not None:
        Path("keys").write_bytes(content)
    is_refused(run("signing-keys", "-d", "d", "keys"), said)
    assert net.bodies == []
