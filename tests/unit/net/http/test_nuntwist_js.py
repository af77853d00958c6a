"""The JavaScript client as the node serves it."""

import gzip
import re
import subprocess
from collections import Counter
from importlib.resources import files
from pathlib import Path

import pytest

from nuntwist.net.http.nuntwist_js import joined, module_response
from tests.support.node_js import node_js

# The formatter indents every declaration that is not at the top level.
DECLARATION = re.compile(
    rb"^(?:export |declare |default |async )*"
    rb"(?:const|let|var|class|function\*?|type|interface) +([\w$]+|\{[^}]*\}|\[[^]]*\])",
    re.MULTILINE,
)


def repeated_names(text: bytes) -> list[str]:
    """Return the names that a module declares more than once at its top level."""
    targets = b",".join(DECLARATION.findall(text)).decode()
    # In `const { a: b } = c`, only `b` is declared.
    names = Counter(re.findall(r"[\w$]++(?!:)", targets))
    return [name for name, count in names.items() if count > 1]


@pytest.mark.parametrize(
    ("template", "entry"),
    [("{}.js", "nuntwist"), ("{}.js", "cache"), ("types/{}.d.ts", "nuntwist")],
)
def test_the_joined_files_declare_no_name_twice(template: str, entry: str) -> None:
    """A node serves these files as one module, in which a repeated name is a SyntaxError."""
    assert repeated_names(joined(template, entry)) == []


@pytest.mark.parametrize(
    "declaration",
    [
        "const CHECK_MS = 1;",
        "export let CHECK_MS;",
        "class CHECK_MS {}",
        "export async function CHECK_MS() {}",
        "const { now: CHECK_MS, OPEN_MS: other } = Date;",
        "const [first, CHECK_MS] = [];",
    ],
)
def test_a_repeated_name_is_found(declaration: str) -> None:
    assert repeated_names(joined("{}.js") + declaration.encode()) == ["CHECK_MS"]


@pytest.mark.parametrize("path", ["/nuntwist.js", "/nuntwist-cache.js", "/nuntwist-accounts.js"])
def test_each_served_module_can_be_parsed(path: str) -> None:
    command = [node_js(), "--check", "--input-type=module"]
    done = subprocess.run(command, input=module_response(path.encode())[0], capture_output=True)
    assert done.returncode == 0, done.stderr[-500:].decode()


def test_the_javascript_client_is_at_most_48_kib_with_gzip() -> None:
    assert len(gzip.compress(module_response(b"/nuntwist.js")[0])) <= 48 * 1024


def test_private_names_are_served_unchanged_so_that_stack_traces_are_readable() -> None:
    assert b"this.#transmit(" in module_response(b"/nuntwist.js")[0]


def test_only_the_served_client_asks_for_its_own_url() -> None:
    """Jest and React Native cannot compile a package that contains `import.meta`."""
    package = Path(str(files("nuntwist.web")))
    sources = [*package.glob("*.js"), *package.glob("bindings/*.js")]
    assert [path.name for path in sources if "import.meta" in path.read_text()] == []
    assert module_response(b"/nuntwist.js")[0].count(b"import.meta.url") == 1
