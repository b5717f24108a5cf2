"""The program that a platform runs on a host for a move: `python -m rmqcluster.deploy.relocation IDENTITY ACTION …`.

`IDENTITY` is a JSON object of the settings that name the member and its directories. The last line of the output is the
result, the progress or the error.
"""

import json
import os
import sys
from collections.abc import Sequence
from dataclasses import asdict

from rmqcluster.base.config.load import load
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.relocation import channel, handover
from rmqcluster.deploy.relocation.transfer import DONE, MoveAction
from rmqcluster.errors import ExitCode, RmqclusterError

NICENESS = 10  # beside a running broker


def _say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def _act(settings: Settings, action: MoveAction, arguments: Sequence[str]) -> str:
    """Carry out the action, and return its last line."""
    match action, arguments:
        case MoveAction.INSPECT, []:
            return json.dumps(asdict(handover.inspect(settings)))
        case MoveAction.RELEASE, [token]:
            handover.release(settings, token)
        case MoveAction.DISCARD, []:
            handover.discard(settings)
        case MoveAction.RECEIVE, [host, port, key_file]:
            with channel.accepted(host, int(port), key_file) as sender:
                handover.receive(settings, sender)
        case MoveAction.SEND_AHEAD, [host, port, key_file]:
            os.nice(NICENESS)
            with channel.connected(host, int(port), key_file) as receiver:
                handover.send_ahead(settings, receiver, _say)
        case MoveAction.HAND_OVER, [host, port, key_file]:
            with channel.connected(host, int(port), key_file) as receiver:
                handover.hand_over(settings, receiver, _say)
        case _:
            raise ValueError(f"wrong arguments for {action}")
    return DONE


def main(identity: str, action: str, *arguments: str) -> int:
    try:
        _say(_act(load(parse_json(identity), None, role="client"), MoveAction(action), arguments))
    except (RmqclusterError, OSError, ValueError) as error:
        _say(" ".join(str(error).split()))
        return ExitCode.DEGRADED
    return ExitCode.OK


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
