"""A real Prometheus with the shipped alert rules. A minute in those rules lasts `MINUTE_SECONDS` here."""

import json
import re
import shutil
from pathlib import Path
from urllib.error import URLError
from urllib.request import ProxyHandler, build_opener

from cluster import METRICS_PORT, Cluster, eventually, launcher

ROOT = Path(__file__).resolve().parents[2]
ADDRESS = "127.0.0.1:9090"
MINUTE_SECONDS = 3
UNIT_MINUTES = {"s": 1 / 60, "m": 1, "h": 60}


def shorten(duration: re.Match[str]) -> str:
    return f"{int(int(duration[1]) * UNIT_MINUTES[duration[2]] * MINUTE_SECONDS * 1000)}ms"


def start(cluster: Cluster) -> None:
    """Returns when Prometheus has scraped all members, and no critical alert fires."""
    rules = (ROOT / "packaging/chart/alerts.yaml").read_text()
    Path("alerts.yaml").write_text(re.sub(r"(?:(?<=for: )|(?<=\[)|(?<=offset ))(\d+)([smh])\b", shorten, rules))
    targets = [f"{member.host}:{METRICS_PORT}" for member in cluster.members]
    settings = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": ["alerts.yaml"],
        "scrape_configs": [{"job_name": "etcd", "static_configs": [{"targets": targets}]}],
    }
    Path("prometheus.yml").write_text(json.dumps(settings))
    program = shutil.which("prometheus")
    assert program, "prometheus is not in PATH. `.ci/run alerts` unpacks it into target/prometheus"
    flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus", f"--web.listen-address={ADDRESS}"]
    launcher.start_server("Prometheus", [program, *flags])
    eventually(lambda: require(len(get("query?query=up==1")["result"]) == len(targets), "not all members are scraped"))
    expect(None)


def get(path: str) -> dict:
    try:
        with build_opener(ProxyHandler({})).open(f"http://{ADDRESS}/api/v1/{path}", timeout=30) as response:
            return json.load(response)["data"]
    except URLError as error:
        raise AssertionError(f"Prometheus is not ready: {error}") from error


def require(condition: bool, complaint: str) -> None:
    assert condition, complaint


def expect(name: str | None) -> None:
    """Waits until this critical alert fires, or for `None` until none does."""

    def attempt() -> None:
        firing = [alert["labels"] for alert in get("alerts")["alerts"] if alert["state"] == "firing"]
        critical = {labels["alertname"] for labels in firing if labels["severity"] == "critical"}
        require(name in critical if name else not critical, f"expected {name}, but these fire: {firing}")

    eventually(attempt)
