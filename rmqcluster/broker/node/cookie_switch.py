"""Gives running brokers another Erlang cookie. Their connections stay; only new ones need the new cookie."""

from collections.abc import Mapping, Sequence
from typing import Any

from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_VARIABLE
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.config.signatures import SIGNATURE, signer_with
from rmqcluster.broker.account import MONITOR_USER, monitor_password
from rmqcluster.broker.erlang import as_json
from rmqcluster.broker.node.remote import Remote
from rmqcluster.errors import CommandFailed

SECONDS = 45.0  # a write to Khepri gives up after 30 s
_ANSWER = "base64:encode(iolist_to_binary(rabbit_json:encode(%s)))."
_KEYRING = f'os:getenv("{KEYRING_VARIABLE}")'
# Complete or absent after a power cut, and never readable by others.
_WRITE = """
Write = fun(Path, Content) ->
    New = Path ++ ".new", _ = file:delete(New), ok = file:write_file(New, <<>>), ok = file:change_mode(New, 8#600),
    ok = file:write_file(New, Content, [sync]), ok = file:change_mode(New, 8#400), ok = file:rename(New, Path),
    {ok, Directory} = file:open(filename:dirname(Path), [read, raw, directory]),
    _ = file:sync(Directory), file:close(Directory) end,"""
_SWITCH = f"""{_WRITE}
Cookie = %s,
ok = Write(filename:join(filename:dirname({_KEYRING}), "{COOKIE_FILE}"), Cookie),
true = erlang:set_cookie(node(), binary_to_atom(Cookie, latin1))."""
# One broker switches all of them, so that a command that is killed cannot leave them with different cookies.
_ON_ALL = """
{ok, Tokens, _} = erl_scan:string(binary_to_list(%s)), {ok, Parsed} = erl_parse:parse_exprs(Tokens),
Nodes = [binary_to_atom(Name, utf8) || Name <- %s],
Said = erpc:multicall(Nodes, erl_eval, exprs, [Parsed, []], 30000),
Failed = [atom_to_binary(Node, utf8) || {Node, One} <- lists:zip(Nodes, Said), element(1, One) =/= ok],"""
_MONITOR_LOGIN = """
[User, Password] = %s,
ok = case {rabbit_auth_backend_internal:lookup_user(User),
           rabbit_auth_backend_internal:user_login_authentication(User, [{password, Password}])} of
    {{error, not_found}, _} -> ok; {_, {ok, _}} -> ok;
    _ -> rabbit_auth_backend_internal:change_password(User, Password, <<"rmqcluster">>) end,"""
# A value is a list of pairs or a map, depending on what has written it.
_SIGNED = f"""
Field = <<"{SIGNATURE}">>,
Pairs = fun(Map) when is_map(Map) -> maps:to_list(Map); (List) when is_list(List) -> List; (_) -> [] end,
Signed = [[rabbit_data_coercion:to_binary(proplists:get_value(name, Row)), Signature]
    || Row <- rabbit_runtime_parameters:list_global(), {{Key, Signature}} <- Pairs(proplists:get_value(value, Row)),
       Key =:= Field, is_binary(Signature)],"""
_RENEW = """
[rabbit_runtime_parameters:set_global(Name,
     if is_map(Value) -> Value#{Field => New}; true -> lists:keystore(Field, 1, Value, {Field, New}) end,
     <<"rmqcluster">>)
 || [Name, Old, New] <- %s, Value <- [rabbit_runtime_parameters:value_global(binary_to_atom(Name, utf8))],
    lists:member({Field, Old}, Pairs(Value))],"""


class CookieSwitch:
    """Each method logs in with `cookie`, and raises CommandFailed, which shows no cookie."""

    def __init__(self, settings: Settings, environment: Mapping[str, str], secret: Sequence[Secret]) -> None:
        self._remote = Remote(settings, environment, secret)

    def has_keyring(self, node: str, cookie: Secret) -> bool:
        """Does its supervisor follow a rotation? That of an earlier release does not."""
        return self._evaluate(node, cookie, _ANSWER % f"{_KEYRING} =/= false") is True

    def write_keyring(self, node: str, cookie: Secret, listed: Sequence[Secret]) -> None:
        content = as_json("".join(f"{one.value}\n" for one in listed))
        self._evaluate(node, cookie, f"{_WRITE} ok = Write({_KEYRING}, {content}), {_ANSWER % 'null'}")

    def switch(self, nodes: Sequence[str], cookie: Secret, new: Secret) -> None:
        program = _ON_ALL % (as_json(_SWITCH % as_json(new.value)), as_json(list(nodes)))
        if failed := self._evaluate(nodes[0], cookie, program + _ANSWER % "Failed"):
            raise CommandFailed(f"{', '.join(failed)} did not take the new cookie; is its disk full? Run this again")

    def set_monitor_password(self, node: str, cookie: Secret) -> None:
        login = as_json([MONITOR_USER, monitor_password(cookie).value])
        self._evaluate(node, cookie, _MONITOR_LOGIN % login + _ANSWER % "null")

    def sign_parameters_again(self, node: str, cookie: Secret, accepted: Sequence[Secret]) -> None:
        """The global parameters that one of the `accepted` cookies has signed."""
        renewals = []
        for name, old in self._evaluate(node, cookie, _SIGNED + _ANSWER % "Signed"):
            if (new := signer_with((cookie, *accepted), name).renewed(old)) not in (None, old):
                renewals.append([name, old, new])
        if renewals:
            self._evaluate(node, cookie, _SIGNED + _RENEW % as_json(renewals) + _ANSWER % "null")

    def _evaluate(self, node: str, cookie: Secret, expression: str) -> Any:
        return self._remote.evaluate(node, cookie, expression, SECONDS)
