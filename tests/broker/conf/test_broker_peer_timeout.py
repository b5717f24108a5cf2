"""RMQCLUSTER_PEER_TIMEOUT_SECONDS, from the environment to the kernel."""

import os
import socket
import subprocess

import pytest

from rmqcluster.base.config.load import load
from rmqcluster.broker.conf.env import broker_environment

READ_BACK = f"""
io:write([begin
    {{ok, Options}} = application:get_env(kernel, Key),
    {{ok, Socket}} = gen_tcp:listen(0, [{{ip, loopback}} | Options]),
    {{ok, [{{raw, _, _, <<Limit:32/native>>}}]}} = inet:getopts(Socket, [{{raw, 6, {socket.TCP_USER_TIMEOUT}, 4}}]),
    Limit end || Key <- [inet_dist_listen_options, inet_dist_connect_options]]), halt()."""


@pytest.mark.erlang
@pytest.mark.parametrize(("given", "milliseconds"), [("", 1500), ("35", 35_000), ("0", 0)])
def test_the_peer_timeout_reaches_the_sockets(tmp_path, given, milliseconds):
    settings = load({"RMQCLUSTER_PEER_TIMEOUT_SECONDS": given}, None, role="client")
    environment = broker_environment(settings, os.environ, tmp_path, None)
    found = subprocess.check_output(["erl", "-noshell", "-eval", READ_BACK], env=environment, text=True, timeout=60)

    assert found == f"[{milliseconds},{milliseconds}]"
