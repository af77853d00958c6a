"""Tests find an example of the manual by its heading, whatever the other sections contain."""

from pathlib import Path

import pytest

from tests.support.documents import block, blocks, section

GUIDE = """\
# Guide

## 1. Install

```sh
# Start
install
```

### Install twice

```sh
first
```

```text
output
```

```sh
second
```

## 2a. Start

1. Run this:

   ```sh
   start \\
     --now
   ```

## 3. Check

Check early.

## 4. Check

Check late.
"""


@pytest.fixture
def page(tmp_path: Path) -> Path:
    page = tmp_path / "guide.md"
    page.write_text(GUIDE)
    return page


def test_a_section_ends_at_a_subsection_but_not_at_a_comment(page: Path) -> None:
    assert section(page, "Install") == "\n```sh\n# Start\ninstall\n```\n\n"


def test_a_step_number_tells_equal_headings_apart(page: Path) -> None:
    assert section(page, "3. Check") == "\nCheck early.\n\n"
    assert section(page, "4. Check") == "\nCheck late.\n"


@pytest.mark.parametrize(("heading", "count"), [("Check", 2), ("Inst", 0)])
def test_an_ambiguous_or_missing_heading_is_refused(page: Path, heading: str, count: int) -> None:
    with pytest.raises(LookupError, match=f"guide.md has {count} headings '{heading}'"):
        section(page, heading)


def test_blocks_are_selected_by_heading_and_language(page: Path) -> None:
    assert blocks(page, "sh", "Install twice") == ["first\n", "second\n"]
    assert block(page, "text", "Install twice") == "output\n"
    assert len(blocks(page, "sh")) == 4


def test_a_block_in_a_list_loses_the_indentation_of_the_list(page: Path) -> None:
    assert block(page, "sh", "Start") == "start \\\n  --now\n"


def test_a_section_with_several_blocks_has_no_only_block(page: Path) -> None:
    with pytest.raises(LookupError, match=r"guide\.md has 2 sh blocks under 'Install twice'"):
        block(page, "sh", "Install twice")


def test_a_section_without_a_block_in_the_language_is_refused(page: Path) -> None:
    with pytest.raises(LookupError, match=r"guide\.md has no text block under 'Install'"):
        blocks(page, "text", "Install")
