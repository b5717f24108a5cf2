"""Erlang that makes a vhost of a real broker recover again, for ever or slowly."""

from rmqcluster.broker.erlang import as_json


def crash(vhost: str) -> str:
    """Kills its message store, so that RabbitMQ recovers it from its files."""
    return f"exit(rabbit_vhost_msg_store:vhost_store_pid({as_json(vhost)}, msg_store_persistent), kill)"


def hang(vhost: str) -> str:
    """Its recovery opens a pipe that nobody writes to. The pipe is then removed, so that the next boot works."""
    pipe = f'filename:join([rabbit_vhost:msg_store_dir_path({as_json(vhost)}), "msg_store_persistent", "9999.rdq"])'
    workers = "[Pid || {_, Pid, _, _} <- supervisor:which_children(worker_pool_sup)]"
    opening = "{current_function, {prim_file, open_nif, 2}}"
    return (
        f'Pipe = unicode:characters_to_list({pipe}), "" = os:cmd("mkfifo " ++ Pipe), {crash(vhost)}, '
        f"Blocked = fun() -> [Pid || Pid <- {workers}, process_info(Pid, current_function) =:= {opening}] end, "
        "Await = fun Again(Before) -> timer:sleep(500), Now = Blocked(), "
        "case Now -- (Now -- Before) of [] -> Again(Now); _ -> ok end end, "
        "Await([]), ok = file:delete(Pipe)"
    )


# The pool hands out one worker for each file of the store.
SLOW_DOWN = "ok = sys:install(worker_pool, {slow, fun(State, _, _) -> timer:sleep(200), State end, none})"
SPEED_UP = "ok = sys:remove(worker_pool, slow, infinity)"
