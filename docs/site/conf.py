"""The configuration of Sphinx for ``make site``. Its source directory is the whole project.

The documents are plain Markdown, so that they stay readable in the repository. The hooks below
derive what Sphinx needs from them.
"""

import html
import re
from collections.abc import Iterator
from pathlib import Path

import click
from pygments.lexers.special import TextLexer
from sphinx.application import Sphinx

from nuntwist import __version__
from nuntwist.base.manual import MANUAL
from nuntwist.cli import nun_db

project = "nuntwist"
release = __version__
root_doc = "docs/index"
_UNLISTED = [
    "deploy/README.md",
    "examples/*/README.md",
    "benchmarks/results.md",
    "tests/recorded/*/README.md",
]
"""Other pages link to these documents, but the navigation leaves them out."""
include_patterns = ["*.md", "docs/**.md", "*/README.md", "build/javascript/*.md", *_UNLISTED]
exclude_patterns = [".*", "node_modules", "**/node_modules", "*.egg-info"]
extensions = [
    "myst_parser",
    "repoze.sphinx.autointerface",
    "sphinx.ext.autodoc",
]
myst_heading_anchors = 6
autodoc_member_order = "bysource"
# Inherited docstrings of Twisted are not reStructuredText.
autodoc_inherit_docstrings = False
autodoc_preserve_defaults = True
maximum_signature_line_length = 90
python_use_unqualified_type_names = True
toc_object_entries_show_parents = "hide"
highlight_language = "text"
smartquotes = False

html_theme = "furo"
html_title = f"nuntwist {release}"
html_extra_path = ["root"]
# The site has its own copy of Mermaid, so its diagrams need no network.
html_static_path = ["../../build/typedoc/node_modules/@mermaid-js/tiny/dist/mermaid.tiny.js"]
html_search_scorer = str(Path(__file__).with_name("scorer.js"))
html_copy_source = False
html_show_copyright = False

_LINK = re.compile(r"\[([^][]+)\]\(([^)#:]+)\)")
_ENTRY = re.compile(rf"(?m)^- {_LINK.pattern}$")
_ALERT = re.compile(r"(?m)^> \[!(WARNING|NOTE|TIP)\]\n((?:>.*\n)+)")
_DIAGRAM = re.compile(r"(?ms)^```mermaid\n(.*?)^```")


def _diagram(block: re.Match[str]) -> str:
    """Return the element that Mermaid draws into. Its lines are dark in both themes of the site."""
    style = "background: white; text-align: center"
    return f'<pre class="mermaid" style="{style}">{html.escape(block[1])}</pre>'


def _load_mermaid(
    app: Sphinx, name: str, template: str, context: dict[str, str], tree: object
) -> None:
    if 'class="mermaid"' in context.get("body", ""):
        app.add_js_file("mermaid.tiny.js")


def _admonition(alert: re.Match[str]) -> str:
    """Turn a box in GitHub's syntax, such as ``> [!WARNING]``, into a directive of Sphinx."""
    body = re.sub(r"(?m)^> ?", "", alert[2])
    return f"````{{{alert[1].lower()}}}\n{body}````\n"


def _navigation(index: str) -> str:
    """Return a hidden table of contents for each list of pages on the manual's first page.

    The theme has only one level of captions, so each caption names its part of the manual too.
    """
    tables = []
    for part in index.split("\n## ")[1:]:
        part_title = part.partition("\n")[0]
        for section in part.split("\n### "):
            heading = section.partition("\n")[0]
            caption = heading if heading == part_title else f"{part_title} / {heading}"
            entries = "".join(f"{title} <{path}>\n" for title, path in _ENTRY.findall(section))
            if entries:
                tables.append(f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{entries}```\n")
    return "".join(tables)


def _help_texts(
    command: click.Command, name: str, parent: click.Context | None = None
) -> Iterator[str]:
    """Yield a section with the ``--help`` of a command, and one for each of its subcommands."""
    context = command.make_context(name, [], parent, resilient_parsing=True, terminal_width=90)
    text = command.get_help(context).replace(str(MANUAL), "docs")
    yield f"\n## {context.command_path}\n\n```text\n{text}\n```\n"
    if isinstance(command, click.Group):
        for child in command.list_commands(context):
            yield from _help_texts(command.get_command(context, child), child, context)


def _adapt(app: Sphinx, name: str, source: list[str]) -> None:
    file = Path(app.srcdir, f"{name}.md")

    def without_folder(link: re.Match[str]) -> str:
        # A site cannot show a folder of the repository.
        return link[1] if (file.parent / link[2]).is_dir() else link[0]

    text = _LINK.sub(without_folder, source[0])
    text = re.sub(r"(?m)^```session (\w+)", r"```{code-block} text\n:caption: \1\n", text)
    text = _DIAGRAM.sub(_diagram, text)
    text = _ALERT.sub(_admonition, text)
    text = text.replace("```conversation", "```text")
    # TypeDoc names a binding by its file, and not by the path from which it is imported.
    text = re.sub(r"\A# types/", "# nuntwist/", text)
    if name == root_doc:
        text += _navigation(text)
    if name == "docs/api/command-line":
        text += "".join(_help_texts(nun_db, "nun-db"))
    if any(map(file.match, _UNLISTED)):
        text = f"---\norphan: true\n---\n{text}"
    source[0] = text


def setup(app: Sphinx) -> None:
    """Register the hooks."""
    app.connect("html-page-context", _load_mermaid)
    app.connect("source-read", _adapt)
    # Pygments has no lexer for Svelte, and those for HTML and Vue fail at its braces.
    app.add_lexer("svelte", TextLexer)
