"""Has moved to `operate/backup/blob.py`."""

from rmqcluster.operate.backup.blob import Blob as Blob
