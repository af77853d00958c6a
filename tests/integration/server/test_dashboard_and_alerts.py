"""The dashboard and alerts in deploy/monitoring are valid, and match the metrics of a node."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from nuntwist.app import JobDatabase
from nuntwist.net.http.monitoring import host_metrics, merged_metrics, worker_metrics
from nuntwist.testing import MemoryNode
from tests.support.memory_nodes.jobs import new_app, start
from tests.support.memory_sets.memory_set import MemorySet
from tests.support.memory_sets.sites import World
from tests.support.processes.harness import ROOT

DEPLOY = ROOT / "deploy/monitoring"
(GROUP,) = yaml.safe_load((DEPLOY / "alerts.yml").read_text())["groups"]
PANELS = json.loads((DEPLOY / "dashboard.json").read_text())["panels"]
TARGETS = [target for panel in PANELS for target in panel.get("targets", ())]
VARIABLES = {"$job": "nuntwist", "$instance": ".*", "$__rate_interval": "5m"}
SELECTOR = re.compile(r"\b(up|(?:nuntwist|process)_\w+)\b(\{[^}]*\})?")

Series = list[tuple[str, dict[str, str]]]
"""The name and the labels of each series."""

needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is missing")


def promtool(*words: str | Path) -> None:
    done = subprocess.run(["promtool", *words], capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr


def as_sent(query: str) -> str:
    """Fill in the variables of the dashboard, as Grafana does."""
    for name, value in VARIABLES.items():
        query = query.replace(name, value)
    return query


@pytest.fixture(scope="module")
def nodes() -> list[MemoryNode]:
    """A primary, a linked site and a node with jobs, since some series appear only when used."""
    members = MemorySet()
    members.run(10.0)
    primary = members.nodes[members.primary()]
    primary.node.core.snapshots.take_changed()
    members.run(1.0)
    primary.node.core.counters.note_refusal(
        b"d", {"template": "a/{b}", "action": "read"}, "forbidden"
    )
    primary.monitoring.host = lambda: host_metrics(str(ROOT), {"NUN_WS_ADDR": 1.0})
    world = World()
    main, ship = world.site("main"), world.site("ship")
    ship.link(main)
    app = new_app()

    @app.job(every=60)
    async def clean_up(db: JobDatabase) -> None:
        pass

    return [primary, ship.node, start(app)]


def scrape(nodes: list[MemoryNode], has_workers: bool) -> Series:
    """Read the metrics of the nodes, and add the labels and the ``up`` series of Prometheus."""
    series: Series = []
    for number, node in enumerate(nodes):
        target = {"job": "nuntwist", "instance": f"node-{number}"}
        families = node.monitoring.families()
        of_worker = [*families, *worker_metrics(True, 0)]
        text = (
            merged_metrics({0: families, 1: of_worker}) if has_workers else node.monitoring.text()
        )
        series.append(("up", target))
        for family in text_string_to_metric_families(text.decode()):
            series += [(sample.name, sample.labels | target) for sample in family.samples]
    return series


@needs_promtool
def test_the_rules_are_valid_and_pass_their_tests() -> None:
    promtool("check", "rules", "--lint-fatal", DEPLOY / "alerts.yml")
    promtool("test", "rules", DEPLOY / "alerts.test.yml")


def test_each_alert_has_a_test_and_a_description() -> None:
    alerts = {rule["alert"] for rule in GROUP["rules"]}
    tests = yaml.safe_load((DEPLOY / "alerts.test.yml").read_text())["tests"]
    assert {case["alertname"] for test in tests for case in test["alert_rule_test"]} == alerts
    assert all(rule["annotations"]["description"] for rule in GROUP["rules"])


def test_the_alerts_that_the_manual_names_exist() -> None:
    manual = "".join(page.read_text() for page in (ROOT / "docs/operations").glob("*.md"))
    named = set(re.findall(r"`(Nuntwist[A-Z]\w+)`", manual))
    assert set() < named <= {rule["alert"] for rule in GROUP["rules"]}


@needs_promtool
@pytest.mark.parametrize("has_workers", [False, True])
def test_each_panel_and_each_selector_of_an_alert_finds_data(
    nodes: list[MemoryNode], has_workers: bool, tmp_path: Path
) -> None:
    queries = [as_sent(target["expr"]) for target in TARGETS]
    queries += [found[0] for rule in GROUP["rules"] for found in SELECTOR.finditer(rule["expr"])]
    queries = [
        query for query in queries if has_workers or not query.startswith("nuntwist_worker_")
    ]
    inputs = []
    for name, labels in scrape(nodes, has_workers):
        pairs = ",".join(f"{label}={json.dumps(value)}" for label, value in labels.items())
        # Every series grows, so that its rate is above zero.
        inputs.append({"series": f"{name}{{{pairs}}}", "values": "1+1x5"})
    cases = [
        {"expr": f"absent({query})", "eval_time": "5m", "exp_samples": []} for query in queries
    ]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": cases}
    (tmp_path / "test.yml").write_text(yaml.safe_dump({"tests": [test]}))
    promtool("test", "rules", tmp_path / "test.yml")


def test_the_queries_use_only_metric_names_and_labels_that_exist(nodes: list[MemoryNode]) -> None:
    labels_of = {name: set(labels) for name, labels in scrape(nodes, has_workers=True)}
    uses = [(target["expr"], target.get("legendFormat", "")) for target in TARGETS]
    uses += [(rule["expr"], " ".join(rule["annotations"].values())) for rule in GROUP["rules"]]
    for query, text in uses:
        names = {name for name, _ in SELECTOR.findall(query)}
        assert names, query
        assert names <= labels_of.keys(), query
        available = set.intersection(*(labels_of[name] for name in names))
        grouped = set(re.findall(r"\w+", " ".join(re.findall(r"\bby \(([^)]*)\)", query))))
        assert grouped | set(re.findall(r'(\w+)[=!]~?=?"', query)) <= available, query
        shown = set(re.findall(r"\{\{ ?(?:\$labels\.)?(\w+)", text))
        assert shown <= (grouped or available), query
