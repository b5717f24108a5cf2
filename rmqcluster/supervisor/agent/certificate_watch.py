"""How long this member's certificate lasts. Read on a thread of its own, as the files may be renewed in place."""

import time
from collections.abc import Callable

from rmqcluster.base.config.certificates import Validity, validities
from rmqcluster.base.config.settings import TlsSettings
from rmqcluster.cluster.core.certificates import TlsState, is_near_end
from rmqcluster.cluster.core.risks import DAY_SECONDS, RiskKind

CHECK_SECONDS = 60.0


class CertificateWatch:
    def __init__(self, tls: TlsSettings, unix_seconds: Callable[[], float] = time.time) -> None:
        self._tls, self._unix_seconds = tls, unix_seconds
        self.state = TlsState(tls.mode.value)

    def step(self) -> float:
        now = self._unix_seconds()
        own = validities(self._tls)
        public = validities(TlsSettings(cert=self._tls.public_cert))
        chains = {RiskKind.CERTIFICATE: own[:1], RiskKind.CA: own[1:], RiskKind.PUBLIC_CERTIFICATE: public}
        expiring = tuple(
            kind.value for kind, chain in chains.items() if any(is_near_end(kind, *validity, now) for validity in chain)
        )
        is_read = own and (public or self._tls.public_cert is None)
        own_days, ca_days, public_days = (_days_left(chain, now) for chain in chains.values())
        self.state = TlsState(self._tls.mode.value, own_days, ca_days, public_days, expiring if is_read else None)
        return CHECK_SECONDS


def _days_left(chain: list[Validity], now: float) -> int | None:
    return min((max(0, int((validity.not_after - now) // DAY_SECONDS)) for validity in chain), default=None)
