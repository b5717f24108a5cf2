"""The readers of Ra's files, on files that Erlang has written."""

import subprocess

from rmqcluster.broker.node import raft_files
from tests.support.common import PATIENCE_SECONDS

FILL_TABLE = """
    {ok, Table} = dets:open_file(names, [{file, "names.dets"}]),
    Name = fun(Number) -> list_to_atom("queue" ++ integer_to_list(Number)) end,
    [dets:insert(Table, {Name(Number), <<"ID", (integer_to_binary(Number))/binary>>}) || Number <- lists:seq(1, 2000)],
    dets:sync(Table),
    [dets:delete(Table, Name(Number)) || Number <- lists:seq(2, 2000, 2)],
    dets:close(Table),
    halt().
"""


def test_a_table_holds_no_deleted_name_although_its_file_does(tmp_path, needs_erlang):
    subprocess.run(["erl", "-noshell", "-eval", FILL_TABLE], cwd=tmp_path, check=True, timeout=PATIENCE_SECONDS)
    table = tmp_path / "names.dets"

    assert any(b"ID%d" % number in table.read_bytes() for number in range(1000, 2001, 2))
    assert raft_files.names_in_table(table) == {f"ID{number}" for number in range(1, 2000, 2)}
