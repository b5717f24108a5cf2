"""What is read from the schemas of an installation."""

from rmqcluster.broker.conf.installation import Installation, Known

SCHEMA = """
{mapping, "new", "app.a",
  [{datatype, integer}, {alias, "old"}]}.
%% {alias, "only.a.comment"}
{mapping, "plain", "app.b", [{datatype, integer}]}.
%% {alias, "only.a.comment"}
{mapping, "newest", "app.c", [
    {aliases, ["first", "second"]}
]}.
"""


def test_a_setting_is_also_known_by_its_aliases(tmp_path):
    (tmp_path / "app-1.0/priv/schema").mkdir(parents=True)
    (tmp_path / "app-1.0/priv/schema/app.schema").write_text(SCHEMA)

    assert list(Installation((tmp_path,)).known()) == [
        Known("new", "app.a", "app"),
        Known("old", "app.a", "app", alias_of="new"),
        Known("plain", "app.b", "app"),
        Known("newest", "app.c", "app"),
        Known("first", "app.c", "app", alias_of="newest"),
        Known("second", "app.c", "app", alias_of="newest"),
    ]
