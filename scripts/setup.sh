#!/usr/bin/env bash
# Makes a Debian machine ready for the demo and the tests, and does nothing when it already is.
#   setup.sh            Debian packages (as root), .venv, this package with its development tools
#   setup.sh client     what the stack is looked after with: .venv with the packages that rmqcluster needs to run
#   setup.sh demo       what the demo and its tasks run: the servers, and .venv with this package and its extra "tasks"
#   setup.sh tools      .venv, this package with its development tools, and no server
#   setup.sh docs       as tools, and what the site of the documentation is built with
#   setup.sh lint       as docs, and the linter of the status page's JavaScript and CSS
#   setup.sh page       as without a word, and a browser with what the status page is tested with
#   setup.sh packages   the Debian packages only
#   setup.sh matrix     as without a word, and what reads and serves the cluster in the failure matrix: Prometheus, PgBouncer
#   setup.sh swarm      as without a word, and what real Swarm hosts on this machine take: an engine, debootstrap, …
#   setup.sh hosts      as without a word, and what test hosts with a real systemd and sshd take
#   setup.sh storage    as without a word, and an sshd to which the tests send restore points
#   setup.sh packages swarm   the Debian packages of both
# Services of the packages are never started, and services that run are never stopped.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

if ((BASH_VERSINFO[0] < 4)); then
  echo "setup: this needs bash 4 or newer. Without it, type:  pipx install .  and use rmqcluster in place of make" >&2
  exit 78
fi

declare -Ar SERVICES=(
  [rabbitmq-server]=rabbitmq-server
  [redis-server]=redis-server
  [postgresql]=postgresql
  [prometheus]=prometheus
  [haproxy]=haproxy
  [pgbouncer]=pgbouncer
  [openssh-server]=ssh
  [docker-registry]=docker-registry
  [docker.io]="docker.service docker.socket containerd.service"
)
readonly STAMP=.venv/.rmqcluster-stamp
readonly LOCK_WAIT_SECONDS=300
readonly LOCK=/run/lock/rmqcluster-setup.lock

say() { printf 'setup: %s\n' "$*" >&2; }
die() { say "$1"; exit "${2:-1}"; }

has_brokers() { [[ -x /usr/lib/rabbitmq/bin/rabbitmq-server ]] || command -v rabbitmq-server >/dev/null; }
has_conda() { command -v micromamba mamba conda "${MAMBA_EXE:-}" "${CONDA_EXE:-}" >/dev/null; }
# The demo and the tests get any other RabbitMQ themselves (rmqcluster/deploy/demo/rabbitmq.py).
needs_debians_broker() {
  [[ -z ${RMQCLUSTER_RABBITMQ_DIR:-} ]] || return 1
  case ${RABBITMQ:-auto} in
    auto) ! has_conda && ! has_brokers ;;
    system) ! has_brokers ;;
    3.10) [[ ! -x /usr/lib/rabbitmq/bin/rabbitmq-server ]] ;;
    *) return 1 ;;
  esac
}
has_postgres() { compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || command -v initdb >/dev/null; }
has_redis() { command -v redis-server >/dev/null || [[ -x /usr/bin/redis-server ]]; }
has_proxy() { PATH=$PATH:/usr/sbin command -v haproxy >/dev/null; }
can_install() { ((EUID == 0)) && command -v apt-get >/dev/null; }

is_python() { "$1" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; }
makes_venv() { "$1" -c 'import ensurepip, venv' 2>/dev/null; }

# The release that .python-version names comes first. Without it, a host's own will do.
# The path is the real one: a version manager's link may lie in root's home, which the brokers' user cannot enter.
find_python() {
  local python
  for python in "python$(<.python-version)" python3.14 /usr/bin/python3 python3 python3.13 python3.12 python3.11; do
    is_python "$python" || continue
    "$@" "$("$python" -c 'import os, sys; print(os.path.realpath(sys.executable))')" && return 0
  done
  return 1
}
print_python() { printf '%s\n' "$1"; }
print_python_with_venv() { makes_venv "$1" && printf '%s\n' "$1"; }

# The client is a package of its own in newer releases, and not among what the engine depends on.
docker_client() { apt-cache show docker-cli >/dev/null 2>&1 && echo docker-cli || echo docker.io; }

swarm_packages() {
  command -v dockerd >/dev/null || echo docker.io
  command -v docker >/dev/null || docker_client
  command -v docker-registry >/dev/null || echo docker-registry
  command -v debootstrap >/dev/null || echo debootstrap
  command -v ip >/dev/null || echo iproute2
  command -v iptables >/dev/null || echo iptables
  command -v ps >/dev/null || echo procps
}

