"""Runs the scripts of a guide in a browser."""

import json
import re
from typing import Any

from tests.support.browsers.browser import expect


def expect_printed(page: Any, scripts: list[str]) -> None:
    """Run the scripts as one module, and compare what they log with their ``// →`` comments."""
    module = "window.printed = []; console.log = (value) => printed.push(value);"
    expected = []
    for script in scripts:
        expected += [json.loads(text) for text in re.findall(r"// → (.*)", script)]
        module += f"{script} while (printed.length < {len(expected)}) "
        module += "await new Promise(requestAnimationFrame);"
    page.add_script_tag(content=f"{module} document.body.id = 'done';", type="module")
    expect(page.locator("body")).to_have_id("done")
    assert page.evaluate("printed") == expected
