#!/bin/sh
# Becomes PostgreSQL, unless it would start empty beside a database that is in the volume already. The images keep each
# major version in a directory of its own, so a new one would not notice the old data.
set -eu

volume=${POSTGRES_VOLUME:-/var/lib/postgresql}
: "${PGDATA:?the image names no directory for its data}"
readonly UNFINISHED=.rmqcluster-first-start

refuse_other_databases() {
  for one in "$volume" "$volume"/* "$volume"/*/*; do
    case $one in *"$UNFINISHED" | *.new) continue ;; esac # interrupted first starts, the latter of an earlier stand-in
    if [ -d "$one" ] && [ ! -x "$one" ] && [ "${one##*/}" != lost+found ]; then
      echo "$one belongs to another user and may hold a database. Put the old POSTGRES_IMAGE back" >&2
      exit 78
    elif [ -s "$one/PG_VERSION" ]; then
      echo "$one holds a database of PostgreSQL $(cat "$one/PG_VERSION"), and this image would start empty in $PGDATA." \
        "Put the old POSTGRES_IMAGE back. Once that runs, up with the new one prints how to move the data" >&2
      exit 78
    fi
  done
}

# Only where nothing is in the way: rmdir fails on a directory with files, a mount point and a link.
can_initialise_aside() {
  command -v docker-ensure-initdb.sh >/dev/null && [ -z "${POSTGRES_INITDB_WALDIR:-}" ] &&
    { [ ! -e "$data" ] && [ ! -L "$data" ] || rmdir "$data" 2>/dev/null; }
}

# The image's entrypoint initialises in place and takes any PG_VERSION for a finished database, so an interruption would
# be permanent. No client can reach the directory under its other name, which makes it safe to remove.
initialise_aside() {
  trap 'exit 1' INT TERM # as PID 1 it would ignore them
  aside=$data$UNFINISHED
  rm -rf "$aside"
  PGDATA=$aside docker-ensure-initdb.sh "$@" -c "data_directory=$aside"
  sync "$aside/pg_hba.conf"
  mv "$aside" "$data"
  sync "${data%/*}/" # the new name is on disk before the first client writes
}

data=${PGDATA%/}
if [ ! -s "$data/PG_VERSION" ]; then
  refuse_other_databases
  if can_initialise_aside; then initialise_aside "$@"; fi
fi
exec docker-entrypoint.sh "$@"
