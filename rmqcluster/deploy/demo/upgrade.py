"""Brings the directory of a demo that an earlier release created up to date.

It adds what such a demo may lack: accounts, the queues for tasks, a port for the scheduler's metrics, and the setting
for the application's own virtual host. Upgrades of RabbitMQ are in `deploy/rollout/upgrade.py`.
"""

import json
import secrets
from dataclasses import replace
from typing import Any

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config.files import read_text
from rmqcluster.base.config.table import SCHEDULER_ADDRESS
from rmqcluster.base.strict_json import parse_json
from rmqcluster.broker.definitions.reading import FILE_BYTES_MAX
from rmqcluster.deploy.demo import layout, state
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import DemoState
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import ConfigurationError

_ADDED_SECRETS = ("application", "http", "scheduler")  # the last one's file shows that the upgrade is complete
_IDENTITY = ("vhost", "name", "source", "destination", "routing_key")  # the fields that identify a row


def lacks_accounts(demo: DemoState) -> bool:
    """Tell whether the demo is too old to have the accounts that tasks need."""
    return not demo.secret_file(_ADDED_SECRETS[-1]).exists()


def apply(demo: DemoState, owner: Owner) -> DemoState:
    """Add what the demo lacks, and save its record. The user's edits are kept.

    Nothing is done while a member runs, because all members must agree on the accounts and the definitions.
    """
    if any(node.is_up for node in demo.nodes):
        return demo
    if lacks_accounts(demo):
        demo = _add_accounts_and_tasks(demo, owner)
    demo = replace(demo, settings={**state.OWN_VHOST, **demo.settings})
    state.save(demo)
    return demo


def _add_accounts_and_tasks(demo: DemoState, owner: Owner) -> DemoState:
    """Add the missing default definitions, a metrics port, and the missing secrets."""
    file = demo.directory / "definitions.json"
    try:
        merged = _merged(parse_json(read_text(file, FILE_BYTES_MAX)), parse_json(layout.shipped(file.name)))
    except (OSError, ValueError, TypeError, AttributeError) as error:
        raise ConfigurationError(f"{file} cannot be read as definitions ({error}). Correct it.") from error
    write_file(file, f"{json.dumps(merged, indent=1)}\n".encode(), 0o644, (owner.uid, owner.gid))
    [port] = free_ports(1, demo.ports())
    demo = replace(demo, settings={SCHEDULER_ADDRESS.name: f"{state.HOST}:{port}", **demo.settings})
    state.save(demo)
    for name in _ADDED_SECRETS:
        if not demo.secret_file(name).exists():
            layout.write(demo.secret_file(name), secrets.token_urlsafe(24) + "\n", owner, 0o600)
    return demo


def _merged(existing: dict[str, Any], shipped: dict[str, Any]) -> dict[str, Any]:
    """Return the existing definitions, plus any shipped vhosts, exchanges, queues and bindings that they lack."""
    merged = dict(existing)
    for kind in ("vhosts", "exchanges", "queues", "bindings"):
        existing_rows = existing.get(kind, [])
        identities = {tuple(map(row.get, _IDENTITY)) for row in existing_rows}
        merged[kind] = existing_rows + [
            row for row in shipped[kind] if tuple(map(row.get, _IDENTITY)) not in identities
        ]
    return merged
