"""Inspects and changes the replicas of queues, streams and metadata, with Erlang expressions that brokers evaluate."""
