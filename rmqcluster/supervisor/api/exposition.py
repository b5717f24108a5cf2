"""Collects metrics, and renders them in Prometheus' text format with `prometheus_client`.

A value of None means unknown, and gets no sample.
"""

import math
from collections.abc import Mapping, Sequence
from itertools import accumulate

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

from rmqcluster.cluster.core.records import Histogram

Value = float | bool | None
Samples = Mapping[tuple[str, ...], Value]  # each key holds the values of the sample's labels


class Scrape:
    """The metrics for one scrape. Add them, and then call `text` to render them.

    When adding a metric, the parameter `text` is its help text. Apart from histograms, a metric is a counter if its
    name ends in `_total`, and otherwise a gauge.
    """

    def __init__(self) -> None:
        self._families: list[Metric] = []

    def single(self, name: str, text: str, value: Value) -> None:
        """Add a metric that has one value and no labels."""
        self.labelled(name, text, None, {"": value})

    def labelled(self, name: str, text: str, label: str | None, samples: Mapping[str, Value]) -> None:
        """Add a metric with at most one label. The keys of `samples` are that label's values."""
        self.with_labels(name, text, [label] if label else [], {(key,): value for key, value in samples.items()})

    def with_labels(self, name: str, text: str, labels: Sequence[str], samples: Samples) -> None:
        """Add a metric with any number of labels, and skip the samples whose value is unknown."""
        family_class = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
        family = family_class(name, text, labels=labels)
        for label_values, value in samples.items():
            if value is not None:
                family.add_metric(label_values, value)
        self._families.append(family)

    def histogram(self, name: str, text: str, found: Histogram) -> None:
        """Add the histogram `found`, whose counts per bucket become the cumulative counts that Prometheus expects."""
        counts = accumulate(found.counts.get(bound, 0) for bound in (*found.bounds, math.inf))
        bounds = [*(f"{bound:g}" for bound in found.bounds), "+Inf"]
        buckets = list(zip(bounds, counts, strict=True))
        self._families.append(HistogramMetricFamily(name, text, buckets, found.sum_seconds))

    def collect(self) -> list[Metric]:
        """Return the metrics that have samples. `prometheus_client` calls this, as it would on a registry."""
        return [family for family in self._families if family.samples]

    def text(self) -> str:
        """Render all metrics as the body of a `/metrics` response."""
        return generate_latest(self).decode()
