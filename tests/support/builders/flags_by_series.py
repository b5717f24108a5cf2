"""The feature flags of RabbitMQ's core that a new cluster of each series enables."""

from itertools import accumulate

_ADDED = {
    "3.10": "classic_mirrored_queue_version implicit_default_bindings maintenance_mode_status quorum_queue "
    "stream_queue user_limits virtual_host_metadata",
    "3.11": "classic_queue_type_delivery_support direct_exchange_routing_v2 feature_flags_v2 listener_records_in_ets "
    "stream_sac_coordinator_unblock_group stream_single_active_consumer tracking_records_in_ets",
    "3.12": "restart_streams",
    "3.13": "message_containers message_containers_deaths_v2 quorum_queue_non_voters stream_filtering "
    "stream_update_config_command",
    "4.0": "rabbitmq_4.0.0",
    "4.1": "rabbitmq_4.1.0",
    "4.2": "khepri_db rabbitmq_4.2.0",
    "4.3": "rabbitmq_4.3.0 track_qq_members_uids",
    "4.4": "rabbitmq_4.4.0",
}
FLAGS = dict(zip(_ADDED, accumulate((frozenset(new.split()) for new in _ADDED.values()), frozenset.union), strict=True))
