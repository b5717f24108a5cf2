"""The program that lets the forwarder continue a migration that an earlier release began.

Such a release left the migration's journal unsigned, and the forwarder follows only a signed one. So this program signs
it as *inherited* (see `journal.JournalTrust`). A supervisor that was updated from such a release starts the program by
this module's name, until it has once exited with 0.
"""

import sys
from dataclasses import replace

from rmqcluster.access.broker_choice import administrator
from rmqcluster.access.session import Session
from rmqcluster.base.config.signatures import Signer
from rmqcluster.errors import RmqclusterError
from rmqcluster.operate.migration import journal
from rmqcluster.operate.migration.forwarder import read_secrets
from rmqcluster.operate.migration.journal import JournalTrust


def inherit(session: Session, signer: Signer) -> None:
    """Sign the journal as inherited, if there is one and it is unsigned. Raises BrokerUnavailable."""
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
