%% Reads what a broker knows about its cluster.
-module(rmqcluster_broker_facts).
-export([read/1]).

%% Returns the members, alarms, accounts, virtual hosts and cluster ids. `ours` is rmqcluster's record of the
%% provisioning, and `queues` is the number of queues in the placeholder vhost of a founding.
%% Do not call it on a broker that has just begun to boot. The query for users loads the registry of feature flags, the
%% boot does the same, and the two deadlock (seen on 3.10.8).
read(FoundingVHost) ->
    true = is_pid(whereis(rabbit)),
    #{members => rmqcluster_metadata:members(), running => rmqcluster_metadata:running(),
      ours => parameter(<<"rmqcluster">>), broker_cluster_id => parameter(<<"internal_cluster_id">>),
      users => [proplists:get_value(user, User) || User <- rabbit_auth_backend_internal:list_users()],
      alarms => [iolist_to_binary([atom_to_binary(Resource), " ", atom_to_binary(Node)])
          || {Resource, Node} <- rmqcluster_limits:alarms()],
      vhosts => rabbit_vhost:list_names(), queues => length(rmqcluster_queue_records:up(FoundingVHost))}.

parameter(Name) ->
    case rmqcluster_parameters:value(Name) of
        not_found -> null;
        Value -> Value
    end.
