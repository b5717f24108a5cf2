"""What a member announces of its TLS."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class TlsState:
    """Days are whole ones: 0 from the last day on. None is unknown."""

    mode: str  # of RMQCLUSTER_TLS
    certificate_days: int | None = None
    ca_days: int | None = None  # of the first to expire among the CAs above it
    public_certificate_days: int | None = None  # also None without one
