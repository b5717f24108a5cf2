"""Which volumes fit a `.env`, and whose cookie it gets. Each letter is a cookie, and "" a volume that was not read."""

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.deploy.swarm.deploy.reclaim import MemberVolume, common_cookie, mismatch
from rmqcluster.errors import ConfigurationError


def volumes(contents):
    return [MemberVolume("a volume", tuple(map(Secret, held)), "" if held else "no answer") for held in contents]


@pytest.mark.parametrize("contents", [[], [""], ["n"], ["o", "n", "n"], ["oon"]])
def test_new_stacks_and_unfinished_rotations_start(contents):
    assert mismatch("fog", Secret("n"), volumes(contents)) is None


@pytest.mark.parametrize("contents", [["o"], ["", "o", "x"]])
def test_volumes_of_another_env_file_are_refused(contents):
    refusal = mismatch("fog", Secret("n"), volumes(contents))

    assert "up --reclaim-volumes" in refusal
    assert refusal.count("a volume") == 1


@pytest.mark.parametrize("contents", [["o"], ["x", "o", "o"], ["", "o", "oon"]])
def test_the_cookie_of_most_volumes_is_reclaimed(contents):
    assert common_cookie(volumes(contents)) == Secret("o")


@pytest.mark.parametrize(
    ("contents", "words"), [([], "nothing to reclaim"), (["o", "x"], "cookie 2"), (["x", "", ""], "no answer")]
)
def test_no_cookie_is_guessed(contents, words):
    with pytest.raises(ConfigurationError, match=words):
        common_cookie(volumes(contents))
