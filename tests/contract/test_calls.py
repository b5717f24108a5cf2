"""The functions that we call or trace, and the records that we define ourselves."""

import os
import re

import pytest

from rmqcluster.broker.version import find_scripts
from scripts import xref
from tests.contract.broker import SOURCES

pytestmark = [pytest.mark.release, pytest.mark.xdist_group("contract")]


@pytest.mark.erlang
def test_every_function_that_we_call_exists_or_is_guarded(tmp_path):
    scripts = find_scripts(os.environ)
    xref.write_modules(tmp_path)

    assert xref.problems(xref.undefined_calls(tmp_path, scripts), xref.guarded_calls(scripts.version)) == []


def test_amqp_methods_have_the_fields_of_our_records(broker):
    records = re.findall(r"-record\('(\w+\.\w+)', \{(.*?)\}\)", "".join(SOURCES))
    ours = {method: fields.split(", ") for method, fields in records}
    code = "maps:from_list([{M, rabbit_framing_amqp_0_9_1:method_fieldnames(binary_to_atom(M))} || M <- Methods])"

    assert ours
    assert broker.value(code, Methods=list(ours)) == ours


def test_the_functions_that_show_a_need_for_a_queue_can_be_traced(broker):
    assert broker.value("rmqcluster_janitor_demand:trace([node()]), rmqcluster_janitor_demand:trace([]), true")


def test_the_functions_that_show_a_rejected_mqtt_publisher_can_be_traced(broker):
    code = """rmqcluster_janitor_clients:trace_rejections(),
              [F || {M, F} <- [{rabbit_mqtt_processor, handle_down}, {rabbit_mqtt_confirms, reject}],
                  erlang:trace_info({M, F, 2}, meta) =/= {meta, self()}]"""

    assert broker.value(code) == []
