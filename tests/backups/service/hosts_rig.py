"""Instances of the backup service on several hosts, whose local volumes are joined by real connections."""

import socket
from contextlib import ExitStack

from rmqcluster.backups.service.copies import VolumeCopies
from rmqcluster.backups.service.peers import VolumePeers
from rmqcluster.backups.storing.points import aside, point_list
from rmqcluster.destinations.directory import DirectoryDestination
from rmqcluster.destinations.directory_storage import DirectoryStorage
from tests.backups.service.rig import World


class Hosts(World):
    def __init__(self, directory, monkeypatch):
        super().__init__(directory / "unused", monkeypatch)
        self.directory = directory
        self.running = {}
        with ExitStack() as stack:
            servers = {host: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for host in "abc"}
            self.addresses = {host: server.getsockname() for host, server in servers.items()}
        self.names = list(self.addresses.values())

    def peers(self, host, key=None):
        key = key or self.settings.key
        return VolumePeers(host, key, self.directory / host, self.addresses[host], lambda: self.names)

    def boot(self, *hosts):
        def new_copies(settings, access):
            return VolumeCopies(settings, self.peers(settings.host), access.needed_stamps, lambda: self.now)

        for host in hosts:
            (self.directory / host).mkdir(exist_ok=True)
            volume = DirectoryDestination(self.directory / host)
            self.running[host] = self.start(host, new_copies, destination=volume, local_limit_bytes=2**30)

    def lose(self, host):
        service = self.running.pop(host)
        del self.due[service]
        service._copies.close()

    def listed(self, hosts):
        volumes = [DirectoryStorage(self.directory / host) for host in hosts]
        return point_list.read([*volumes, *aside.in_volumes(volumes)], self.settings.key).points

    def numbers(self, hosts):
        return [point.summary.number for point in self.listed(hosts)]
