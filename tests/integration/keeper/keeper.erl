%% A plugin for tests. Exchanges of the type x-keeper put each message into a Mnesia table of the member that got it.
-module(keeper).
-compile([export_all, nowarn_export_all]).

-rabbit_boot_step({keeper_table, [{mfa, {?MODULE, open, []}}, {cleanup, {?MODULE, close, []}}, {requires, pre_flight}]}).
-rabbit_boot_step({keeper_type, [
    {mfa, {rabbit_registry, register, [exchange, <<"x-keeper">>, ?MODULE]}},
    {cleanup, {rabbit_registry, unregister, [exchange, <<"x-keeper">>]}},
    {requires, rabbit_registry}, {enables, recovery}]}).
-behaviour(rabbit_exchange_type).

table() -> list_to_atom("kept_" ++ atom_to_list(node())).

%% Beside Khepri, nobody else starts Mnesia.
open() ->
    _ = mnesia:system_info(is_running) =:= no andalso mnesia:create_schema([node()]),
    ok = mnesia:start(),
    _ = mnesia:create_table(table(), [{disc_copies, [node()]}]),
    mnesia:wait_for_tables([table()], 30000).

close() -> _ = mnesia:delete_table(table()), ok.

route(_Exchange, Message, _Options) -> ok = mnesia:dirty_write({table(), make_ref(), Message}), [].

count() -> mnesia:table_info(table(), size).
deliver() -> mnesia:clear_table(table()).

description() -> [{description, <<"Keeps messages">>}].
serialise_events() -> false.
validate(_) -> ok.
validate_binding(_, _) -> ok.
create(_, _) -> ok.
delete(_, _) -> ok.
policy_changed(_, _) -> ok.
add_binding(_, _, _) -> ok.
remove_bindings(_, _, _) -> ok.
assert_args_equivalence(_, _) -> ok.
info(_) -> [].
info(_, _) -> [].
