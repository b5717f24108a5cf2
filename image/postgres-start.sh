#!/bin/sh
# Becomes PostgreSQL, unless it would start empty beside a database that is in the volume already. The images keep each
# major version in a directory of its own, so a new one would not notice the old data.
set -eu

volume=${POSTGRES_VOLUME:-/var/lib/postgresql}
if [ ! -s "${PGDATA:?the image names no directory for its data}/PG_VERSION" ]; then
  for one in "$volume" "$volume"/* "$volume"/*/*; do
    case $one in *.new) continue ;; esac # an interrupted first start of the stand-in
    if [ -d "$one" ] && [ ! -x "$one" ] && [ "${one##*/}" != lost+found ]; then
      echo "$one belongs to another user and may hold a database. Put the old POSTGRES_IMAGE back" >&2
      exit 78
    elif [ -s "$one/PG_VERSION" ]; then
      echo "$one holds a database of PostgreSQL $(cat "$one/PG_VERSION"), and this image would start empty in $PGDATA." \
        "Put the old POSTGRES_IMAGE back. Once that runs, up with the new one prints how to move the data" >&2
      exit 78
    fi
  done
fi
exec docker-entrypoint.sh "$@"
