"""The settings and alert rules, as promtool judges them."""

import re
from pathlib import Path

from testkit.processes import run

MONITORING = Path(__file__).parents[1]


def alerts_in(path: Path) -> set[str]:
    return set(re.findall(r"\bMillpond[A-Z]\w+", path.read_text()))


def test_prometheus_accepts_the_settings_and_rules() -> None:
    assert "rules found" in run("promtool", "check", "config", "--lint=all", MONITORING / "prometheus.yml")


def test_each_fault_raises_its_alert_and_no_other() -> None:
    assert "SUCCESS" in run("promtool", "test", "rules", MONITORING / "tests/alert_cases.yml")


def test_each_alert_has_a_case_and_a_remedy() -> None:
    alerts = alerts_in(MONITORING / "alerts.yml")
    assert alerts == alerts_in(MONITORING / "tests/alert_cases.yml")
    assert alerts == alerts_in(MONITORING / "../../docs/operate/monitoring.md")
