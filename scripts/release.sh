#!/usr/bin/env bash
# Checks and builds a release from the last commit; uncommitted changes are ignored. Publishes nothing.
#   release.sh check v1.2.3        the tag, the package's version and the changelog's first entry agree
#   release.sh wheel [DIRECTORY]   builds the wheel, by default into dist/
#   release.sh images [DIRECTORY]  builds the members' and the schedulers' image for the Docker engine's architecture,
#                                  and saves both in one file for `docker load`
# The images have the official base of a new stack, or RABBITMQ_BASE. No stand-in replaces it.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

say() { printf 'release: %s\n' "$*" >&2; }
die() { say "$1"; exit "${2:-1}"; }

check() {
  local tag=$1 module changelog
  module=$(sed -n 's/^__version__ = "\(.*\)"$/\1/p' rmqcluster/__init__.py)
  changelog=$(sed -n '/^## /{s///p;q}' CHANGELOG.md)
  [[ $tag == "v$version" ]] || die "the tag is $tag, but pyproject.toml has $version. Tag v$version, or commit another version"
  [[ $module == "$version" ]] || die "rmqcluster/__init__.py has $module, not $version. Correct it and commit"
  [[ $changelog == "$version" ]] || die "CHANGELOG.md begins with $changelog. Commit an entry for $version above it"
  say "$tag agrees with the package and the changelog"
}

wheel() {
  python3 -m venv .venv
  .venv/bin/pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$1" .
  say "built $1/rmqcluster-$version-py3-none-any.whl"
}

images() {
  local member=rmqcluster:$version scheduler=rmqcluster-scheduler:$version backup=rmqcluster-backup:$version series archive
  series=$(sed -n 's/^RABBITMQ_SERIES=//p' .env.example)
  # build.sh fails if a base that was named cannot be pulled.
  env -u STANDIN -u REGISTRY -u ENV_FILE TASKS=1 IMAGE="$member" SCHEDULER_IMAGE="$scheduler" \
    BACKUP=1 BACKUP_IMAGE="$backup" RABBITMQ_BASE="${RABBITMQ_BASE:-rabbitmq:$series-management}" scripts/build.sh
  # These packages depend on the architecture.
  docker run --rm --network none --entrypoint python3 "$scheduler" -c 'import psycopg, rmqcluster.cli.main'
  docker run --rm --network none --entrypoint python3 "$backup" -c 'import obstore, paramiko, psycopg, pyrage'
  archive=rmqcluster-$version-images-$(docker image inspect --format '{{.Architecture}}' "$member").tar.gz
  docker save "$member" "$scheduler" "$backup" | gzip >"$archive"
  install -D -m 644 "$archive" "$1/$archive"
  say "built $1/$archive"
}

case ${1:-}:$# in
  check:2) argument=$2 ;;
  wheel:[12] | images:[12]) argument=$(realpath -m "${2:-$root/dist}") ;;
  *) die "usage: release.sh check TAG | wheel [DIRECTORY] | images [DIRECTORY]" 64 ;;
esac

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git -C "$root" archive HEAD | tar -x -C "$work"
cd "$work"
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' pyproject.toml)
case $1 in
  check) check "$argument" ;;
  wheel) wheel "$argument" ;;
  images) images "$argument" ;;
esac
