"""Erlang expressions that inspect and change the replicas of queues and metadata, and their answers."""
