"""What rmqcluster once provisioned and is no longer configured: distinguished from what operators created, and removed.

The cluster's own record of the provisioning lists the accounts, permissions and queues that came from it. An account
has the tag `rmqcluster` as well, so that one which an operator created later under the same name is left alone.
"""

from collections.abc import Mapping
from typing import Any

TAG = "rmqcluster"
REMOVE_SECONDS = 60.0
Thing = tuple[str, str, str]  # account, permission or queue; its virtual host; the name of the account or queue

# `Found` of one inspection: the stamp of the last provisioning, and which of all those things exist.
EXPRESSION = """
Known = case rabbit_runtime_parameters:value_global(rmqcluster) of Record when is_list(Record) -> Record; _ -> [] end,
Exists = fun
    ([<<"account">>, _, Name]) -> {ok, User} = rabbit_auth_backend_internal:lookup_user(Name),
        lists:member(rmqcluster, internal_user:get_tags(User));
    ([<<"permission">>, VHost, Name]) -> [] =/= rabbit_auth_backend_internal:list_user_vhost_permissions(Name, VHost);
    ([<<"queue">>, VHost, Name]) -> rabbit_amqqueue:exists(rabbit_misc:r(VHost, queue, Name)) end,
Provisioned = [proplists:get_value(<<"stamp">>, Known, <<>>),
    [One || One <- case proplists:get_value(<<"made">>, Known) of L when is_list(L) -> L; _ -> [] end,
        true =:= (catch Exists(One))]],
"""

# Removes things, and answers with those that stay: queues that hold messages or are in use, and streams.
# RabbitMQ deletes a stream even if it is asked to delete only an empty one, and its count of messages lags.
# A quorum queue without a leader reports itself empty, so its majority is asked; `delete` itself checks a classic one.
REMOVE = """
_ = code:ensure_loaded(rabbit_fifo),
By = <<"rmqcluster">>,
Remove = fun
    ([<<"account">>, _, Name]) -> rabbit_auth_backend_internal:delete_user(Name, By);
    ([<<"permission">>, VHost, Name]) -> rabbit_auth_backend_internal:clear_permissions(Name, VHost, By);
    ([<<"queue">>, VHost, Name]) ->
        {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
        true = amqqueue:get_type(Q) =/= rabbit_stream_queue,
        IsQuorum = amqqueue:get_type(Q) =:= rabbit_quorum_queue,
        _ = [begin
            true = erlang:function_exported(rabbit_fifo, query_messages_total, 1),
            {ok, 0, _} = ra:consistent_query(amqqueue:get_pid(Q), {rabbit_fifo, query_messages_total, []}, 5000),
            {ok, 0, 0} = rabbit_amqqueue:stat(Q) end || IsQuorum],
        {ok, _} = rabbit_amqqueue:delete(Q, not IsQuorum, not IsQuorum, By) end,
Things = %s,
Kept = [One || One <- Things, try _ = Remove(One), false catch _:_ -> true end],
Record = rabbit_runtime_parameters:value_global(rmqcluster),
Made = proplists:get_value(<<"made">>, Record, []) -- (Things -- Kept),
_ = rabbit_runtime_parameters:set_global(rmqcluster, lists:keystore(<<"made">>, 1, Record, {<<"made">>, Made}), By),
base64:encode(iolist_to_binary(rabbit_json:encode(Kept)))."""


def configured(document: Mapping[str, Any]) -> frozenset[Thing]:
    """What an import of these definitions creates."""
    return frozenset(
        [("account", "", str(row["name"])) for row in document["users"]]
        + [("permission", str(row["vhost"]), str(row["user"])) for row in document["permissions"]]
        + [("queue", str(row["vhost"]), str(row["name"])) for row in document.get("queues", ())]
    )


def read(rows: Any) -> frozenset[Thing]:
    """Things from the broker's JSON. Raises ValueError or TypeError for another shape."""
    return frozenset((str(kind), str(vhost), str(name)) for kind, vhost, name in rows)


def beyond(there: frozenset[Thing], wanted: frozenset[Thing]) -> list[Thing]:
    """What exists and is not wanted; an account's permissions go with it and are not listed."""
    left = there - wanted
    return sorted(one for one in left if one[0] != "permission" or ("account", "", one[2]) not in left)


def in_words(thing: Thing) -> str:
    kind, vhost, name = thing
    return {"account": f"account {name}", "permission": f"permissions of {name} in {vhost}"}.get(
        kind, f"queue {vhost} {name}"
    )
