#!/usr/bin/env bash
# Runs a build on a stand-in with this machine's index for pip, and with apt's proxy if that needs a login:
#   with-logins.sh docker build …
# Both may hold credentials, so no image keeps them. Docker leaves its proxy arguments out of an image's history, and
# our Dockerfiles declare PIP_INDEX_URL only in stages that are not part of the result.
set -euo pipefail

options=()
# The value travels in the environment: other users can read a command line.
pass() {
  export "$1=$2"
  options+=(--build-arg "$1")
}

index=${PIP_INDEX_URL:-$(sed -n 's/^index-url *= *//p' /etc/pip.conf 2>/dev/null | tail -n 1 || true)}
[[ -z $index ]] || pass PIP_INDEX_URL "$index"
for scheme in http https; do
  proxy=$(apt-config dump --format '%f %v%n' Acquire 2>/dev/null | sed -n "s/^Acquire::$scheme::Proxy //Ip" || true)
  [[ $proxy != *@* ]] || pass "${scheme}_proxy" "$proxy"
done
exec "$@" "${options[@]}"
