# HAProxy from a Debian package, by the conventions of the official image: user haproxy, a stop that waits for clients.
ARG DEBIAN
FROM ${DEBIAN}

RUN set -eu; \
    apt-get update; \
    apt-get install -y --no-install-recommends haproxy; \
    groupmod --gid 99 haproxy; \
    usermod --uid 99 haproxy; \
    rm -rf /var/lib/apt/lists/* /var/cache/apt/*.bin

STOPSIGNAL SIGUSR1
USER haproxy
CMD ["haproxy", "-W", "-db", "-f", "/usr/local/etc/haproxy/haproxy.cfg"]
