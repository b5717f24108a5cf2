from rmqcluster.broker.node.boot_progress import BootProgress


def test_a_repeated_attempt_is_no_progress():
    progress = BootProgress()
    progress.hear("10:00:01.5 [info] <0.254.0> Peer discovery: retrying, 29 left", 1.0)
    progress.hear("10:00:09.1 [info] <0.260.0> Peer discovery: retrying, 9 left", 2.0)
    assert progress.at == 1.0
    progress.hear("10:00:12.0 [info] <0.254.0> Running boot step recovery", 3.0)
    assert progress.at == 3.0
