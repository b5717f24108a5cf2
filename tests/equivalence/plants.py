"""Bugs that are planted in the Erlang of a running broker, to show that generated programs would expose them."""

import base64
import re
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count

from rmqcluster.broker.erlang import DIRECTORY
from rmqcluster.broker.erlang.modules import Modules
from tests.equivalence.generator import generate

# A module that is not loaded under this name would be a bug that nothing calls.
RELOAD = """
    Split = fun Again([]) -> []; Again(Tokens) ->
        {Form, [Dot | Rest]} = lists:splitwith(fun(Token) -> element(1, Token) =/= dot end, Tokens),
        [element(2, erl_parse:parse_form(Form ++ [Dot])) | Again(Rest)] end,
    {ok, All, _} = erl_scan:string(binary_to_list(base64:decode("SOURCE"))),
    {ok, Name, Beam} = compile:forms(Split(All), [return_errors, no_ssa_opt]),
    true = erlang:module_loaded(Name),
    code:purge(Name),
    {module, Name} = code:load_binary(Name, "", Beam).
"""


@dataclass(frozen=True)
class Plant:
    name: str
    file: str
    right: str
    wrong: str
    needs: tuple  # Only to save time, a program is tried only if its text matches each of these patterns.

    @property
    def source(self):
        return (DIRECTORY / self.file).read_text()

    def programs(self):
        """Yields pairs of a name and a program, without end."""
        for seed in count(1):
            text = repr(program := generate(seed))
            if all(re.search(pattern, text) for pattern in self.needs):
                yield f"seed {seed}", program

    @contextmanager
    def planted(self, cluster):
        _load(cluster, self.source.replace(self.right, self.wrong))
        try:
            yield
        finally:
            _load(cluster, self.source)


def _load(cluster, source):
    renamed = Modules("rmqcluster_queue_types", "rmqcluster_deliveries").renamed(source)
    for number in cluster.numbers:
        cluster.ctl(number, "eval", RELOAD.replace("SOURCE", base64.b64encode(renamed.encode()).decode()))


PLANTS = [
    Plant(
        "a commit succeeds although a message was refused",
        "queue_types/rmqcluster_transactions.erl",
        "setelement(transaction(), Released, failed)",
        "Released",
        # Only a later policy gives `reject-publish` and a small limit to a quorum queue.
        (
            "Tx.Select",
            r"Declare\('..', 'q1'[^)]*\).*Policy\('p-q1'[^)]*'reject-publish'.*'q1', count=\d+[^)]*one_by_one",
        ),
    ),
    Plant(
        "a consumer may join an exclusive one",
        "queue_types/rmqcluster_exclusive.erl",
        "IsExclusive orelse lists:keymember(argument(), 1, Arguments)",
        "IsExclusive",
        (r"Consume\([^)]*exclusive=True.*Consume\(",),
    ),
    Plant(
        "a queue with messages counts as empty",
        "queue_types/rmqcluster_deletion.erl",
        "maps:get(num_messages, Overview) > 0",
        "maps:get(num_messages, Overview) < 0",
        ("Publish.*if_empty",),
    ),
    Plant(
        "a global prefetch is ignored",
        "queue_types/rmqcluster_prefetch.erl",
        "prefetch_count = lower(Own, Count)}",
        "prefetch_count = Own}",
        (r"'prefetch_count': [123], 'global_qos': True\}\), Consume",),
    ),
    Plant(
        "a new queue ignores its policy's reject-publish-dlx",
        "shared/rmqcluster_untyped.erl",
        'AsClassic =:= <<"reject-publish-dlx">> orelse',
        "false orelse",
        (r"Policy\([^)]*dead-letter-exchange[^)]*reject-publish-dlx",),
    ),
    Plant(
        "a late policy for classic queues loses its dead-letter exchange",
        "shared/rmqcluster_untyped.erl",
        "not_empty(maps:merge(Kept, Wanted))",
        'not_empty(maps:merge(Kept, maps:remove(<<"dead-letter-exchange">>, Wanted)))',
        (r"Declare\('..', 'q1'[^)]*\), Policy\('p-q1'[^)]*dead-letter-exchange[^)]*(queue-mode|classic_queues)",),
    ),
    Plant(
        "a declaration does not postpone a queue's expiry",
        "shared/rmqcluster_expiry.erl",
        "andalso lifetime(Queue) =/= undefined",
        "andalso lifetime(Queue) =:= never",
        (r"Delay\(",),
    ),
    Plant(
        "a declaration is answered while another client is still creating the queue",
        "queue_types/rmqcluster_creation.erl",
        "rmqcluster_ra:counter(RaName, last_index, 0) =:= 0 andalso",
        "false andalso",
        (r"Crowd\([^)]*clients=12[^)]*apart_ms",),
    ),
    Plant(
        "priorities above a queue's maximum count",
        "shared/rmqcluster_priorities.erl",
        "min(Priority, Maximum)",
        "Priority",
        ("'x-max-priority': [135][,}]", "'priority': (9|35|255)"),
    ),
    Plant(
        "a message is dropped after 20 deliveries",
        "deliveries/rmqcluster_deliveries_plan.erl",
        '#{<<"delivery-limit">> => 1000000000}',
        '#{<<"delivery-limit">> => 20}',
        (r"Publish.*Retry\([^)]*'(reject|close)', count=25",),
    ),
]
