"""Asks a member of the demo whether it is provisioned, over Erlang distribution.

`watch.py` uses this when the member's management API is closed.
"""

import os

from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.load import load
from rmqcluster.broker.definitions.desired import PARAMETER
from rmqcluster.broker.erlang import json_answer
from rmqcluster.broker.node.remote import Remote
from rmqcluster.deploy.demo.node import environment
from rmqcluster.deploy.demo.state import DemoState, NodeState
from rmqcluster.errors import CommandFailed

ANSWER_SECONDS = 10.0
_HAS_STAMP = json_answer(f"rabbit_runtime_parameters:value_global('{PARAMETER}') =/= not_found")


def has_stamp(demo: DemoState, node: NodeState) -> bool:
    """Tell whether this member's broker has the stamp, which provisioning writes last. False if it does not answer."""
    settings = load(environment(demo, node), None, role="client")
    cookie = keyring(settings).own or settings.cookie
    try:
        return Remote(settings, os.environ, [cookie]).read(node.name, cookie, _HAS_STAMP, ANSWER_SECONDS) is True
    except CommandFailed:
        return False
