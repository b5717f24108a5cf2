%% Makes a commit fail if a quorum queue has refused one of its messages, as it does if a classic queue has.
%%
%% A quorum queue that is full or out of reach refuses a message at once, while the channel is still delivering the
%% transaction. The channel notes that, but then forgets that the transaction has failed. It answers a commit only when
%% no message is unconfirmed, so a *placeholder* among those holds the answer back until the note has been looked at.
%%
%% The channel's process dictionary has `empty` or `held` once it is transactional.
-module(rmqcluster_transactions).
-export([selected/0, published/0, committed/0]).

%% Positions in the record `ch`. That of the unconfirmed messages depends on the series, so it is found by shape.
transaction() -> 4.
next_number(Channel) -> unconfirmed(Channel) - 1.
refused(Channel) -> unconfirmed(Channel) + 2.

unconfirmed(Channel) ->
    [At] = [Position || Position <- lists:seq(2, tuple_size(Channel)),
                        {rabbit_confirms, _, _} <- [element(Position, Channel)]],
    At.

placeholder(Kind) -> rabbit_misc:r(<<>>, Kind, <<"rmqcluster">>).

selected() -> get(rmqcluster_transactions) =:= undefined andalso put(rmqcluster_transactions, empty).

published() -> advance(empty, held, fun hold/1).

committed() -> advance(held, empty, fun release/1).

advance(From, To, Change) ->
    get(rmqcluster_transactions) =:= From andalso begin
        put(rmqcluster_transactions, To),
        rmqcluster_channel:change_afterwards(Change)
    end.

%% The placeholder takes the number before that of the transaction's first message, since numbers have to ascend.
hold(Channel) ->
    At = unconfirmed(Channel),
    case {element(transaction(), Channel), element(At, Channel), element(refused(Channel), Channel)} of
        {{_Messages, _Acknowledgements}, {rabbit_confirms, undefined, _} = None, []} ->
            Number = element(next_number(Channel), Channel) - 2,
            setelement(At, Channel, rabbit_confirms:insert(Number, [placeholder(queue)], placeholder(exchange), None));
        {Transaction, _, _} when is_atom(Transaction) -> Channel  % The client has made a mistake.
    end.

release(Channel) ->
    At = unconfirmed(Channel),
    {_, Unconfirmed} = rabbit_confirms:remove_queue(placeholder(queue), element(At, Channel)),
    Released = setelement(At, Channel, Unconfirmed),
    self() ! timeout,  % This has the channel answer the commit, unless it still waits for a queue.
    case {element(transaction(), Channel), element(refused(Channel), Channel)} of
        {committing, [_ | _]} -> setelement(transaction(), Released, failed);
        _ -> Released
    end.
