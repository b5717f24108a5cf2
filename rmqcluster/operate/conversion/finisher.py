"""The process that finishes a conversion whose command has died. The lease holder starts it, by this module's name.

It exits with 0 if it has left nothing for another attempt, also when the conversion has failed for good.
"""

import os
import sys

from rmqcluster.base.process import prctl
from rmqcluster.base.strict_json import parse_json
from rmqcluster.errors import Busy, ExitCode, RmqclusterError
from rmqcluster.operate.conversion import running
from rmqcluster.operate.session import Session
from rmqcluster.supervisor.agent.journal import Journal


def main() -> int:
    prctl.hide_memory()
    os.environ.update(parse_json(sys.stdin.read()))
    session = Session()
    log = Journal(session.settings.node, os.environ.get("RMQCLUSTER_LOG", ""))
    log.start()
    try:
        running.finish_abandoned(session, lambda words: log.say(f"conversion: {words}"))
    except Busy:
        return ExitCode.TRY_AGAIN
    except RmqclusterError as error:  # the next attempt finds out whether anything is left
        log.say(f"conversion: {error}", kind="trouble")
        return ExitCode.TRY_AGAIN
    finally:
        log.stop()
    return ExitCode.OK


if __name__ == "__main__":
    sys.exit(main())
