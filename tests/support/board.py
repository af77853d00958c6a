"""The location of the example board."""

from __future__ import annotations

import re
from pathlib import Path

from tests.support.browser import browser as browser  # a fixture
from tests.support.browser import pytestmark as pytestmark

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text().partition("\n## A first session")[0]
(BOARD,) = re.findall(r"^```html\n(.*?)^```", README, re.MULTILINE | re.DOTALL)
