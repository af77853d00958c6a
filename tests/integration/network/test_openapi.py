"""A real node responds as its OpenAPI document says, whatever schemathesis sends."""

import subprocess
import sys
from pathlib import Path

from tests.support.cases import CAMPAIGN
from tests.support.documents import ROOT
from tests.support.processes.harness import Process

SCHEMATHESIS = "schemathesis==4.32.5"
CHECKS = (
    "not_a_server_error,status_code_conformance,content_type_conformance,"
    "response_schema_conformance,unsupported_method"
)


def install_schemathesis(place: Path) -> Path:
    """Install the program in an environment of its own, and return its path. It demands an older
    jsonschema-rs than users get, so the other tests must not share that environment."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", place], check=True)
    pins = (ROOT / "constraints.txt").read_text().splitlines()
    constraints = place / "constraints.txt"
    constraints.write_text("\n".join(pin for pin in pins if not pin.startswith("jsonschema-rs=")))
    pip = [sys.executable, "-m", "pip", "--python", place]
    options = ["--quiet", "--no-compile", f"--constraint={constraints}"]
    subprocess.run([*pip, "install", *options, SCHEMATHESIS], check=True, timeout=280)
    return place / "bin/schemathesis"


def test_every_route_conforms_to_the_openapi_document(tmp_path: Path) -> None:
    schemathesis = install_schemathesis(tmp_path / "venv")
    (tmp_path / "schemathesis.toml").write_text('[parameters]\ndb = "board"\n')
    with Process(tmp_path / "node") as node:
        node.create("board", "tok")
        host, port = node.address("HTTP")
        command = [
            schemathesis,
            "run",
            f"http://{host}:{port}/v1/openapi.json",
            "--header",
            "Authorization: Bearer tok",
            "--checks",
            CHECKS,
            "--phases",
            "coverage,fuzzing",
            "--generation-deterministic",
            "--max-examples",
            "1000" if CAMPAIGN else "20",
            # An event stream never ends, so skip it. tests/unit/net/http/test_rest.py tests it.
            "--exclude-operation-id",
            "events",
        ]
        limit = 1800 if CAMPAIGN else 280
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=limit)
        assert done.returncode == 0, done.stdout + done.stderr
        assert "Tested: 18" in done.stdout
