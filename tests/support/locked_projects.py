"""Copies an example project whose lock file has a placeholder for the address of the default index."""

import shutil
from pathlib import Path

from rmqcluster.tasks.application.lock_formats import DEFAULT_INDEX_HOSTS


def copy_locked(example: Path, place: Path) -> Path:
    shutil.copytree(example, place, dirs_exist_ok=True)
    for lock in (*place.glob("uv.lock"), *place.glob("pylock.toml")):
        lock.write_text(lock.read_text().replace("DEFAULT-INDEX", f"https://{DEFAULT_INDEX_HOSTS[0]}/simple"))
    return place
