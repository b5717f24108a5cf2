"""The exchange between a command and the program that does its work on another host."""

import os
import sys

import pytest

from rmqcluster.base.process.streams import Piped
from rmqcluster.errors import BrokerUnavailable
from rmqcluster.operate import framing
from rmqcluster.operate.messages.files import LocalOperator


def answer_of(code):
    program = Piped("the program", [sys.executable, "-c", code], os.environ)
    return framing.exchange(program, {}, LocalOperator(lambda _: None))


def test_an_empty_answer_is_an_answer_and_none_is_not():
    assert answer_of("from rmqcluster.operate import framing; framing.serve(lambda *_: {})") == {}
    with pytest.raises(BrokerUnavailable, match="broke off"):
        answer_of("pass")
