"""The program that finishes a conversion whose command has died.

The lease holder's supervisor starts it by this module's name, and sends the variables with its secrets as JSON on its
standard input. It exits with 0 if it has finished the conversion, or has found none to continue. After an error it
exits with TRY_AGAIN, even if it has given the conversion up: the next run then finds none to continue.

The class `Journal` is the supervisor's log, not the journal of the conversion.
"""

import os
import sys

from rmqcluster.access.session import Session
from rmqcluster.base.process import prctl
from rmqcluster.base.strict_json import parse_json
from rmqcluster.errors import Busy, ExitCode, RmqclusterError
from rmqcluster.operate.conversion import running
from rmqcluster.supervisor.agent.journal import Journal


def main() -> int:
    prctl.hide_memory()
    os.environ.update(parse_json(sys.stdin.read()))
    session = Session()
    log = Journal(session.settings.node, os.environ.get("RMQCLUSTER_LOG", ""))
    log.start()
    try:
        running.finish_abandoned(session, lambda line: log.say(f"conversion: {line}"))
    except Busy:
        return ExitCode.TRY_AGAIN
    except RmqclusterError as error:  # The next attempt finds out whether any work is left.
        log.say(f"conversion: {error}", kind="trouble")
        return ExitCode.TRY_AGAIN
    finally:
        log.stop()
    return ExitCode.OK


if __name__ == "__main__":
    sys.exit(main())
