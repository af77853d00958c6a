"""The HTML and the rules of the board that the README shows."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
README = (ROOT / "README.md").read_text()
(BOARD_RULES,) = re.findall(r"^```toml\n(.*?)^```", README, re.MULTILINE | re.DOTALL)
(BOARD,) = re.findall(r"^```html\n(.*?)^```", README, re.MULTILINE | re.DOTALL)
