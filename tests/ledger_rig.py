"""A ledger that counts while a test changes the cluster."""

from contextlib import contextmanager


@contextmanager
def counting(ledger):
    """It publishes during the block. Afterwards every confirmed message must be there, and no other."""
    ledger.declare()
    ledger.start()
    try:
        yield ledger
    finally:
        ledger.stop()
    summary = ledger.drain()
    print(summary)
    assert summary.is_clean
