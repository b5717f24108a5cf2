"""Adds to the directory of an older demo what the demo has gained since: accounts, task queues, a metrics port."""

import json
import secrets
from dataclasses import replace
from typing import Any

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config.table import SCHEDULER_ADDRESS
from rmqcluster.base.strict_json import parse_json
from rmqcluster.deploy.demo import layout, state
from rmqcluster.deploy.demo.layout import Owner
from rmqcluster.deploy.demo.state import DemoState
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.errors import ConfigurationError

_ADDED_SECRETS = ("application", "http", "scheduler")  # the last one marks the upgrade as complete
_IDENTITY = ("vhost", "name", "source", "destination", "routing_key")


def lacks_accounts(demo: DemoState) -> bool:
    return not demo.secret_file(_ADDED_SECRETS[-1]).exists()


def apply(demo: DemoState, owner: Owner) -> DemoState:
    """Only while all members are down, since they must agree on accounts and definitions. The user's edits stay."""
    if any(one.is_up for one in demo.nodes):
        return demo
    if lacks_accounts(demo):
        demo = _add_accounts_and_tasks(demo, owner)
    demo = replace(demo, settings={**state.OWN_VHOST, **demo.settings})
    state.save(demo)
    return demo


def _add_accounts_and_tasks(demo: DemoState, owner: Owner) -> DemoState:
    file = demo.directory / "definitions.json"
    try:
        merged = _merged(parse_json(file.read_bytes()), parse_json(layout.shipped(file.name)))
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
    merged = dict(existing)
    for kind in ("vhosts", "exchanges", "queues", "bindings"):
        kept = existing.get(kind, [])
        known = {tuple(map(one.get, _IDENTITY)) for one in kept}
        merged[kind] = kept + [one for one in shipped[kind] if tuple(map(one.get, _IDENTITY)) not in known]
    return merged
