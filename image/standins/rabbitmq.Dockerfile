# A broker from Debian packages, with the layout, modes and variables of the official Ubuntu image: user rabbitmq with
# uid 999, programs in /opt, data in /var/lib/rabbitmq, log on stdout. It has no start script: rmqcluster is one.
ARG DEBIAN
FROM ${DEBIAN}

# The package takes a user of its own name as it finds it.
RUN set -eu; \
    groupadd --system --gid 999 rabbitmq; \
    useradd --system --uid 999 --gid 999 --home-dir /var/lib/rabbitmq --shell /usr/sbin/nologin rabbitmq; \
    apt-get update; \
    apt-get install -y --no-install-recommends rabbitmq-server; \
    rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin /var/lib/rabbitmq/.erlang.cookie /var/lib/rabbitmq/mnesia; \
    mkdir -p /etc/rabbitmq/conf.d; \
    echo '[rabbitmq_management,rabbitmq_prometheus].' >/etc/rabbitmq/enabled_plugins; \
    chown -R rabbitmq:rabbitmq /etc/rabbitmq /var/lib/rabbitmq

# Debian's wrappers go. Its Erlang has its own path compiled in, so a link stays there.
# /opt/erlang/bin has links to only a few programs, as after Erlang's `make install`: erl_call is not on PATH.
RUN set -eu; \
    mv /usr/lib/rabbitmq/lib/rabbitmq_server-* /opt/rabbitmq; \
    mkdir -p /opt/erlang/bin /opt/erlang/lib; \
    mv /usr/lib/erlang /opt/erlang/lib/; \
    ln -s /opt/erlang/lib/erlang /usr/lib/erlang; \
    for program in epmd erl erlc escript; do ln -s "../lib/erlang/bin/$program" /opt/erlang/bin/; done; \
    rm -rf /usr/lib/rabbitmq /usr/sbin/rabbitmq* /usr/bin/erl_call /etc/rabbitmq/rabbitmq-env.conf; \
    printf '%s\n' 'loopback_users.guest = false' 'log.console = true' >/etc/rabbitmq/conf.d/10-defaults.conf; \
    install -d -o rabbitmq -g rabbitmq -m 1777 /var/lib/rabbitmq /var/log/rabbitmq /etc/rabbitmq /etc/rabbitmq/conf.d

ENV PATH=/opt/rabbitmq/sbin:/opt/erlang/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    RABBITMQ_HOME=/opt/rabbitmq RABBITMQ_DATA_DIR=/var/lib/rabbitmq RUNNING_UNDER_SYSTEMD=true \
    HOME=/var/lib/rabbitmq LANG=C.UTF-8 LANGUAGE=C.UTF-8 LC_ALL=C.UTF-8
VOLUME /var/lib/rabbitmq
EXPOSE 4369 5671 5672 15691 15692 25672 15671 15672
