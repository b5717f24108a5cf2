"""RMQCLUSTER_PEER_TIMEOUT_SECONDS, from the environment to the kernel and to Erlang's ticks."""

import os
import socket
import subprocess
from pathlib import Path

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.broker.conf import failure_detector
from rmqcluster.broker.conf.env import broker_environment
from rmqcluster.broker.conf.operator_conf import written_in

READ_BACK = f"""
io:write([begin
    {{ok, Options}} = application:get_env(kernel, Key),
    {{ok, Socket}} = gen_tcp:listen(0, [{{ip, loopback}} | Options]),
    {{ok, [{{raw, _, _, <<Limit:32/native>>}}]}} = inet:getopts(Socket, [{{raw, 6, {socket.TCP_USER_TIMEOUT}, 4}}]),
    Limit end || Key <- [inet_dist_listen_options, inet_dist_connect_options]]), halt()."""


@pytest.mark.erlang
@pytest.mark.parametrize(("given", "milliseconds"), [("", 15_000), ("1.5", 1500), ("35", 35_000), ("0", 0)])
def test_the_peer_timeout_reaches_the_sockets(tmp_path, given, milliseconds):
    settings = load({"RMQCLUSTER_PEER_TIMEOUT_SECONDS": given}, None, role="client")
    environment = broker_environment(settings, os.environ, tmp_path, None)
    found = subprocess.check_output(["erl", "-noshell", "-eval", READ_BACK], env=environment, text=True, timeout=60)

    assert found == f"[{milliseconds},{milliseconds}]"


@pytest.mark.parametrize(
    ("grace_seconds", "operators", "ours"),
    [
        (15, None, 15),
        (15, "12", 15),  # as in the rabbitmq.conf of earlier releases
        (15, "60", None),
        (15, "$(TICKS)", None),
        (35.5, "12", 36),
        (1.5, None, 12),
        (1.5, "4", None),
        (0, None, None),
    ],
)
def test_the_tick_time_covers_the_grace_period(grace_seconds, operators, ours):
    given = written_in(Path("rabbitmq.conf"), f"net_ticktime = {operators}\n".encode() if operators else b"")
    assert failure_detector.tick_time(grace_seconds, given) == (f"net_ticktime = {ours}\n" if ours else "")


READ_BUFFERS = """
{ok, Listening} = application:get_env(kernel, inet_dist_listen_options),
{ok, Connecting} = application:get_env(kernel, inet_dist_connect_options),
{ok, Listener} = gen_tcp:listen(0, [{ip, loopback} | Listening]),
{ok, Outgoing} = gen_tcp:connect({127,0,0,1}, element(2, inet:port(Listener)), Connecting),
{ok, Incoming} = gen_tcp:accept(Listener),
io:write([Bytes || Socket <- [Outgoing, Incoming], {ok, [{buffer, Bytes}]} <- [inet:getopts(Socket, [buffer])]]),
halt()."""


@pytest.mark.erlang
def test_both_ends_of_a_link_read_in_large_pieces(tmp_path):
    environment = broker_environment(load({}, None, role="client"), os.environ, tmp_path, None)
    found = subprocess.check_output(["erl", "-noshell", "-eval", READ_BUFFERS], env=environment, text=True, timeout=60)

    assert found == "[65536,65536]"
