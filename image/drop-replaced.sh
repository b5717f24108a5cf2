#!/bin/sh
# Removes each of rmqcluster's libraries that the application has installed too. One process imports both, and
# rmqcluster's come first, so tasks would otherwise run on another version than the one that they were tested with.
set -eu

python3 -I - <<'END'
import re, shutil
from importlib.metadata import distributions

def by_name(place):
    return {re.sub(r"[-_.]+", "-", one.name).lower(): one for one in distributions(path=[place])}

ours, theirs = by_name("/opt/rmqcluster"), by_name("/opt/packages")
for name in ours.keys() & theirs.keys() - {"rmqcluster"}:
    for top in {file.parts[0] for file in ours[name].files} - {"..", "__pycache__"}:
        path = ours[name].locate_file(top)
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink(missing_ok=True)
END
