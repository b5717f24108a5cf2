"""Certificates as release 0.18.2 issued them: a CA for ten years, and servers' certificates for two."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta

import pytest

from rmqcluster.deploy.pki import issuing, pem

# For `python -c`: runs rmqcluster, which then issues such certificates.
PROGRAM = """
import runpy
from tests.support.short_lived import short_lived_certificates
with short_lived_certificates():
    runpy.run_module("rmqcluster", run_name="__main__")
"""


@contextmanager
def short_lived_certificates() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(issuing, "AUTHORITY_LIFE", timedelta(days=3650))
        patch.setattr(issuing, "LEAF_LIFE", timedelta(days=730))
        patch.setattr(issuing, "VALID_FROM", datetime.now(UTC) - timedelta(days=1))
        patch.setattr(pem, "RENEW_WITHIN", timedelta(days=30))
        yield
