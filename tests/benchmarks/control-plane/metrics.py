"""Reads Prometheus' text format."""

import re
from collections import defaultdict
from dataclasses import dataclass


@dataclass(frozen=True)
class Metrics:
    # By series, such as `name{label="value"}`.
    values: dict[str, float]

    @staticmethod
    def parse(text: str) -> Metrics:
        values = {}
        for line in text.splitlines():
            if line and not line.startswith("#"):
                series, value = line.rsplit(" ", 1)
                values[series] = float(value)
        return Metrics(values)

    def since(self, earlier: Metrics) -> Metrics:
        return Metrics({series: value - earlier.values.get(series, 0) for series, value in self.values.items()})

    def by(self, name: str, *labels: str) -> dict[str, float]:
        """Sums the series of a metric by these labels. A key is their values, joined with spaces."""
        sums: defaultdict[str, float] = defaultdict(float)
        for series, value in self.values.items():
            if series.partition("{")[0] == name:
                found = dict(re.findall(r'(\w+)="(.*?)"', series))
                sums[" ".join(found[label] for label in labels)] += value
        return dict(sums)

    def total(self, name: str) -> float:
        """Fails if the metric is missing, so that a renamed one does not count as 0."""
        sums = self.by(name)
        assert sums, f"the metric {name} is missing"
        return sum(sums.values())
