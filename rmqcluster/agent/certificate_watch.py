"""How long this member's certificate lasts. Read on a thread of its own, as the files may be renewed in place."""

import time
from collections.abc import Callable

from rmqcluster.config import public_certificate
from rmqcluster.config.certificates import expiry
from rmqcluster.config.settings import TlsSettings
from rmqcluster.core.certificates import TlsState

CHECK_SECONDS = 60.0
_DAY_SECONDS = 86400


class CertificateWatch:
    def __init__(self, tls: TlsSettings, unix_seconds: Callable[[], float] = time.time) -> None:
        self._tls, self._unix_seconds = tls, unix_seconds
        self.state = TlsState(tls.mode.value)

    def step(self) -> float:
        now = self._unix_seconds()
        ends = *expiry(self._tls), public_certificate.expiry(self._tls)
        own, ca, public = (None if end is None else max(0, int((end - now) // _DAY_SECONDS)) for end in ends)
        self.state = TlsState(self._tls.mode.value, own, ca, public)
        return CHECK_SECONDS
