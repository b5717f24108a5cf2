"""What `init --no-tasks` leaves out of a new directory: the queues of tasks, and the accounts of their services."""

import json
import re
from collections.abc import Mapping

from rmqcluster import assets
from rmqcluster.base.config import env_file, parse
from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.definitions.reading import SHIPPED_VHOST
from rmqcluster.broker.definitions.task_topology import topology

DEFINITIONS = "definitions.json"
ACCOUNT_VARIABLE = re.compile(r"MQ_(SCHEDULER|NODE\d+)_")  # matches the start of a scheduler's or worker's variable


def is_chosen(variables: Mapping[str, str]) -> bool:
    """Tell whether these choices of `init`, or the variables of a `.env`, have neither tasks nor their accounts.

    With the accounts, the queues are for the user's own scheduler and workers.
    """
    return variables.get("TASKS") == "no" and not _has_accounts(variables)


def files(variables: Mapping[str, str]) -> dict[str, bytes]:
    """Return the content of the shipped files that such a directory gets in another form, by name."""
    if not is_chosen(variables):
        return {}
    shipped = parse_json((assets.ROOT / DEFINITIONS).read_bytes())
    of_tasks = topology(SHIPPED_VHOST)
    rest = {section: [row for row in rows if row not in of_tasks.get(section, ())] for section, rows in shipped.items()}
    return {DEFINITIONS: f"{json.dumps(rest, indent=2)}\n".encode()}


def missing_accounts(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that name the accounts of tasks, if tasks were switched on and there is no such account."""
    try:
        if not parse.boolean(variables.get("TASKS") or "no") or _has_accounts(variables):
            return {}
    except ValueError:  # Loading the project reports that.
        return {}
    example = env_file.parse((assets.ROOT / ".env.example").read_bytes(), ".env.example").values
    return {name: value for name, value in example.items() if value and ACCOUNT_VARIABLE.match(name)}


def _has_accounts(variables: Mapping[str, str]) -> bool:
    return any(ACCOUNT_VARIABLE.match(name) for name in variables)
