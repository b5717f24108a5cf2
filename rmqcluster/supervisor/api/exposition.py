"""One scrape for Prometheus, by its own library. What is unknown (None) has no sample."""

import math
from collections.abc import Mapping, Sequence
from itertools import accumulate

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

from rmqcluster.cluster.core.records import Histogram

Value = float | bool | None
Samples = Mapping[tuple[str, ...], Value]  # by the values of their labels


class Scrape:
    """A collector of the values of one moment. A name that ends in `_total` is a counter."""

    def __init__(self) -> None:
        self._families: list[Metric] = []

    def single(self, name: str, text: str, value: Value) -> None:
        self.labelled(name, text, None, {"": value})

    def labelled(self, name: str, text: str, label: str | None, samples: Mapping[str, Value]) -> None:
        """`samples` are keyed by the value of their label."""
        self.with_labels(name, text, [label] if label else [], {(key,): value for key, value in samples.items()})

    def with_labels(self, name: str, text: str, labels: Sequence[str], samples: Samples) -> None:
        kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
        family = kind(name, text, labels=labels)
        for key, value in samples.items():
            if value is not None:
                family.add_metric(key, value)
        self._families.append(family)

    def histogram(self, name: str, text: str, found: Histogram) -> None:
        counts = accumulate(found.counts.get(bound, 0) for bound in (*found.bounds, math.inf))
        bounds = [*(f"{bound:g}" for bound in found.bounds), "+Inf"]
        buckets = list(zip(bounds, counts, strict=True))
        self._families.append(HistogramMetricFamily(name, text, buckets, found.sum_seconds))

    def collect(self) -> list[Metric]:
        return [family for family in self._families if family.samples]

    def text(self) -> str:
        return generate_latest(self).decode()
