"""The process that lets the forwarder go on with the unsigned journal of an earlier release.

A supervisor starts it by this module's name after its update, until it has once exited with 0.
"""

import sys
from dataclasses import replace

from rmqcluster.base.config.signatures import Signer
from rmqcluster.errors import RmqclusterError
from rmqcluster.operate.broker_choice import administrator
from rmqcluster.operate.migration import journal
from rmqcluster.operate.migration.forwarder import read_secrets
from rmqcluster.operate.migration.journal import JournalTrust
from rmqcluster.operate.session import Session


def inherit(session: Session, signer: Signer) -> None:
    """Raises BrokerUnavailable."""
    admin = administrator(session)
    migration, _ = journal.read(admin, signer)
    if migration is not None and migration.trust is JournalTrust.UNSIGNED:
        journal.write(admin, replace(migration, trust=JournalTrust.INHERITED), signer)


def main() -> None:
    signer = read_secrets()
    try:
        inherit(Session(), signer)
    except RmqclusterError as error:
        sys.exit(error.exit_code)


if __name__ == "__main__":
    main()
