#!/usr/bin/env bash
# Finds the images that the stack is made from, and says on stdout which: RABBITMQ_BASE=…, REDIS_IMAGE=…,
# and so on, one line each. It fails if an official image is not here and cannot be pulled. Only on request does it
# build a stand-in from Debian packages, which takes root, debootstrap and a Debian mirror. An image that such a variable
# names is the only one: another version in its place would be a surprise to the data.
#   images.sh                     all four
#   images.sh broker redis        some of them
#   STANDIN=trixie images.sh      a stand-in from that suite (sid, trixie, bookworm), whatever can be pulled
#   BUILD_NETWORK=host images.sh  build in that network, for an engine whose bridge has no way out
#   RABBITMQ_SERIES=4.4 images.sh the official image of that series; without it, of 4.1
#   RABBITMQ_VARIANT=ubuntu …     that variant of it; without it, alpine
# A stand-in that is here is kept: Debian's versions move on. STANDIN= builds it again if its sources have changed.
# A stack that exists (STACK) goes on with the stand-ins that are here, while the official images cannot be had.
set -euo pipefail
umask 022 # what is written here is read by the users in the images
cd "$(dirname "${BASH_SOURCE[0]}")/.."

readonly SUITES=(sid trixie) # in the order in which `up` prefers their stand-ins
readonly SOURCES=image/standins
readonly MADE_FROM=rmqcluster.made-from # label: hash of what a stand-in was made from
# Change this when a change of make_debian must replace the stand-ins that exist, and with them their versions.
readonly DEBIAN_REVISION=52916e009c9b811d
readonly PULL_SECONDS=300
export BUILDX_NO_DEFAULT_ATTESTATIONS=1

declare -Ar VARIABLE=([broker]=RABBITMQ_BASE [redis]=REDIS_IMAGE [postgres]=POSTGRES_IMAGE [proxy]=PROXY_IMAGE)
case ${RABBITMQ_VARIANT:-alpine} in
  ubuntu) readonly TAG_END= ;;
  alpine) readonly TAG_END=-alpine ;;
  *) echo "images: RABBITMQ_VARIANT is ubuntu or alpine, not $RABBITMQ_VARIANT" >&2; exit 78 ;;
esac
declare -Ar OFFICIAL=(
  [broker]=rabbitmq:${RABBITMQ_SERIES:-4.1}-management$TAG_END [redis]=redis:8-alpine [postgres]=postgres:18-alpine
  [proxy]=haproxy:3.2-alpine
)
declare -Ar STANDIN_NAME=([broker]=rabbitmq [redis]=redis [postgres]=postgres [proxy]=haproxy)

work='' image='' pull_trouble=''
trap '[[ -z $work ]] || rm -rf "$work"' EXIT

say() { printf 'images: %s\n' "$*" >&2; }
die() { say "$1"; exit "${2:-1}"; }

is_here() { docker image inspect "$1" >/dev/null 2>&1; }
# Sets `pull_trouble`.
can_pull() {
  pull_trouble=$(timeout "$PULL_SECONDS" docker pull -q "$1" 2>&1 >/dev/null) && return 0
  pull_trouble=${pull_trouble:-no end within $PULL_SECONDS s}
  return 1
}

made_from() { docker image inspect --format "{{index .Config.Labels \"$MADE_FROM\"}}" "$1" 2>/dev/null; }
# Of what goes into one stand-in, so that another change of this script costs nobody a build.
standin_hash() { { echo "$DEBIAN_REVISION" && cat "$SOURCES/${STANDIN_NAME[$1]}"*; } | sha256sum | cut -c1-16; }

