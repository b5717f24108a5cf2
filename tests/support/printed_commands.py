"""Finds our commands in printed text."""

import re

from rmqcluster.base.commands import _WORDS


def commands_in(text):
    """The verb of each command that `from_member` would rewrite, with the options and node names after it."""
    return re.findall(rf"(?<![\w/.-])rmqcluster {_WORDS}", text)
