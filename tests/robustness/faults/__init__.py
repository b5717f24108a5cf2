"""The list of faults, in the order in which they strike a long-lived cluster.

Each is a function that causes it and asserts what is particular to it. The validator asserts what holds for all.
"""

from robustness.driver import Hosts, Links, Processes, SwarmHosts
from robustness.scene import Fault

from . import coordinator, damage, members, monitor, network, streams, swarm

FAULTS = (
    Fault(monitor.e8_the_master_is_lost, proves=("L3",), in_chaos=True),
    Fault(coordinator.c2_redis_is_flushed, proves=("S3",), in_chaos=True),
    Fault(members.b2_h4_a_member_returns_with_an_empty_disk, proves=("S4", "S11", "L2"), in_chaos=True),
    Fault(network.d1_a_host_loses_its_power, (Hosts,), proves=("S8", "L3")),
    Fault(members.b4_h1_all_members_and_redis_are_killed, proves=("S1", "S8")),
    Fault(network.d1_a_host_is_cut_off, (Hosts,), proves=("S8", "L6")),
    Fault(members.b10_a_member_is_stopped, proves=("S6",)),
    Fault(coordinator.c7_redis_hangs_for_longer_than_the_ttl, proves=("S3", "S7"), in_chaos=True),
    Fault(members.k31_a_member_hangs_until_it_is_given_up, proves=("L2",), in_chaos=True),
    Fault(monitor.e1_the_lease_holder_is_lost, proves=("S12",), in_chaos=True),
    Fault(members.b7_a_broker_crashes_again_and_again, (Processes,), proves=("L2",)),
    Fault(network.d3_only_a_member_without_peers_reaches_redis, (Links,), proves=("S7",)),
    Fault(members.b1_a_member_restarts_without_redis, proves=("S3",), in_chaos=True),
    Fault(streams.b18_a_streams_replica_starts_during_an_election, (Processes,), proves=("L2",)),
    Fault(damage.b19_a_log_is_damaged, (Processes,), proves=("S2", "S4")),
    Fault(members.g1_a_disk_alarm, (Processes,)),
    Fault(monitor.e2_the_lease_holder_sleeps_past_its_lease, (Processes,), proves=("S12",)),
    Fault(members.b3_all_stop_in_order_and_start_in_any, proves=("S6",)),
    Fault(network.d4_one_direction_between_two_members_drops, (Links,)),
    Fault(monitor.e6_a_member_stays_away, proves=("S14",), in_chaos=True),
    Fault(coordinator.k18_rights_are_forged_and_a_member_dies, proves=("S13",), in_chaos=True),
    Fault(members.b5_all_are_killed_and_one_stays_away, proves=("S8", "S14")),
    Fault(network.e3_the_lease_holder_is_cut_off_from_its_peers, (Links,), proves=("S12",)),
    Fault(members.a9_a_member_is_killed_and_returns_at_once, in_chaos=True),
    Fault(coordinator.c1_redis_is_down_for_long, proves=("S3",)),
    Fault(network.d2_a_member_is_cut_off_from_its_peers_alone, (Links,)),
    Fault(monitor.e5_a_supervisor_hangs_and_its_broker_runs, (Processes,), proves=("S7",)),
    Fault(members.b8_a_supervisor_is_killed_while_its_broker_hangs, (Processes,)),
    Fault(coordinator.c3_redis_is_restarted, proves=("S1", "S3"), in_chaos=True),
    Fault(network.d3_only_the_minority_reaches_redis, (Links,), proves=("S7",)),
    Fault(monitor.e4_the_lease_holder_dies_with_an_operation_to_do),
    Fault(streams.b18_a_streams_writer_starts_during_an_election, (Processes,), proves=("L2",)),
    Fault(members.g1_a_memory_alarm, (Processes,)),
    Fault(network.d6_one_member_does_not_reach_redis, (Links,), proves=("S7",)),
    Fault(coordinator.c11_redis_sends_no_notifications),
    Fault(network.b4_all_hosts_lose_their_power, (Hosts,), proves=("S8",)),
    Fault(damage.b19_the_feature_flags_are_zeroed, (Processes,), proves=("S2", "S4")),
    Fault(network.d7_a_link_flaps, (Links,)),
    Fault(monitor.e9_a_member_comes_and_goes, proves=("L2",)),
    Fault(network.d1_clients_are_led_past_a_host_that_is_cut_off, (Links,)),
    Fault(monitor.h6_the_operator_moves_the_leaders),
    Fault(swarm.x3_an_update_that_fails_is_rolled_back, (SwarmHosts,)),
    Fault(swarm.c3_the_host_of_redis_loses_its_power, (SwarmHosts,), proves=("S3",)),
    Fault(swarm.x5_a_members_label_moves_to_another_host, (SwarmHosts,)),
    Fault(swarm.d1_the_host_of_redis_is_cut_off, (SwarmHosts,)),
    Fault(swarm.x1_names_resolve_after_all_hosts_lost_their_power, (SwarmHosts,), proves=("S8",)),
)
