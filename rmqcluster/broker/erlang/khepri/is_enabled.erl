%% Tells whether this broker keeps its metadata in Khepri. It also works on releases without Khepri.
fun() ->
    _ = code:ensure_loaded(rabbit_khepri),
    erlang:function_exported(rabbit_khepri, is_enabled, 0) andalso rabbit_khepri:is_enabled()
end.