hosts_packages() {
  command -v systemd-nspawn >/dev/null || echo systemd-container
  command -v debootstrap >/dev/null || echo debootstrap
  command -v ssh >/dev/null || echo openssh-client
  command -v ip >/dev/null || echo iproute2
  command -v iptables >/dev/null || echo iptables
}

matrix_packages() {
  command -v prometheus >/dev/null && command -v promtool >/dev/null || echo prometheus
  has_proxy || echo haproxy
  PATH=$PATH:/usr/sbin command -v pgbouncer >/dev/null || echo pgbouncer
}

# The tests get MinIO and rclone themselves (tests/support/storage_servers.py).
storage_packages() {
  PATH=$PATH:/usr/sbin command -v sshd >/dev/null || echo openssh-server
  command -v curl >/dev/null || echo curl
}

needs_servers() { [[ ! $what =~ ^(client|tools|docs|lint)$ || -n $swarm$matrix$hosts$storage ]]; }

wanted_packages() {
  ! needs_servers || ! needs_debians_broker || echo rabbitmq-server
  ! needs_servers || has_redis || echo redis-server
  ! needs_servers || has_postgres || echo postgresql
  ! needs_servers || ! can_install || has_proxy || echo haproxy # the demo also runs without it
  [[ $what != page ]] || command -v chromium >/dev/null || echo chromium
  venv_works || find_python print_python_with_venv >/dev/null || echo python3-venv
  [[ -z $swarm ]] || swarm_packages
  [[ -z $matrix ]] || matrix_packages
  [[ -z $hosts ]] || hosts_packages
  [[ -z $storage ]] || storage_packages
}

venv_works() {
  [[ -x .venv/bin/python ]] &&
    .venv/bin/python -c 'import pip, sys; sys.exit(sys.version_info < (3, 11) or sys.prefix == sys.base_prefix)' 2>/dev/null
}

# apt-get waits for dpkg's lock by itself, but not for the lock of the package lists.
update_lists() {
  local tries=3 deadline=$((SECONDS + LOCK_WAIT_SECONDS)) output
  while ! output=$(apt-get -q update 2>&1); do
    if [[ $output == *"Could not get lock"* ]]; then
      ((SECONDS < deadline)) || { say "another package manager held its lock for ${LOCK_WAIT_SECONDS} s"; return 1; }
    else
      ((--tries > 0)) || { printf '%s\n' "$output" >&2; return 1; }
    fi
    sleep 3
  done
}

readonly POLICY=/usr/sbin/policy-rc.d POLICY_SAVED=/usr/sbin/policy-rc.d.before-rmqcluster
readonly POLICY_MARK='# rmqcluster setup: no service starts or stops while packages are installed'

restore_policy() {
  if [[ -e $POLICY ]] && grep -qF "$POLICY_MARK" "$POLICY"; then rm -f "$POLICY"; fi
  if [[ -e $POLICY_SAVED || -L $POLICY_SAVED ]]; then mv -f "$POLICY_SAVED" "$POLICY"; fi
}

# A run that was killed with SIGKILL left its own; one that still works holds the lock and restores it itself.
restore_leftover_policy() {
  ((EUID == 0)) && grep -qsF "$POLICY_MARK" "$POLICY" || return 0
  (if flock -n 9; then restore_policy; fi) 9>"$LOCK"
}

forbid_services() {
  trap restore_policy EXIT
  trap 'exit 130' INT
  trap 'exit 143' TERM HUP
  if [[ -e $POLICY || -L $POLICY ]]; then mv -f "$POLICY" "$POLICY_SAVED"; fi
  printf '#!/bin/sh\n%s\nexit 101\n' "$POLICY_MARK" >"$POLICY"
  chmod 755 "$POLICY"
}

# A reboot must not start what only the demo and the tests use.
disable_new_services() {
  command -v systemctl >/dev/null || return 0
  local package service
  for package in "$@"; do
    for service in ${SERVICES[$package]:-}; do
      systemctl --quiet disable "$service" 2>/dev/null || say "could not disable $service"
    done
  done
}

