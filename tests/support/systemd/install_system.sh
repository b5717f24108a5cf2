#!/bin/sh
# install_system.sh SUITE DIRECTORY: installs the Debian system that the test hosts boot.
set -eu
umask 022
suite=$1
root=$2
export DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 TMPDIR=/tmp

debootstrap --variant=minbase "$suite" "$root" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"}
printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
chmod 755 "$root/usr/sbin/policy-rc.d"
echo force-unsafe-io >"$root/etc/dpkg/dpkg.cfg.d/unsafe-io"
chroot "$root" apt-get -o Acquire::Check-Valid-Until=false update
NEEDRESTART_SUSPEND=1 chroot "$root" apt-get install -y --no-install-recommends \
  systemd systemd-sysv dbus libpam-systemd openssh-server sudo python3-venv git iproute2 procps needrestart \
  rabbitmq-server redis-server
mv "$root"/var/cache/apt/archives/rabbitmq-server_*.deb "$root/var/cache/rabbitmq-server.deb"
chroot "$root" apt-get clean
chroot "$root" systemctl disable rabbitmq-server redis-server
rm -f "$root/usr/sbin/policy-rc.d" "$root"/etc/ssh/ssh_host_* "$root/var/lib/dbus/machine-id"
: >"$root/etc/machine-id"
: >"$root/etc/resolv.conf"
