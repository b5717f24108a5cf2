"""A new field of a definition: what it needs, and that schedulers of earlier releases can still read the rest."""

import json
import re
from dataclasses import dataclass, fields
from pathlib import Path

import pytest

from rmqcluster.errors import ConfigurationError, OperationRefused
from rmqcluster.tasks.definition import Definition, of_tables
from rmqcluster.tasks.protocol.functions import TaskOptions
from rmqcluster.tasks.storage import compatibility

KNOWN_TO_8181EB3 = {
    *("run", "priority", "tier", "memory_bytes", "cpu_seconds", "wall_seconds", "processes", "retries"),
    *("backoff_seconds", "schedule", "missed", "most_at_once", "most_per_minute"),
}
MANUAL = "".join((Path(__file__).parents[2] / "docs" / page).read_text() for page in ("tasks.md", "functions.md"))
KEYS = [field.name for field in fields(Definition) if field.name != "name"]


@dataclass(frozen=True, slots=True)
class WithTrialField(Definition):
    trial: int = 0


@pytest.mark.parametrize("key", KEYS)
def test_each_field_is_checked_documented_and_an_option_of_functions(key):
    with pytest.raises(ConfigurationError, match=f"{key}: give"):
        of_tables({"report": {"run": "report", key: object()}})
    assert key in {"run", "function", *TaskOptions.__annotations__}
    assert re.search(rf"`{key}`|^(# )?{key} =", MANUAL, re.MULTILINE)


def test_a_new_field_is_stored_where_no_earlier_scheduler_fails_on_it():
    definition = WithTrialField("report", "report", trial=7)
    first, later = (
        compatibility.first_content(definition),
        compatibility.extension(definition, None, []).values["later"],
    )

    assert first.keys() == KNOWN_TO_8181EB3
    assert WithTrialField("report", **first | json.loads(later)) == definition


def test_a_database_without_extensions_refuses_a_new_field_unless_it_has_its_default():
    compatibility.refuse_later_keys(WithTrialField("report", "report"))
    with pytest.raises(OperationRefused, match=r"\[report\] trial: .*update the schedulers"):
        compatibility.refuse_later_keys(WithTrialField("report", "report", trial=7))
