"""A long plan is cut, unless the operator has to agree to removals in it."""

import pytest

from rmqcluster.deploy.rollout.model import DefinitionsPlan
from rmqcluster.deploy.rollout.text import LINES_MAX, definitions_text

ROWS = tuple({"action": "remove", "cause": "leftover", "text": f"leftover: q{n}"} for n in range(LINES_MAX + 2))


@pytest.mark.parametrize("removes", [True, False])
def test_every_row_that_is_removed_is_shown(removes):
    text = definitions_text(DefinitionsPlan(rows=ROWS, removes=removes))

    assert (ROWS[-1]["text"] in text, "and 2 more" in text) == (removes, not removes)
