%% The part of the meter that reports the state of the shovels and federation links on this broker.
-module(rmqcluster_meter_links).
-export([read/1, defined_shovels/0, defined_federation_links/0, reason/1]).
-import(rmqcluster_meter_tools, [text/1, grouped/1]).

%% Returns each link as {{Type, VHost, Name}, running | {Reason, Reply}}. Errors has the shovels' last failures, since a
%% shovel's status no longer shows its failure once it tries again.
read(Errors) ->
    [shovel(element(1, Row), element(3, Row), Errors) || Row <- status(rabbit_shovel_status)]
        ++ [federation(maps:from_list(Link)) || Link <- status(rabbit_federation_status)].

%% Returns the links that a plugin's status server lists, or [] if the plugin does not run.
status(Server) -> case whereis(Server) of undefined -> []; _ -> gen_server:call(Server, status, 1000) end.

%% Returns all shovels that are defined. One that has given up has no status, and is found only this way.
defined_shovels() ->
    [{shovel, text(proplists:get_value(vhost, Row)), text(proplists:get_value(name, Row))}
        || Row <- rabbit_runtime_parameters:list_component(<<"shovel">>)].

%% Returns an entry for each federation link that should exist: one for each upstream of each federated exchange and
%% queue. A link that has ended for good has no status either. Those with the same policy have the same upstreams, so
%% only the first of them is looked up.
defined_federation_links() ->
    Upstreams = grouped([{proplists:get_value(vhost, Row), proplists:get_value(name, Row)}
        || is_pid(whereis(rabbit_federation_status)),
           Row <- rabbit_runtime_parameters:list_component(<<"federation-upstream">>)]),
    [{federation, text(VHost), text(Name)} || {VHost, Names} <- maps:to_list(Upstreams),
        [First | _] = SamePolicy <- maps:values(grouped([{rabbit_policy:name(Resource), Resource}
            || Resource <- federated(VHost)])),
        Name <- Names, rabbit_federation_upstream:for(First, Name) =/= [], _ <- SamePolicy].

%% Returns the federated exchanges and queues of a vhost.
federated(VHost) ->
    [Exchange || is_pid(whereis(rabbit_federation_exchange_link_sup_sup)), Exchange <- rabbit_exchange:list(VHost),
        rabbit_federation_exchange:active_for(Exchange) =/= none]
    ++ [Queue || is_pid(whereis(rabbit_federation_queue_link_sup_sup)), Queue <- rmqcluster_queue_records:up(VHost),
        lists:member(amqqueue:get_type(Queue), [rabbit_classic_queue, rabbit_quorum_queue]),
        rabbit_federation_queue:active_for(Queue)].

%% Converts a shovel's status. A static shovel, from the configuration file, has an atom as its name and no vhost.
shovel(Static, Status, Errors) when is_atom(Static) -> shovel({<<>>, Static}, Status, Errors);
shovel({VHost, Name} = Shovel, Status, Errors) ->
    {{shovel, text(VHost), text(Name)}, case Status of
        {running, _} -> running;
        {terminated, Reason} -> reason(Reason);
        _ -> maps:get(Shovel, Errors, {<<>>, <<>>})
    end}.

federation(#{vhost := VHost, upstream := Upstream, status := Status} = Link) ->
    {{federation, text(VHost), text(Upstream)}, case Status of
        running -> running;
        _ -> reason(maps:get(error, Link, []))
    end}.

%% Turns a link's error into {Reason, Reply}, two texts that are safe to show.
%% An error term may hold the link's whole configuration, including its password. So only its atoms, the replies of a
%% broker and the plugins' own phrases are kept. A reply may name an account, so Reason has only its code.
reason([Character | _] = Phrase) when is_integer(Character) -> {joined(captured(Phrase, "^[a-z ]+$")), <<>>};
reason(Term) ->
    {Parts, Replies} = lists:unzip(lists:sublist(words(Term), 4)),
    {joined(Parts), joined(lists:append(Replies))}.

joined(Texts) -> text(iolist_to_binary(lists:join(": ", Texts))).

%% Returns the safe parts of an error term, each as {Text, Replies}.
words(Atom) when is_atom(Atom) -> [{atom_to_binary(Atom), []} || not lists:member(Atom, [error, shutdown, badmatch])];
words(Tuple) when is_tuple(Tuple), tuple_size(Tuple) =< 3 -> lists:flatmap(fun words/1, tuple_to_list(Tuple));
words(Other) ->
    Codes = "ACCESS_REFUSED|NOT_FOUND|NOT_ALLOWED|PRECONDITION_FAILED|RESOURCE_LOCKED|CONNECTION_FORCED",
    [{Code, [Reply]} || [Reply, Code] <- [captured(Other, "^(" ++ Codes ++ ") - [^@]*$")]].

%% Returns the match of a regular expression followed by its groups, or [] if Text does not match or is no text.
captured(Text, Pattern) ->
    case rmqcluster_meter_tools:attempt(fun() -> re:run(Text, Pattern, [{capture, all, binary}]) end) of
        {match, Groups} -> Groups;
        _ -> []
    end.
