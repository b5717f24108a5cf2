"""What a member announces of its TLS, and when a certificate is near its end."""

from dataclasses import dataclass

from rmqcluster.cluster.core.risks import DAY_SECONDS, RiskKind

WARNING_DAYS = {RiskKind.CERTIFICATE: 30, RiskKind.CA: 30, RiskKind.PUBLIC_CERTIFICATE: 14}
WARNING_SHARE = 0.25  # of its lifetime: ACME clients renew with a third left, which is no reason to warn


def is_near_end(kind: RiskKind, not_before: int, not_after: int, now: float) -> bool:
    """Is it time to warn of a certificate's end? Times are Unix seconds."""
    return not_after - now < min(WARNING_DAYS[kind] * DAY_SECONDS, WARNING_SHARE * (not_after - not_before))


@dataclass(frozen=True, slots=True)
class TlsState:
    """Days are whole ones: 0 from the last day on. None is unknown."""

    mode: str  # of RMQCLUSTER_TLS
    certificate_days: int | None = None
    ca_days: int | None = None  # of the first to expire among the CAs above it
    public_certificate_days: int | None = None  # also None without one
    expiring: tuple[str, ...] | None = None  # each a `RiskKind`; None from earlier releases, or if a file is unreadable

    def days_left(self, kind: RiskKind) -> int | None:
        return {
            RiskKind.CERTIFICATE: self.certificate_days,
            RiskKind.CA: self.ca_days,
            RiskKind.PUBLIC_CERTIFICATE: self.public_certificate_days,
        }[kind]

    def is_expiring(self, kind: RiskKind) -> bool | None:
        if self.expiring is not None:
            return kind in self.expiring
        days = self.days_left(kind)
        return None if days is None else days < WARNING_DAYS[kind]