install_packages() {
  restore_leftover_policy
  local -a wanted
  mapfile -t wanted < <(wanted_packages | sort -u)
  ((${#wanted[@]})) || return 0
  command -v apt-get >/dev/null || die "missing: ${wanted[*]}. This is no Debian system; install them, then run again."
  if ((EUID != 0)) && ! needs_servers; then
    die "missing Debian packages: ${wanted[*]}. Type:  sudo apt-get install ${wanted[*]}"
  fi
  ((EUID == 0)) || die "missing Debian packages: ${wanted[*]}. Type:  sudo RABBITMQ=${RABBITMQ:-auto} $PWD/scripts/setup.sh packages${swarm:+ swarm}${matrix:+ matrix}${hosts:+ hosts}${storage:+ storage}"
  (
    flock -w "$LOCK_WAIT_SECONDS" 9 || die "another set-up is running for ${LOCK_WAIT_SECONDS} s"
    say "installing ${wanted[*]} (their services stay off)"
    forbid_services
    export DEBIAN_FRONTEND=noninteractive
    update_lists || say "the package lists could not be refreshed; going on with those that are there"
    mapfile -t wanted < <(wanted_packages | sort -u) # what a package is called shows in the lists
    log=$(mktemp)
    apt-get -q -y -o "DPkg::Lock::Timeout=$LOCK_WAIT_SECONDS" install --no-install-recommends "${wanted[@]}" \
      </dev/null >"$log" 2>&1 || { tail -n 40 "$log" >&2; die "apt-get could not install ${wanted[*]}; all of it: $log"; }
    rm -f "$log"
    disable_new_services "${wanted[@]}"
  ) 9>"$LOCK"
}

# Started by root, brokers run as this user. Debian's package accepts it if that is installed later.
add_broker_user() {
  if ((EUID != 0)) || id rabbitmq >/dev/null 2>&1; then return 0; fi
  say "adding the system user rabbitmq"
  PATH=$PATH:/usr/sbin:/sbin useradd --system --user-group --no-create-home --home-dir /var/lib/rabbitmq \
    --shell /usr/sbin/nologin rabbitmq || die "could not add the user rabbitmq; add it, or run this as another user than root"
}

make_venv() {
  venv_works && return 0
  local python
  python=$(find_python print_python_with_venv) || python=$(find_python print_python) ||
    die "no Python 3.11 or newer found. Type:  apt-get install python3 python3-venv"
  if [[ -e .venv || -L .venv ]]; then
    say ".venv does not work; making it again"
    rm -rf .venv
  fi
  say "making .venv with $("$python" --version)"
  "$python" -m venv .venv || die "$python -m venv failed. Type:  apt-get install python3-venv"
}

stamp_of() { { cat pyproject.toml "requirements/$1.txt" && printf '%s' "$PWD"; } | sha256sum; }
is_installed() { [[ -f $STAMP ]] && grep -qxF "$(stamp_of "$1")" "$STAMP"; }

pip_install() {
  local tries=3
  until .venv/bin/python -m pip --disable-pip-version-check install -q --retries 5 --timeout 60 "$@" >&2; do
    ((--tries > 0)) || die "pip could not install $*; its words are above"
    sleep 3
  done
}

link_project() { pip_install --no-deps --no-build-isolation --config-settings editable_mode=compat -e .; }

install_project() {
  is_installed dev && return 0
  say "installing the project into .venv"
  rm -f "$STAMP"
  # The lock is complete. Resolving it, an older pip takes an extra such as psycopg[pool] for an unpinned requirement.
  pip_install --require-hashes --no-deps -r requirements/dev.txt
  link_project
  { stamp_of dev && stamp_of runtime; } >"$STAMP"
}

install_client() {
  is_installed runtime && return 0
  say "installing what rmqcluster needs into .venv"
  pip_install --require-hashes -r requirements/runtime.txt
  stamp_of runtime >"$STAMP"
}

install_more() {
  is_installed "$1" && return 0
  say "installing what $2 with into .venv"
  pip_install --require-hashes -r "requirements/$1.txt"
  stamp_of "$1" >>"$STAMP"
}

install_demo() {
  is_installed dev && return 0
  install_client
  install_more tasks "the scheduler runs"
  is_installed build && return 0
  pip_install --require-hashes -r requirements/build.txt
  link_project
  stamp_of build >>"$STAMP"
}

what=all swarm='' matrix='' hosts='' storage=''
for word in "$@"; do
  case "$word" in
    packages | client | demo | tools | docs | lint | page) what=$word ;;
    swarm) swarm=yes ;;
    matrix) matrix=yes ;;
    hosts) hosts=yes ;;
    storage) storage=yes ;;
    *) die "usage: setup.sh [client | demo | tools | docs | lint | page | packages] [swarm] [matrix] [hosts] [storage]" 64 ;;
  esac
done

install_packages
! needs_servers || add_broker_user
case $what in
  all | tools) make_venv && install_project ;;
  client) make_venv && install_client ;;
  demo) make_venv && install_demo ;;
  docs) make_venv && install_project && install_more docs "the documentation is built" ;;
  lint)
    make_venv && install_project && install_more docs "the documentation is built" &&
      install_more lint "the status page is linted"
    ;;
  page) make_venv && install_project && install_more page "the status page is tested" ;;
esac
