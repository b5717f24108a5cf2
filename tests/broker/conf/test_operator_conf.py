"""The operator's configuration files are read as RabbitMQ reads them, and each setting is reported with its place."""

import os
import random
import subprocess
from pathlib import Path

import pytest

from rmqcluster.base.config.settings import Paths
from rmqcluster.broker.conf.operator_conf import find, read
from rmqcluster.broker.version import as_numbers, find_scripts
from rmqcluster.errors import ConfigurationError

CASES = 400
QUOTES_SINCE = (3, 13)
SPACE = ["", " ", "\t ", "  "]
KEYS = ["a", "b.c", "default_user", "x\\.y.z", "include", "1-2", "a..b", "ü"]
VALUES = ["1", "a b", "'q'", "a=b", "$(<value)", "$(< value)", "ü", "[", "\\", "a\rb", ""]
ENDS = ["", "#", " # b", "\r", " \t"]
OTHERS = ["", "#", "include d/*.conf", "include one.conf # b", "include", "a"]
# As the broker's own prelaunch does it: per case the settings that count, or `error`.
READ = r"""
[begin
    Files = [F || F <- [C ++ "/rabbitmq.conf" | lists:sort(filelib:wildcard(C ++ "/conf.d/*"))], filelib:is_regular(F)],
    Said = case (catch cuttlefish_conf:files(Files)) of
        L when is_list(L) -> [[lists:join(".", K), " ", binary:encode_hex(list_to_binary(V)), " "] || {K, V} <- L];
        _ -> "error" end,
    io:format("~ts~n", [Said])
end || C <- lists:sort(filelib:wildcard("case*"))], halt()."""


def paths(directory: Path) -> Paths:
    return Paths(config_file=directory / "rabbitmq.conf", config_files=directory / "conf.d")


def lay_out(directory: Path, files: dict[str, str]) -> Paths:
    for name, content in files.items():
        file = directory / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(content.encode())
    return paths(directory)


def test_the_last_setting_counts_and_is_told_with_its_place(tmp_path: Path) -> None:
    """The main file comes first, then conf.d by name, whatever the files are called; an include stands in its place."""
    found = read(
        lay_out(
            tmp_path,
            {
                "rabbitmq.conf": "heartbeat = 10 # s\r\ninclude more/*.conf\nmanagement.path_prefix = '/a#b'\n",
                "more/one.conf": "log.file = $(<name)\n",
                "conf.d/99-user.conf": "\n\n  heartbeat=30",
                "conf.d/.hidden~": "channel_max = 5\n",
            },
        )
    )

    last = find(found, "heartbeat")
    assert last is not None
    assert (last.value, last.place) == ("30", f"{tmp_path}/conf.d/99-user.conf line 3")
    assert [one.key for one in found] == [
        "heartbeat",
        "log.file",
        "management.path_prefix",
        "channel_max",
        "heartbeat",
    ]
    assert found[1].text == f"$(<{tmp_path}/more/name)"
    assert found[2].value == "/a#b"
    assert find(found, "no.such") is None


@pytest.mark.parametrize(
    "line", ["default_pass SECRET", "default_pass =", "= SECRET", "[{rabbit, SECRET}].", "a = # b"]
)
def test_a_syntax_error_is_told_with_its_line_and_without_its_words(tmp_path: Path, line: str) -> None:
    """The line may hold a password."""
    given = lay_out(tmp_path, {"conf.d/50.conf": f"heartbeat = 10\n{line}\n"})

    with pytest.raises(ConfigurationError, match=r"50\.conf: syntax error in line 2") as refused:
        read(given)
    assert "SECRET" not in str(refused.value)


def test_a_value_may_have_several_lines(tmp_path: Path) -> None:
    """It reaches the broker as written, and later settings keep their line numbers."""
    text = "'''\n{for, # all\n  b = 2}\n'''"
    found = read(lay_out(tmp_path, {"rabbitmq.conf": f"# x = '''\na = {text} # why\nc = 3"}))

    assert [(one.line, one.key, one.text) for one in found] == [(2, "a", text), (6, "c", "3")]


