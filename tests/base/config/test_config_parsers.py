"""Booleans, sizes and durations: what people type, and seeded properties."""

import random
from decimal import Decimal

import pytest

from rmqcluster.base.config.parse import boolean, duration, node_pairs, size
from tests.base.config.config_rig import accepted

SEEDS = range(20)
NEVER = ["", " ", "-1", "nan", "inf", "1e3", "1,5", "1_000", "٣", "0x10", "1.2.3", "9" * 5000, "lots"]


def typed(chance: random.Random, text: str) -> str:
    cased = "".join(chance.choice((c.lower(), c.upper())) for c in text)
    return chance.choice(("", " ", "\t")) + cased + chance.choice(("", " ", "\r", "\r\n"))


@pytest.mark.parametrize(
    ("parser", "text", "value"),
    [
        *((size, text, 512 * 2**20) for text in ("512M", "512MB", "512mb", "512 MiB", "512Mi", "536870912", ".5G")),
        (size, "1.5GiB", 1_610_612_736),
        (size, "100 bytes", 100),
        *((duration, text, 5400) for text in ("5400", "1h30m", "1h 30m", "90 min", "1.5h", "1 hour 30 minutes")),
        (duration, "500ms", 0.5),
        (duration, "0.1", 0.1),
        (duration, "2d", 172_800),
        (node_pairs, "r@a/r@b, r@c.example/r@a", (("r@a", "r@b"), ("r@c.example", "r@a"))),
    ],
)
def test_what_people_type(parser, text: str, value: float):
    assert parser(text) == value


@pytest.mark.parametrize(
    ("parser", "text"),
    [
        *((parser, text) for parser in (boolean, size, duration, node_pairs) for text in NEVER),
        *((node_pairs, text) for text in ("a/b", "r@a", "r@a/r@a", "r@a/r@b/r@c", "r@a/r@b,", "r@a,r@b")),
        *((boolean, text) for text in ("2", "ye", "yes no", "none")),
        *((size, text) for text in ("1.5", "1,5G", "G", "1G512M", "50%", "5s", "1iB")),
        *((duration, text) for text in ("1m30", "1:30", "30m1h", "1m1m", "m", "5MB", "1 month", "1 5s")),
    ],
    ids=lambda one: str(getattr(one, "__name__", one))[:12],
)
def test_what_is_ambiguous_is_refused_with_what_is_allowed(parser, text: str):
    with pytest.raises(ValueError, match=r"^(yes or no|a size like|a duration like|pairs of two)"):
        parser(text)


def test_settings_take_them():
    settings = accepted({"RMQCLUSTER_SETTLE_SECONDS": "2m", "RMQCLUSTER_HEARTBEAT_SECONDS": "500ms"})
    assert (settings.policy.settle_seconds, settings.policy.heartbeat_seconds) == (120, 0.5)


@pytest.mark.parametrize("seed", SEEDS)
def test_case_and_surrounding_space_never_change_a_boolean(seed: int):
    chance = random.Random(seed)
    for yes, no in (("1", "0"), ("yes", "no"), ("y", "n"), ("true", "false"), ("on", "off")):
        assert (boolean(typed(chance, yes)), boolean(typed(chance, no))) == (True, False)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_size_is_its_number_times_a_power_of_1024(seed: int):
    chance = random.Random(seed)
    for _ in range(100):
        number, power = Decimal(chance.randrange(10**6)) / 10 ** chance.randrange(4), chance.randrange(5)
        text = f"{number}{chance.choice(('', ' '))}{'KMGTP'[power]}{chance.choice(('', 'B', 'iB', 'i'))}"
        wanted = int(number * 1024 ** (power + 1))
        assert size(typed(chance, text)) == wanted == size(str(wanted)), text


@pytest.mark.parametrize("seed", SEEDS)
def test_a_duration_is_the_sum_of_its_parts(seed: int):
    chance = random.Random(seed)
    units = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}
    for _ in range(100):
        chosen = chance.sample(list(units), chance.randint(1, 5))
        parts = {unit: chance.randrange(1000) for unit in units if unit in chosen}
        text = chance.choice(("", " ")).join(f"{number}{unit}" for unit, number in parts.items())
        wanted = sum(number * units[unit] for unit, number in parts.items()) / 1000
        assert duration(typed(chance, text)) == wanted == duration(str(wanted)), text


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("parser", "kind"), [(boolean, bool), (size, int), (duration, float)])
def test_any_text_gives_a_value_or_the_same_refusal(parser, kind: type, seed: int):
    """The refusal never depends on the text, so it cannot show a secret."""
    chance = random.Random(seed)
    pieces = [*"0159.,-+e smhdkgbiy\n\0\u212a\u0130\u0663\udcff", "ms", "on", "9" * 18]
    refusals = set()
    for _ in range(500):
        try:
            value = parser("".join(chance.choices(pieces, k=chance.randrange(6))))
        except ValueError as allowed:
            refusals.add(str(allowed))
        else:
            assert type(value) is kind
            assert 0 <= value < float("inf")
    assert len(refusals) == 1
