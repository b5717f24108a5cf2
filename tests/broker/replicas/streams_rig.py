"""Runs Erlang in a real broker for its effect."""

from tests.support.common import PATIENCE_SECONDS


def evaluate(rig, expression):
    rig.ctl.eval_json(f'{expression}, base64:encode(<<"null">>).', deadline_seconds=PATIENCE_SECONDS)
