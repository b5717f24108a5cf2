"""The exchange between a command and the program that does its work on another host."""

import os
import signal
import sys
from contextlib import closing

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


def conversation_with(code):
    return closing(framing.Conversation(Piped("the program", [sys.executable, "-c", code], os.environ)))


def test_one_program_takes_several_requests_until_it_dies():
    code = "import os; from rmqcluster.operate import framing; framing.serve(lambda got, _: got | {'pid': os.getpid()})"
    with conversation_with(code) as conversation:
        first = conversation.ask({"number": 1}, LocalOperator(lambda _: None))
        assert conversation.answers()
        assert conversation.ask({"number": 2}, LocalOperator(lambda _: None)) == {"number": 2, "pid": first["pid"]}
        os.kill(first["pid"], signal.SIGKILL)
        assert not conversation.answers()


def test_the_program_of_0_19_0_gets_no_second_request():
    with conversation_with(r"import sys; sys.stdout.buffer.write(b'=\0\0\0\2{}')") as conversation:
        assert (conversation.ask({}, LocalOperator(lambda _: None)), conversation.answers()) == ({}, False)