# Releases up to 0.18.2 copied the addresses of pip's index, apt's proxy and the mirror into a stand-in as they were.
has_credentials() {
  local files
  files=$(docker run --rm --network none --log-driver none --entrypoint sh "$1" -c \
    'grep -rlsE "://[^/[:space:]]*@" /etc/pip.conf /etc/apt/apt.conf.d/90machine /etc/apt/sources.list*; true') ||
    die "$1 could not be checked for credentials; see why above"
  [[ $files == /etc/* ]]
}
is_current() { [[ $(made_from "$1") == "$2" ]] && ! has_credentials "$1"; }

# Runs quietly; the output shows when it fails.
quietly() {
  local log
  log=$(mktemp)
  if "$@" >"$log" 2>&1; then rm -f "$log"; return 0; fi
  tail -n 30 "$log" >&2
  say "failed: $* (all of its output: $log)"
  return 1
}

# This machine's proxies and certificates hold inside the image as well: it is built behind the same network.
# What may hold credentials stays outside, and with-logins.sh hands it to each build.
adapt_to_machine() {
  local root=$1 bundle=/etc/ssl/certs/ca-certificates.crt own=/usr/local/share/ca-certificates
  apt-config dump --format '%f "%v";%n' Acquire | grep -E '^Acquire::https?::Proxy[^@]*$' >"$root/etc/apt/apt.conf.d/90machine" || true
  # A mirror may be a frozen copy, and nothing is left to start while packages are installed.
  echo 'Acquire::Check-Valid-Until "false";' >>"$root/etc/apt/apt.conf.d/90machine"
  printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
  chmod 755 "$root/usr/sbin/policy-rc.d"
  if [[ -r $bundle ]]; then install -D -m 644 "$bundle" "$root$bundle"; fi
  # The bundle is made again from these when a package brings the usual ones.
  if [[ -d $own ]]; then mkdir -p "$root$own" && cp -rL "$own/." "$root$own/"; fi
  # pip trusts what this machine trusts.
  if [[ -r $bundle ]]; then
    cp "$bundle" "$root/etc/ssl/machine.crt"
    printf '[global]\ncert = /etc/ssl/machine.crt\n' >"$root/etc/pip.conf"
  fi
}

install_debootstrap() {
  command -v apt-get >/dev/null || return 1
  say "a stand-in needs the package debootstrap, which will now be installed on this host with apt-get"
  say "to remove it afterwards, type:  apt-get remove debootstrap"
  quietly apt-get -q update || say "the package lists could not be refreshed; going on with those that are there"
  DEBIAN_FRONTEND=noninteractive quietly apt-get -q -y install --no-install-recommends debootstrap
}

make_debian() {
  local suite=$1 debian=$2
  is_current "$debian" "$DEBIAN_REVISION" && return 0
  [[ ${DEBIAN_MIRROR:-} != *@* ]] || die "DEBIAN_MIRROR has a login, which every image would keep. Name a mirror without one" 78
  ((EUID == 0)) || die "a stand-in is made by root. Run the build as root, or load the official images"
  command -v debootstrap >/dev/null || install_debootstrap || die "no debootstrap. Type:  apt-get install debootstrap"
  say "making $debian (debootstrap, about 30 s)"
  work=$(mktemp -d)
  quietly debootstrap --variant=minbase "$suite" "$work" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"} || return 1
  rm -rf "$work"/var/cache/apt/archives/*.deb "$work"/var/lib/apt/lists/*
  adapt_to_machine "$work" || return 1
  tar -C "$work" -c . | quietly docker import --change "LABEL $MADE_FROM=$DEBIAN_REVISION" - "$debian" || return 1
  rm -rf "$work"
  work=
}

# Sets `image`. No function here runs in a subshell: the working directory must be known to the trap.
make_standin() {
  local part=$1 suite=$2 debian
  debian=rmqcluster/standin-debian:$suite image=rmqcluster/standin-${STANDIN_NAME[$part]}:$suite
  if ! is_current "$image" "$(standin_hash "$part")"; then
    make_debian "$suite" "$debian" || return 1
    say "making $image from Debian packages (about a minute)"
    quietly scripts/with-logins.sh docker build ${BUILD_NETWORK:+--network "$BUILD_NETWORK"} \
      --label "$MADE_FROM=$(standin_hash "$part")" --build-arg "DEBIAN=$debian" --tag "$image" \
      --file "$SOURCES/${STANDIN_NAME[$part]}.Dockerfile" "$SOURCES" || return 1
  fi
}

# A stack that is down has only its volumes left.
stack_exists() {
  local of_stack=label=com.docker.stack.namespace=${STACK:-fog}
  [[ -n $(docker service ls --quiet --filter "$of_stack" 2>/dev/null || true)$(docker volume ls --quiet --filter "$of_stack") ]]
}

# Sets `image` to the stand-in that an existing stack has in place of the official image.
keep_standin() {
  local part=$1 suite last_base=''
  stack_exists || return 1
  if [[ $part == broker ]]; then
    last_base=$(docker image inspect --format '{{index .Config.Labels "rmqcluster.base"}}' "${IMAGE:-rmqcluster:latest}" 2>/dev/null)
  fi
  for suite in "${SUITES[@]}"; do
    image=rmqcluster/standin-${STANDIN_NAME[$part]}:$suite
    if [[ ${last_base:-$image} == "$image" ]] && is_here "$image"; then
      say "the stack ${STACK:-fog} keeps its stand-in, $image"
      return 0
    fi
  done
  return 1
}

# Sets `image`.
choose() {
  local part=$1 wanted suite
  wanted=${!VARIABLE[$part]:-${OFFICIAL[$part]}}
  if [[ -n ${STANDIN:-} ]]; then
    for suite in $STANDIN; do
      make_standin "$part" "$suite" && return 0
      say "no stand-in for $wanted from Debian $suite"
    done
    return 1
  fi
  if [[ $wanted == "rmqcluster/standin-${STANDIN_NAME[$part]}":* ]] && ! is_here "$wanted"; then # no registry has ours
    make_standin "$part" "${wanted#*:}"
    return
  fi
  image=$wanted
  if is_here "$wanted" || can_pull "$wanted"; then return 0; fi
  say "$wanted is not here and cannot be pulled: $pull_trouble"
  [[ -z ${!VARIABLE[$part]:-} ]] || return 1
  keep_standin "$part" && return 0
  say "repair this host's access to the registry. For a trial, STANDIN=sid builds on Debian's packages, whatever their version"
  return 1
}

refuse_credentials() {
  [[ -n $(made_from "$image") ]] && has_credentials "$image" || return 0
  say "$image holds credentials of pip or apt, and so does every image that was built on it"
  die "replace those credentials, delete the images that were pushed, and build once with STANDIN=${image##*:}" 78
}

require_engine() {
  local trouble
  command -v docker >/dev/null || die "the program docker is not on PATH. Install it (Debian: docker.io)"
  trouble=$(docker version 2>&1 >/dev/null) && return 0
  # It exits with 1 for every reason, so only its words tell.
  if [[ ${trouble,,} == *"permission denied while trying to connect"* ]]; then
    die "this user may not use Docker's socket. Join the group docker, then log in again:  sudo usermod -aG docker \"\$USER\""
  fi
  die "no Docker engine answers. Start it, or set DOCKER_HOST"
}

require_engine
parts=("$@")
((${#parts[@]})) || parts=(broker redis postgres proxy)
for part in "${parts[@]}"; do
  [[ -n ${VARIABLE[$part]:-} ]] || die "usage: images.sh [broker] [redis] [postgres] [proxy]" 64
  choose "$part" || die "no image for ${VARIABLE[$part]}; load one, or set it to one that is there"
  refuse_credentials
  printf '%s=%s\n' "${VARIABLE[$part]}" "$image"
done
