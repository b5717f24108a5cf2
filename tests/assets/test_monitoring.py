"""Alerts and dashboard speak of metrics that exist, and lead to chapters that exist."""

import json
import re
import runpy
import shutil
import subprocess
from pathlib import Path

import pytest
from ruamel.yaml import YAML

from rmqcluster.cluster.core.workload.report import WarningKind
from tests.support.common import PATIENCE_SECONDS

TOP = Path(__file__).parents[2]
MONITORING = TOP / "monitoring"
OF_HISTOGRAMS = re.compile(r"_(bucket|sum|count)$")


def test_alerts_and_dashboard_name_metrics_that_exist() -> None:
    """The tables for `docs/http.md` list them all."""
    tables = runpy.run_path(str(TOP / "scripts" / "tables.py"))
    listed = tables["measured"]() + "\n" + tables["measured_of_tasks"]()
    known = set(re.findall(r"^\| `(rmqcluster_\w+)`", listed, re.MULTILINE))
    for name in ("alerts.yml", "alerts.test.yml", "dashboard.json"):
        found = re.findall(r"\brmqcluster_\w+", (MONITORING / name).read_text())
        named = {OF_HISTOGRAMS.sub("", one) for one in found}
        assert named <= known, (name, named - known)


def test_every_alert_leads_to_a_chapter() -> None:
    """Anchors are made as GitHub makes them."""
    alerts = (MONITORING / "alerts.yml").read_text()
    named = re.findall(r"runbook: (docs/\S+)#(\S+)", alerts)
    assert len(named) == alerts.count("- alert: ") > 5
    for page, anchor in named:
        chapters = re.findall(r"^###? (.*)$", (TOP / page).read_text(), re.MULTILINE)
        assert anchor in {re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-") for title in chapters}


@pytest.mark.ci
@pytest.mark.skipif(shutil.which("promtool") is None, reason="type: scripts/setup.sh matrix")
def test_alerts_fire_when_they_should() -> None:
    """What `monitoring/alerts.test.yml` expects of each."""
    argv = ["promtool", "test", "rules", "alerts.test.yml"]
    done = subprocess.run(argv, cwd=MONITORING, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_dashboard_is_one() -> None:
    """Valid JSON, in which no two panels overlap."""
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    places = {
        (x, y) for one in panels for p in [one["gridPos"]] for x in range(p["x"], p["x"] + p["w"]) for y in [p["y"]]
    }
    assert len(places) == sum(one["gridPos"]["w"] for one in panels)


def test_nothing_is_published_without_a_password() -> None:
    """These services are on the cluster's network, where reading takes no login."""
    services = YAML(typ="safe").load(TOP / "compose.monitoring.yml")["services"]
    assert [name for name, one in services.items() if "ports" in one] == ["grafana"]
    assert "GF_SECURITY_ADMIN_PASSWORD__FILE" in services["grafana"]["environment"]


def test_each_kind_of_warning_has_an_alert() -> None:
    alerts = (MONITORING / "alerts.yml").read_text()
    assert re.findall(r'rmqcluster_warnings\{kind="(\w+)"\}', alerts) == list(WarningKind)
