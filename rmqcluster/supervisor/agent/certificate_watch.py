"""Tracks when this member's TLS certificates expire.

A thread reads the files once a minute, because they may be renewed while the member runs, and when one expires.
"""

import time
from collections.abc import Callable
from dataclasses import replace

from rmqcluster.base.config.certificates import Validity, validities
from rmqcluster.base.config.settings import TlsSettings
from rmqcluster.cluster.core.certificates import TlsState, is_near_end
from rmqcluster.cluster.core.risks import DAY_SECONDS, RiskKind

CHECK_SECONDS = 60.0


class CertificateWatch:
    """Keeps `state` up to date, which the supervisor announces.

    It covers the member's own certificate, its CAs, and the optional public certificate for outside clients.
    """

    def __init__(self, tls: TlsSettings, unix_seconds: Callable[[], float] = time.time) -> None:
        self._tls = tls
        self._unix_seconds = unix_seconds
        self.state = TlsState(tls.mode.value)

    def step(self) -> float:
        """Read the certificates and update `state`. Return the seconds until the next step."""
        now = self._unix_seconds()
        own_chain = validities(self._tls)
        public_chain = validities(TlsSettings(cert=self._tls.public_cert))
        chains = {
            RiskKind.CERTIFICATE: own_chain[:1],
            RiskKind.CA: own_chain[1:],
            RiskKind.PUBLIC_CERTIFICATE: public_chain,
        }
        expiring = tuple(
            kind.value for kind, chain in chains.items() if any(is_near_end(kind, *validity, now) for validity in chain)
        )
        # If a file could not be read, it is unknown what is about to expire, which None stands for.
        all_were_read = own_chain and (public_chain or self._tls.public_cert is None)
        own_days, ca_days, public_days = (_days_left(chain, now) for chain in chains.values())
        ends = {kind: min(validity.not_after for validity in chain) for kind, chain in chains.items() if chain}
        expired = tuple(kind.value for kind, end in ends.items() if end <= now)
        state = TlsState(self._tls.mode.value, own_days, ca_days, public_days)
        self.state = replace(state, expiring=expiring, expired=expired) if all_were_read else state
        return min([CHECK_SECONDS, *(end - now for end in ends.values() if end > now)])


def _days_left(chain: list[Validity], now: float) -> int | None:
    """Return the whole days until the first of these certificates expires, or None if there is none."""
    return min((max(0, int((validity.not_after - now) // DAY_SECONDS)) for validity in chain), default=None)