def test_files_that_include_each_other_are_refused(tmp_path: Path) -> None:
    """The broker would read them forever."""
    given = lay_out(tmp_path, {"rabbitmq.conf": "include more.conf\n", "more.conf": "include rabbitmq.conf\n"})

    with pytest.raises(ConfigurationError, match=r"more\.conf: includes .*rabbitmq\.conf"):
        read(given)


def test_the_main_file_is_found_as_the_broker_finds_it(tmp_path: Path) -> None:
    """Its extension may be missing; the old format, Erlang terms, holds no such settings."""
    (tmp_path / "main.conf").write_text("heartbeat = 10\n")
    given = Paths(config_file=tmp_path / "main", config_files=tmp_path / "none")
    assert [one.key for one in read(given)] == ["heartbeat"]
    (tmp_path / "main").write_text("% terms\n[{rabbit, []}].\n")
    assert read(given) == ()


@pytest.mark.erlang
def test_many_files_are_read_as_the_broker_reads_them(tmp_path: Path) -> None:
    """Hundreds of odd files, given to RabbitMQ's own reader as well: the same settings, or both refuse."""
    draw = random.Random(310)
    series = as_numbers(find_scripts(os.environ).version)
    values, others = _grammar(series)
    for number in range(CASES):
        lines = [_line(draw, values, others) for _ in range(draw.randint(1, 4))]
        lay_out(
            tmp_path / f"case{number:03}",
            {
                "rabbitmq.conf": "b.c = 1\n" + "\n".join(lines) + "\n",
                "conf.d/z.conf~": draw.choice(["", "a = 5\n", "b.c=6", "include ../one.conf\n"]),
                "one.conf": "one = $(<value)\n",
                "d/two.conf": "two = 2#\n",
                "value": "7\n",
            },
        )
    said = subprocess.run(
        ["erl", "-noinput", "-pa", *_libraries(), "-eval", READ], cwd=tmp_path, capture_output=True, check=True
    ).stdout.decode()
    theirs = said.splitlines()
    ours = [_read(tmp_path / f"case{number:03}", series >= QUOTES_SINCE) for number in range(CASES)]

    assert len(theirs) == CASES
    assert [
        (case, mine, other)
        for case, (mine, other) in enumerate(zip(ours, theirs, strict=True))
        if mine != _sorted(other)
    ] == []
    assert 50 < theirs.count("error") < CASES - 50


def _grammar(series: tuple[int, ...]) -> tuple[list[str], list[str]]:
    """The values and the other lines that this RabbitMQ is given.

    The grammar has grown: quotes, and then values of several lines. An unpaired quote was an ordinary character before.
    """
    if series < QUOTES_SINCE:
        return [*VALUES, "'"], [*OTHERS, "includeone.conf"]
    several_lines = ["'''\nit's # one\nb.c = 2\n'''", "'''a'''"] if series >= (4, 2) else []
    return [*VALUES, "'a # b'", *several_lines], OTHERS


def _line(draw: random.Random, values: list[str], others: list[str]) -> str:
    if draw.random() < 0.2:
        return draw.choice(others)
    one, two, three = draw.choices(SPACE, k=3)
    return f"{one}{draw.choice(KEYS)}{two}={three}{draw.choice(values)}{draw.choice(ENDS)}"


def _libraries() -> list[str]:
    scripts = Path(find_scripts(os.environ).path("rabbitmqctl")).resolve().parent.parent
    return [str(path) for path in scripts.glob("plugins/cuttlefish-*/ebin")]


def _sorted(said: str) -> dict[str, str] | str:
    words = said.split(" ")
    return said if said == "error" else dict(zip(words[::2], words[1::2], strict=False))


def _read(directory: Path, has_quotes: bool) -> dict[str, str] | str:
    try:
        found = read(paths(directory))
    except ConfigurationError:
        return "error"
    return {one.key.replace("\\.", "."): _content(one.value if has_quotes else one.text).hex().upper() for one in found}


def _content(text: str) -> bytes:
    return b"7" if text.startswith("$(</") else text.encode("latin-1").decode("utf-8").encode("latin-1")
