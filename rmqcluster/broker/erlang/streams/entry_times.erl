%% Tells when a stream has received its entries, which AMQP does not deliver. It reads only the headers of chunks, on
%% the stream's leader. Start is an offset, `first`, or {timestamp, Milliseconds}.
%% A row has the first offset of each second, and that second. `next` is the first offset that the rows do not cover.
fun(VHost, Name, Start, ChunksMax) ->
    {ok, Queue} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
    {ok, Writer} = rabbit_stream_coordinator:writer_pid(map_get(name, amqqueue:get_type_state(Queue))),
    Counter = {rmqcluster_entry_times, self()},
    {ok, Opened} = osiris:init_reader(Writer, Start, {Counter, []}),
    Walk = fun Again(Log, Left, Rows) ->
        case {Left > 0 andalso osiris_log:read_header(Log), Rows} of
            {{ok, #{timestamp := Time}, Next}, [[_, Second] | _]} when Time div 1000 =:= Second ->
                Again(Next, Left - 1, Rows);
            {{ok, #{timestamp := Time, chunk_id := Offset}, Next}, _} ->
                Again(Next, Left - 1, [[Offset, Time div 1000] | Rows]);
            {{end_of_stream, Ended}, _} -> {Ended, Rows};
            {false, _} -> {Log, Rows}
        end
    end,
    {Last, Found} = try Walk(Opened, ChunksMax, []) after osiris_counters:delete(Counter) end,
    NextOffset = osiris_log:next_offset(Last),
    osiris_log:close(Last),
    #{rows => lists:reverse(Found), next => NextOffset}
end.
