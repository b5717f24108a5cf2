#!/bin/sh
# Runs on a test host. Repacks Debian's RabbitMQ as the next patch release, installs it with apt, and prints its version.
set -eu
package=/var/cache/rabbitmq-server.deb
old=$(dpkg-deb --field $package Version | cut -d- -f1)
new=${old%.*}.$((${old##*.} + 1))
work=$(mktemp -d)
dpkg-deb --raw-extract $package "$work/tree"
cd "$work/tree"

mv "usr/lib/rabbitmq/lib/rabbitmq_server-$old" "usr/lib/rabbitmq/lib/rabbitmq_server-$new"
for plugin in "usr/lib/rabbitmq/lib/rabbitmq_server-$new"/plugins/*-"$old"; do
  sed -i "/vsn/s/\"$old\"/\"$new\"/" "$plugin"/ebin/*.app
  mv "$plugin" "${plugin%-*}-$new"
done
find . -type l -lname "*-$old/*" | while read -r link; do
  ln -sfn "$(readlink "$link" | sed "s/-$old/-$new/g")" "$link"
done
sed -i "s/^Version: $old/Version: $new/" DEBIAN/control
rm DEBIAN/md5sums

cd /
dpkg-deb -Znone --build "$work/tree" $package >&2
rm -r "$work"
DEBIAN_FRONTEND=noninteractive apt-get install -y $package >&2
echo "$new"
