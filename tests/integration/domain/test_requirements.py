"""``activate-release`` compares a release's line for nuntwist with the installed package."""

import re
import subprocess
from pathlib import Path

from tests.support.processes.harness import LIMIT, ROOT

REQUIREMENTS = """\
nuntwist  # any version
nuntwist-plugin==1
nuntwist==2 \\
    --hash=sha256:00
./nuntwist-2-py3-none-any.whl
./nuntwist-1-py3-none-any.whl[s3]
nuntwist @ git+https://secret@example.com/fork
nuntwist>=3"""


def test_only_an_unmet_requirement_causes_a_warning(tmp_path: Path) -> None:
    (tmp_path / "requirements.txt").write_text(
        f"nuntwist==0\n{REQUIREMENTS}", "utf-8-sig", newline="\r\n"
    )
    template = (ROOT / "nuntwist/cli/domain/templates/activate-release").read_text()
    functions = re.findall(r"(?ms)^\w+\(\) \{$.*?^\}$", template)
    fake_pip = 'fake_pip() { for last; do :; done; [ "$last" = nuntwist==2 ]; }'
    script = "\n".join([*functions, fake_pip, "release=. python=fake_pip", "check_nuntwist"])
    output = subprocess.check_output(
        ["sh", "-euc", script], cwd=tmp_path, stderr=subprocess.STDOUT, text=True, timeout=LIMIT
    )
    unmet = re.findall("asks for (.*), but", output)
    assert unmet == [
        "nuntwist==0",
        "nuntwist[s3]==1",
        "nuntwist from a URL or a path",
        "nuntwist>=3",
    ]
