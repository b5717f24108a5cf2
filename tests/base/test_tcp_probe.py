"""Probes of real ports on loopback."""

import socket

from rmqcluster.base.tcp_probe import largest_packet, probe

HOST = "127.0.0.1"


def test_the_kernel_answers_for_a_server_that_accepts_nothing() -> None:
    with socket.create_server((HOST, 0)) as server:
        port = server.getsockname()[1]
        small, large, lost_large = probe(HOST, port, 4, large_port=port, must_listen=True)

    assert (len(small), lost_large) == (4, False)
    assert large is not None


def test_a_refusal_is_an_answer_unless_the_port_must_be_open() -> None:
    with socket.socket() as closed:
        closed.bind((HOST, 0))
        port = closed.getsockname()[1]

        assert len(probe(HOST, port, 4, large_port=port, must_listen=False)[0]) == 4
        assert probe(HOST, port, 4, large_port=port, must_listen=True) == ([], None, False)


def test_a_link_that_carries_every_size_has_no_largest_packet() -> None:
    with socket.create_server((HOST, 0)) as server:
        assert largest_packet(*server.getsockname()) is None
