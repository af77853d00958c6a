"""The services of deploy/postgres/compose.yaml, run as local processes, with a browser."""

import itertools
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import yaml

from nuntwist.client import connect
from tests.support.browsers.browser import SECONDS, expect
from tests.support.browsers.browser import browser as browser  # a fixture
from tests.support.browsers.browser import pytestmark as pytestmark
from tests.support.browsers.domain import Mail, served
from tests.support.processes.harness import ROOT, clean_environment, wait_until
from tests.support.processes.instances import Served, nun_db
from tests.support.processes.ports import free_ports
from tests.support.processes.visitor import PHOTO_RULE
from tests.support.servers.load_balancer import load_balancer
from tests.support.servers.postgresql import PASSWORD, Postgres
from tests.support.servers.s3 import BUCKET, KEY_ID, SECRET, WEED, Seaweed

DEPLOY = ROOT / "deploy/postgres"
RULES = """
[keys."counts/{name}"]
read = "anyone"

[functions.count]
call = "signed-in"
rate = "100/second"
max_bytes = 100
"""
FUNCTIONS = """
@app.transaction
def count(context: Context) -> int:
    calls = (context.get("counts/calls") or 0) + 1
    context.set("counts/calls", calls)
    return calls

@app.job(every=1)
def tick(db) -> None:
    db.set("counts/release", RELEASE)
"""
# Each call returns its number, so a lost or repeated write shows as a gap in the results.
KEEP_CALLING = """() => {
  window.results = [];
  window.calling = (async () => {
    while (!window.mustStop) {
      results.push(await db.call("count").catch(String));
      await new Promise((resolve) => setTimeout(resolve, 50));
    }
  })();
  db.watch("counts/release", (release) => (window.release = release));
}"""


def release(directory: Path, number: int) -> Path:
    """Write a release of the template with accounts, whose page exposes its database."""
    app = directory / f"release{number}"
    assert nun_db("init", "--accounts", app)[0] == 0
    for name, text in {
        "rules.toml": f"{PHOTO_RULE}{RULES}# release {number}\n",
        "functions.py": FUNCTIONS.replace("RELEASE", str(number)),
        "public/app.js": "window.db = db;\n",
    }.items():
        (app / name).write_text((app / name).read_text() + text)
    return app


def compose_services(replacements: dict[str, str]) -> Any:
    text = (DEPLOY / "compose.yaml").read_text()
    for old, new in replacements.items():
        assert old in text
        text = text.replace(old, new)
    return yaml.safe_load(text)["services"]


@pytest.mark.skipif(sys.platform != "linux" or WEED is None, reason="needs Linux and SeaweedFS")
@pytest.mark.campaign
def test_a_page_outlives_its_primary_all_instances_and_a_restart_of_postgresql(
    tmp_path: Path, browser: Any
) -> None:
    https_port, app_port = free_ports(2)
    domain = f"localhost:{https_port}"
    hosts = (f"127.0.93.{number}" for number in itertools.count(2))
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres())
        s3 = stack.enter_context(Seaweed(tmp_path / "s3"))
        services = compose_services(
            {
                "${POSTGRES_PASSWORD:?}": PASSWORD,
                "${S3_PASSWORD:?}": SECRET,
                "${DOMAIN:?}": domain,
                "postgres:5432": f"127.0.0.1:{postgres.port}",
                "s3:8333": f"127.0.0.1:{s3.address[1]}",
                "s3://app/": f"s3://{BUCKET}/",
                "KEY_ID: nuntwist": f"KEY_ID: {KEY_ID}",
                "172.29.93.0/24": "127.0.0.0/8",
            }
        )
        env_file = {
            "NUN_USER": "admin",
            "NUN_PWD": "a-long-password",
            "NUN_CLUSTER_SECRET": "the-secret-of-the-instances",
            "ACCOUNTS_SIGN_UP": "open",
            "ACCOUNTS_MAIL": f"smtp://{stack.enter_context(served(Mail))}",
        }
        instances: list[Served] = []

        def running_hosts() -> list[str]:
            return [instance.host for instance in instances if instance.process.poll() is None]

        def start(app: Path) -> Served:
            host = next(hosts)
            variables = env_file | services["app"]["environment"]
            instance = Served(app, tmp_path / host.replace(".", "-"), host, app_port, **variables)
            instances.append(stack.enter_context(instance))
            return instance

        def run_release_command(app: Path, host: str) -> str:
            variables = env_file | services["release"]["environment"]
            variables["NUN_URL"] = variables["NUN_URL"].replace("app:3013", f"{host}:{app_port}")
            environment = clean_environment(**variables)
            environment["PATH"] = f"{Path(sys.executable).parent}:{environment['PATH']}"
            command = services["release"]["command"]
            return subprocess.check_output(command, cwd=app, env=environment, text=True)

        old = [start(app) for app in [release(tmp_path, 1)] * services["app"]["deploy"]["replicas"]]
        stack.enter_context(load_balancer(tmp_path, https_port, running_hosts, app_port))
        for instance in old:
            instance.ready()

        page = stack.enter_context(browser.new_context(ignore_https_errors=True)).new_page()
        page.set_default_timeout(SECONDS * 1000)
        page.goto(f"https://{domain}/accounts/login/")
        page.locator("input[name=email]").fill("ann@example.com")
        page.keyboard.press("Enter")
        page.locator("input[name=code]").wait_for()
        (code,) = re.findall(r"(?m)^([A-Z0-9-]{6,})\r$", Mail.last.pop("ann@example.com"))
        page.locator("input[name=code]").fill(code)
        page.keyboard.press("Enter")
        expect(page.locator("#email")).to_have_text("ann@example.com")
        user = page.evaluate("db.user")
        page.evaluate("db.upload('photo', new Blob(['sunrise'], {type: 'text/plain'}))")
        page.evaluate(KEEP_CALLING)

        def wait_for_calls() -> None:
            page.wait_for_function(f"results.length > {page.evaluate('results.length') + 5}")

        wait_for_calls()
        page.wait_for_function("window.release === 1")
        (primary,) = filter(Served.is_primary, old)
        primary.kill()
        old.remove(primary)
        wait_for_calls()

        second = release(tmp_path, 2)
        assert "Set the rules of app." in run_release_command(second, old[0].host)
        new = [start(second).ready()]
        for instance in old:
            new.append(start(second).ready())
            instance.stop()
            shutil.rmtree(instance.variables["NUN_DBS_DIR"])
            wait_for_calls()
        page.wait_for_function("window.release === 2")

        postgres.crash()
        wait_until(lambda: not all(one.get("/readyz").is_success for one in new), "the outage")
        assert all(instance.get("/healthz").is_success for instance in new)
        postgres.start()
        wait_for_calls()

        page.evaluate("window.mustStop = true; calling")
        results = page.evaluate("results")
        assert results == list(range(1, len(results) + 1))
        url = [instance.url for instance in new]
        with connect(url, "app", user="admin", token=env_file["NUN_PWD"]) as db:
            assert db.get("counts/calls") == len(results)
        page.locator("#add input").fill("still here")
        page.keyboard.press("Enter")
        expect(page.locator("#notes li")).to_have_text(["still here"])
        fetch_json = (
            "fetch('/accounts/token', {method: 'POST'}).then((response) => response.json())"
        )
        assert page.evaluate(fetch_json)["user"] == user
        download = "db.fileUrl('photo').then(fetch).then((response) => response.text())"
        assert page.evaluate(download) == "sunrise"
        assert not any("Traceback" in instance.log for instance in instances)
