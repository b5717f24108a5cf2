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

ENV HOME=/var/lib/rabbitmq LANG=C.UTF-8 \
    PATH=${PREFIX}/lib/rabbitmq/sbin:${PREFIX}/lib/erlang/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
VOLUME /var/lib/rabbitmq
