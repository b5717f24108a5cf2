"""Encodes and decodes what a Swarm manager and its containers tell each other about the overlay."""

import json
from collections.abc import Sequence
from dataclasses import asdict

from rmqcluster.base.strict_json import parse_json
from rmqcluster.cluster.core.overlay import FailedProbe, Overlay, Underlay
from rmqcluster.cluster.store.fields import each, flag, link_fault, nodes, number, record, word

_underlay = record(Underlay, {number: "data_port", flag: "is_encrypted is_ipv6"})
_overlay = record(
    Overlay, {nodes: "running", each(link_fault): "faults", number: "largest_bytes", _underlay: "underlay"}
)
_failure = record(FailedProbe, {word: "service kind", number: "largest_bytes"})
_failures = record(lambda host_id, failures: (host_id, failures), {word: "host_id", each(_failure): "failures"})


def encode(overlay: Overlay) -> str:
    return json.dumps(asdict(overlay), default=sorted)


def decode(text: str) -> Overlay:
    """Read what `encode` has written. Raises ValueError."""
    overlay: Overlay = _overlay(parse_json(text))
    return overlay


def encode_failures(host_id: str, failures: Sequence[FailedProbe]) -> str:
    """Return one host's failed probes as one line."""
    return json.dumps({"host_id": host_id, "failures": [asdict(failure) for failure in failures]})


def decode_failures(line: str) -> tuple[str, Sequence[FailedProbe]]:
    """Read what `encode_failures` has written. Raises ValueError."""
    host_id, failures = _failures(parse_json(line))
    return host_id, failures
