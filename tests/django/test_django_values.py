"""Django's tasks take whatever its own backends take."""

from django.db.models import IntegerChoices, TextChoices
from django.utils.safestring import SafeString

from rmqcluster.tasks.protocol.functions import payload_of
from rmqcluster.tasks.protocol.values import arguments_of
from tests.django.django_rig import configured, total


def test_choices_and_safe_strings_arrive_as_plain_values_and_no_entry_is_lost():
    from rmqcluster.django import calls, records

    sent = [TextChoices("Status", "NEW").NEW, IntegerChoices("Size", "S").S, SafeString("a"), {1: True, "1": 0.5}]
    with configured():
        function = calls.function_of(total, {})
        payload = payload_of(function, [calls.call_of(calls.new_result(total, sent, {}))], {})
    assert repr(arguments_of(function, payload)[1]["call"]["args"]) == repr(["NEW", 1, "a", {1: True, "1": 0.5}])
    assert records._call_of({"payload": payload})["args"] == sent
