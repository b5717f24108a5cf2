"""Measures, on every running member, the free disk space and the files of each replica.

RabbitMQ's own figure of free space is up to ten seconds old, in which a copy may have taken gigabytes, so `df` is asked
first. It is asked after the files are counted: what arrives in between then counts twice rather than not at all.
"""

import re
from collections.abc import Mapping
from typing import Any

from rmqcluster.broker.erlang import quoted
from rmqcluster.cluster.core.queues.facts import MemberDisk
from rmqcluster.errors import CommandFailed

DEADLINE_SECONDS = 25.0  # 15 s for a member that hangs, and the tool itself
_AVAILABLE_KIB = re.compile(r"\s(\d+)\s+\d+%\s")

_ON_NODE = """
Size = fun Size(Path) -> case prim_file:read_link_info(Path) of
    {ok, Info} when element(3, Info) =:= directory -> case prim_file:list_dir(Path) of
        {ok, Names} -> lists:sum([Size(filename:join(Path, Name)) || Name <- Names]);
        {error, enoent} -> 0 end;
    {ok, Info} -> element(2, Info);
    {error, enoent} -> 0 end end,
Directory = fun(Q) -> case amqqueue:get_type(Q) of
    rabbit_quorum_queue ->
        <<_/binary>> = Id = ra_directory:uid_of(quorum_queues, element(1, amqqueue:get_pid(Q))),
        ra_env:server_data_dir(quorum_queues, Id);
    rabbit_stream_queue -> osiris_log:directory(maps:with([name], amqqueue:get_type_state(Q))) end end,
Measure = fun(Q) -> Path = Directory(Q), {ok, [_ | _]} = prim_file:list_dir(Path), Size(filename:join(Path, ".")) end,
Replicas = [[VHost, Name, Bytes] || Q <- rabbit_amqqueue:list(), {resource, VHost, _, Name} <- [amqqueue:get_name(Q)],
    Bytes <- [catch Measure(Q)], is_integer(Bytes)],
Df = fun() ->
    Port = open_port({spawn_executable, os:find_executable("df")}, [{args, ["-kP", ra_env:data_dir()]}, binary, eof]),
    Read = fun Read() -> receive {Port, {data, Part}} -> [Part | Read()]; {Port, eof} -> [] after 5000 -> [] end end,
    <<<<Byte>> || <<Byte>> <= iolist_to_binary(Read()), Byte < 128>> end,
Text = fun(Get) -> case catch Get() of Said when is_binary(Said) -> Said; _ -> <<>> end end,
Number = fun(Get) -> case catch Get() of N when is_integer(N) -> N; _ -> null end end,
#{replicas => Replicas, df => Text(Df), free => Number(fun rabbit_disk_monitor:get_disk_free/0),
  limit => Number(fun rabbit_disk_monitor:get_disk_free_limit/0),
  machine => Text(fun() -> element(2, file:read_file("/proc/sys/kernel/random/boot_id")) end)}.
"""

EXPRESSION = f"""
{{ok, Tokens, _}} = erl_scan:string({quoted(_ON_NODE)}),
{{ok, Parsed}} = erl_parse:parse_exprs(Tokens),
Nodes = [node() | nodes()],
Measured = lists:zip(Nodes, erpc:multicall(Nodes, erl_eval, exprs, [Parsed, []], 15000)),
Disks = maps:from_list([{{Node, Disk}} || {{Node, {{ok, {{value, Disk, _}}}}}} <- Measured]),
base64:encode(iolist_to_binary(rabbit_json:encode(Disks)))."""


def parse(answer: object, node: str) -> dict[str, MemberDisk]:
    """The disks whose room is known. Raises CommandFailed when the answer has another shape."""
    try:
        if not isinstance(answer, Mapping):
            raise TypeError("no object")
        return {member: disk for member, said in answer.items() if (disk := _disk(said)) is not None}
    except (KeyError, TypeError, ValueError) as error:
        raise CommandFailed(f"the broker of {node} reported the disks in an unknown form: {error}") from error


def _disk(said: Mapping[str, Any]) -> MemberDisk | None:
    available = _AVAILABLE_KIB.search(said["df"])
    free = int(available[1]) * 1024 if available else said["free"]
    if free is None or said["limit"] is None:
        return None
    replicas = {(vhost, name): int(size) for vhost, name, size in said["replicas"]}
    return MemberDisk(free - said["limit"], said["machine"].strip(), replicas)
