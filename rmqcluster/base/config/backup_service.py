"""The variables that `up` sets for the backup service. Operators never do, so the manual does not list them.

The service also gets the `BACKUP_` settings of `table.py` under their own names. As every command does, it needs the
members' names, their cookie and TLS files, and the administrator's account, but not Redis. It saves the task database
if it has the settings with which a scheduler reaches that.
"""

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import Section

_supplied = Section([])

IDENTITY = _supplied.secret("BACKUP_IDENTITY", None, str)
"""required; the points' age identity, and never the directory's"""
SEALED_DIRECTORY = _supplied.shown("BACKUP_SEALED_DIRECTORY", None, parse.absolute_path)
"""the file with the cluster's directory as ciphertext; it is read again for each point"""
VOLUME = _supplied.shown("BACKUP_VOLUME", "/var/lib/rmqcluster/points", parse.absolute_path)
"""the directory of the local volume, which gets the points unless BACKUP_TO is set"""
HOST = _supplied.shown("BACKUP_HOST", None, parse.pattern(r"[A-Za-z0-9_.:-]{1,128}", "a host name"))
"""the name of this instance's host, which stays the same across restarts; by default this machine's"""
PEERS = _supplied.shown("BACKUP_PEERS", None, parse.pattern(r"[A-Za-z0-9_.,-]{1,512}", "host names, with commas"))
"""the names that resolve to all instances, which copy each other's local points; by default the members' hosts"""
