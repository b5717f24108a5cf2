#!/bin/sh
# What the stack needs of the official image's entrypoint, with the same weakness: it gives up root, makes the cluster in
# place, adds the rule for other hosts and the database, and skips all that once PG_VERSION exists.
# Then it becomes PostgreSQL, unless it was called as docker-ensure-initdb.sh.
set -eu

if [ "$(id -u)" = 0 ]; then
  chown postgres:postgres /var/lib/postgresql
  exec setpriv --reuid postgres --regid postgres --init-groups "$0" "$@"
fi

user=${POSTGRES_USER:-postgres}
database=${POSTGRES_DB:-$user}

if [ ! -s "$PGDATA/PG_VERSION" ]; then
  initdb --username "$user" --pwfile "${POSTGRES_PASSWORD_FILE:?names the file with the password}" \
    --auth-local trust --auth-host scram-sha-256 --encoding UTF8
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
  if [ "$database" != postgres ]; then
    echo "CREATE DATABASE \"$database\";" | postgres --single -j postgres
  fi
fi
[ "${0##*/}" = docker-ensure-initdb.sh ] || exec "$@"
