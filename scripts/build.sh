#!/usr/bin/env bash
# Builds the image of the members on the base that is there (RABBITMQ_BASE, else the official image of RABBITMQ_SERIES
# and RABBITMQ_VARIANT, or with STANDIN one from Debian packages) and sees that those of the other services are there too.
# These come from the environment or from .env (ENV_FILE), which BUILD_PYTHON reads, by default that of .venv:
#   IMAGE=name:tag     what the image is called; rmqcluster:latest
#   TASKS=1            builds the schedulers' image too: SCHEDULER_IMAGE, rmqcluster-scheduler:latest
#   BACKUP=1           builds the backup service's image too: BACKUP_IMAGE, rmqcluster-backup:latest
#   WORKER_APP=module  builds the workers' image with the code in WORKER_APP_FROM, which is relative to BUILD_DIRECTORY
#   REGISTRY=host/path pushes it there, and the stack is deployed by the digest that the registry gives
# STANDIN, BUILD_NETWORK and DEBIAN_MIRROR come from the environment only: see docs/swarm.md.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

say() { printf 'build: %s\n' "$*" >&2; }
die() { say "$1"; exit "${2:-1}"; }
[[ $OSTYPE == linux* ]] || die "building needs Linux. Build on a manager, or set IMAGE to an image in a registry" 78

python=${BUILD_PYTHON:-.venv/bin/python}
[[ -n ${BUILD_PYTHON:-} ]] || scripts/setup.sh client
settings=$("$python" -B -m rmqcluster.deploy.swarm.build_settings)
eval "$settings"

if docker buildx version >/dev/null 2>&1; then buildkit=1; else buildkit=0; fi
export DOCKER_BUILDKIT=${DOCKER_BUILDKIT:-$buildkit}
# An attestation has the time of the build in it: with the containerd store, each build would restart the members.
export BUILDX_NO_DEFAULT_ATTESTATIONS=1

if [[ -n $RABBITMQ_BASE && -n $RABBITMQ_VARIANT ]]; then
  say "warning: RABBITMQ_VARIANT=$RABBITMQ_VARIANT is not used: RABBITMQ_BASE wins. Remove one of them"
fi
say "looking for what the stack is made from; to pull or build it takes minutes"
# shellcheck disable=SC2086
found=$(scripts/images.sh $PARTS)
base=$(sed -n 's/^RABBITMQ_BASE=//p' <<<"$found")
image=${IMAGE:-rmqcluster:latest}
say "building $image on $base"
builder=(docker build)
if [[ -n $(docker image inspect --format '{{index .Config.Labels "rmqcluster.made-from"}}' "$base") ]]; then
  builder=(scripts/with-logins.sh docker build)
fi
build() {
  local log
  log=$(mktemp)
  "${builder[@]}" ${BUILD_NETWORK:+--network "$BUILD_NETWORK"} "$@" . 2>&1 | tee "$log" |
    sed -un 's/^\(Step [0-9]\|#[0-9]* \[\)/build:   &/p' >&2 ||
    { tail -n 30 "$log" >&2; die "docker build failed; all of it: $log"; }
  rm -f "$log"
}
if [[ -n $RABBITMQ_BASE${STANDIN:-} ]]; then named=yes; else named=no; fi
build --build-arg "BASE=$base" --build-arg "BASE_WAS_NAMED=$named" --tag "$image"
ours=("$image")
if [[ -n $TASKS ]]; then
  ours+=("${SCHEDULER_IMAGE:-rmqcluster-scheduler:latest}")
  say "building ${ours[1]}"
  build --file image/scheduler.Dockerfile --build-arg "MEMBER=$image" --tag "${ours[1]}"
fi

if [[ -n $HAS_APP ]]; then "$python" -B -m rmqcluster.deploy.swarm.app_image "${BUILD_DIRECTORY:-.}"; fi

base_bytes=$(docker image inspect --format '{{.Size}}' "$base")
bytes=$(docker image inspect --format '{{.Size}}' "$image")
say "$image is built: $(((bytes - base_bytes) / 1000000)) MB on top of its base"
while IFS='=' read -r name value; do
  case $value in */standin-*) say "$name: $value, a stand-in from Debian packages" ;; *) say "$name: $value" ;; esac
done <<<"$found"
version=$(docker run --rm --network none --log-driver none --entrypoint python3 "$image" -c \
  'import os; from rmqcluster.broker.version import find_scripts; print(find_scripts(os.environ).version)')
say "it has RabbitMQ $version"
if [[ -n $RABBITMQ_SERIES && $version != "$RABBITMQ_SERIES".* ]]; then
  say "warning: that is not RABBITMQ_SERIES=$RABBITMQ_SERIES: ${RABBITMQ_BASE:+RABBITMQ_BASE wins, and }$base has no other"
fi

if [[ -n $BACKUP ]]; then
  ours+=("${BACKUP_IMAGE:-rmqcluster-backup:latest}")
  say "building ${ours[-1]}"
  below=$image
  if [[ $(docker run --rm --network none --log-driver none --entrypoint sh "$image" -c 'command -v apk || true') == */apk ]]; then
    below=rmqcluster-backup-base:latest
    say "its library for encryption has no wheel for Alpine, so it is built on the Ubuntu variant of this series"
    ubuntu=$(STANDIN='' RABBITMQ_BASE="rabbitmq:$(cut -d. -f1,2 <<<"$version")-management" scripts/images.sh broker)
    build --build-arg "BASE=${ubuntu#*=}" --tag "$below"
  fi
  build --file image/backup.Dockerfile --build-arg "MEMBER=$below" --tag "${ours[-1]}"
fi

if [[ -z ${REGISTRY:-} ]]; then
  say "in no registry: on a Swarm of several hosts, each needs it (rmqcluster up says what to load where)"
  exit 0
fi
# What another registry has is pulled from there. The containerd store shows a digest for a stand-in too.
for one in "${ours[@]}" $(sed -n 's/^\(REDIS\|POSTGRES\|PROXY\)_IMAGE=//p' <<<"$found"); do
  if [[ " ${ours[*]} " != *" $one "* && $one != rmqcluster/standin-* ]]; then
    [[ $(docker image inspect --format '{{len .RepoDigests}}' "$one") == 0 ]] || continue
  fi
  pushed=${REGISTRY%/}/${one##*/}
  docker tag "$one" "$pushed"
  say "pushing $pushed"
  docker push -q "$pushed" >/dev/null || die "docker push $pushed failed. Log in:  docker login ${REGISTRY%%/*}"
done
say "pushed; rmqcluster up deploys by the digests that the registry gave"
