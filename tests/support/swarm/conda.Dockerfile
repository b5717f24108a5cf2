# A broker from conda-forge's build, by the conventions of image/standins/rabbitmq.Dockerfile, for series that Debian
# does not have. The context is the conda environment, which works only at the path where it was installed.
ARG DEBIAN
FROM ${DEBIAN}

# Python is installed here once for all series.
RUN set -eu; \
    groupadd --system --gid 999 rabbitmq; \
    useradd --system --uid 999 --gid 999 --home-dir /var/lib/rabbitmq --shell /usr/sbin/nologin rabbitmq; \
    apt-get update; \
    apt-get install -y --no-install-recommends python3 python3-pip; \
    rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin; \
    mkdir -p /etc/rabbitmq/conf.d /var/lib/rabbitmq; \
    chown -R rabbitmq:rabbitmq /etc/rabbitmq /var/lib/rabbitmq

ARG PREFIX
COPY lib ${PREFIX}/lib
RUN sed -i 's/^SYS_PREFIX=.*/SYS_PREFIX=/' "$PREFIX/lib/rabbitmq/sbin/rabbitmq-defaults"
RUN set -eu; \
    mkdir -p /opt/erlang/bin /opt/erlang/lib; \
    ln -s "$PREFIX/lib/rabbitmq" /opt/; \
    ln -s "$PREFIX/lib/erlang" /opt/erlang/lib/; \
    for program in epmd erl erlc escript; do ln -s "../lib/erlang/bin/$program" /opt/erlang/bin/; done; \
    printf '%s\n' 'loopback_users.guest = false' 'log.console = true' >/etc/rabbitmq/conf.d/10-defaults.conf; \
    install -d -o rabbitmq -g rabbitmq -m 1777 /var/lib/rabbitmq /var/log/rabbitmq /etc/rabbitmq /etc/rabbitmq/conf.d

ENV PATH=/opt/rabbitmq/sbin:/opt/erlang/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    RABBITMQ_HOME=/opt/rabbitmq RABBITMQ_DATA_DIR=/var/lib/rabbitmq RUNNING_UNDER_SYSTEMD=true \
    HOME=/var/lib/rabbitmq LANG=C.UTF-8 LANGUAGE=C.UTF-8 LC_ALL=C.UTF-8
VOLUME /var/lib/rabbitmq
