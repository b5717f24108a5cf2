#!/usr/bin/env bash
# Runs a command in a temporary clone of the last commit, as GitHub's workflows do:
#   sudo scripts/in-fresh-clone.sh .ci/run
# A runner's own checkout will not do: brokers and tasks run as other users, who cannot enter its home directory.
set -euo pipefail
umask 022
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

die() { printf 'in-fresh-clone: %s\n' "$1" >&2; exit "${2:-78}"; }

(($#)) || die "usage: in-fresh-clone.sh COMMAND [ARGUMENT...]" 64
# Without these, tests would be skipped, and the run would pass.
((EUID == 0)) || die "the tests need root. Run this with sudo"
unshare --net true || die "the tests need network namespaces. Use a virtual machine, not a container"
PATH=$PATH:/usr/share/miniconda/condabin # where GitHub's runners have conda
conda=$(command -v micromamba || command -v mamba || command -v conda) ||
  die "the tests take RabbitMQ or its Erlang from conda-forge. Install micromamba, mamba or conda"
is_shallow=$(git -C "$root" rev-parse --is-shallow-repository)
[[ $is_shallow == false ]] || die "the tests take earlier releases from the history. Type:  git fetch --unshallow"

# The newest RabbitMQ may be Debian unstable's. Ubuntu has no mirror of that, so take the one that debootstrap would use.
if [[ -z ${DEBIAN_MIRROR:-} ]] && ! grep -qx ID=debian /etc/os-release; then
  apt-get -q update
  DEBIAN_FRONTEND=noninteractive apt-get -q -y install --no-install-recommends debootstrap debian-archive-keyring
  DEBIAN_MIRROR=$(sed -n 's/^DEF_MIRROR="\(.*\)"$/\1/p' /usr/sbin/debootstrap)
  [[ $DEBIAN_MIRROR == */debian ]] || die "the tests need a Debian mirror. Name one in DEBIAN_MIRROR"
  export DEBIAN_MIRROR
fi

work=$(mktemp -d /var/tmp/ci.XXXX) # short, because the engines' sockets are below it
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"
missing=()
[[ $conda == */micromamba ]] || missing+=(micromamba=2.9) # the one of the three that the tests are developed with
python=$(<"$root/.python-version")
command -v "python$python" >/dev/null || missing+=("python=$python")
if ((${#missing[@]})); then
  "$conda" create --quiet --yes --prefix "$work/tools" --override-channels --channel conda-forge "${missing[@]}"
  PATH=$PATH:$work/tools/bin
fi
git -c advice.detachedHead=false clone --quiet --no-hardlinks "$root" "$work/clone"
cd "$work/clone"
env --default-signal "$@" # a signal that the runner ignores would be ignored by every test
