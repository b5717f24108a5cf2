#!/bin/sh
# Becomes Redis, with its users on standard input: passwords are hashed, and in no command line, environment or file.
# `rmqcluster` is the members' user, with the least that they need; `admin` is the operator's (make redis-cli).
set -eu

# <!-- rights -->
rights='resetchannels &__keyevent@*__:expired -@all +client|setname +select +ping +info +time +eval +evalsha +getrange +set +del +pttl +sadd +srem +smembers +xadd +xrevrange +xread +subscribe'
# <!-- /rights -->

hashed() { # FILE [PREFIX SUFFIX]
  password=$(cat "$1")
  password=${password#"${2:-}"}
  password=${password%"${3:-}"}
  if [ -z "$password" ]; then echo "the secret $1 is empty: Redis would be open to everybody" >&2; exit 78; fi
  printf %s "$password" | sha256sum | cut -d ' ' -f 1
}

# Redis would refuse an append-only file with a torn write at every start.
cd "$(sed -n 's/^dir //p' "$1" | tail -n 1 | tr -d '"')" || true
# <!-- repair -->
manifest=appendonlydir/appendonly.aof.manifest
is_sound() { grep -q '^file ' $manifest && redis-check-aof $manifest; }
if [ -e $manifest ] && command -v redis-check-aof >/dev/null && ! is_sound; then
  rm -rf appendonlydir.damaged
  cp -a appendonlydir appendonlydir.damaged || true
  echo y | redis-check-aof --fix $manifest && is_sound || rm -r appendonlydir
fi
# <!-- /repair -->

# The members read their secret without a byte order mark or carriage return. redis-cli gets the operator's as it is.
members=$(hashed "$REDIS_PASS_FILE" "$(printf '\357\273\277')" "$(printf '\r')")
admin=$(hashed "$REDIS_ADMIN_PASS_FILE")
# Nobody can log in as the default user. It needs its rights all the same: Redis replays transactions from its file as this
# user, and leaves out what he may not do (redis/redis#14541).
exec redis-server "$@" - <<USERS
user default off resetpass ~* &* +@all
user rmqcluster on #$members ~$RMQCLUSTER_PREFIX:* $rights
user admin on #$admin ~* &* +@all
USERS
