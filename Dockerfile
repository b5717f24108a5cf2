# One broker of the cluster with its supervisor as PID 1, on any image that follows the official one's conventions.
# `rmqcluster build` passes the base that .env asks for; this default is that of a new .env.
ARG BASE=rabbitmq:4.4-management

# The same interpreter makes the byte code that later reads it; pip stays behind in this stage.
FROM ${BASE} AS build
USER root
WORKDIR /build
COPY image/install-python.sh ./
RUN ./install-python.sh with-pip
COPY requirements/image.txt ./
# It may hold a password, so only this stage declares it: an argument shows in the history of its stage's image.
ARG PIP_INDEX_URL
# Only wheels without machine code: what is pinned here runs on every base and architecture.
RUN python3 -m pip install --no-cache-dir --disable-pip-version-check --require-hashes --no-compile \
      --no-deps --only-binary :all: --platform any --implementation py --abi none \
      --target /opt/rmqcluster --requirement image.txt \
    && rm -rf /opt/rmqcluster/bin
COPY rmqcluster /opt/rmqcluster/rmqcluster
COPY image/rmqcluster /build/bin/
COPY enabled_plugins rabbitmq.conf definitions.json /build/conf/
COPY image/tasks /build/tasks
# COPY keeps the modes of the checkout, which under umask 077 would shut out the broker's user.
RUN chmod -R u=rwX,go=rX /opt/rmqcluster /build \
    && python3 -m compileall -q --invalidation-mode unchecked-hash /opt/rmqcluster \
    && mkdir -p -m 755 /closed/rabbitmq && chown rabbitmq:rabbitmq /closed/rabbitmq

FROM ${BASE}
USER root
COPY image/install-python.sh /tmp/
RUN /tmp/install-python.sh && rm /tmp/install-python.sh
COPY --from=build /opt/rmqcluster /opt/rmqcluster
COPY --from=build /build/bin/rmqcluster /usr/local/bin/rmqcluster
COPY --from=build /build/conf/* /etc/rabbitmq/
COPY --from=build /build/tasks /etc/rmqcluster/tasks

# The official images let everybody write to these. A new volume takes the owner and mode of its directory, and workers
# get one too, in which tasks could fill the host's disk. COPY, because the classic builder discards what RUN does to a volume.
COPY --from=build /closed /var/lib
RUN for place in /var/lib/rabbitmq /var/log/rabbitmq /etc/rabbitmq /etc/rabbitmq/conf.d; do \
      [ ! -d "$place" ] || chmod go-w,-t "$place"; \
    done \
    && test "$(stat -c %U /var/lib/rabbitmq)" = rabbitmq

ENV PYTHONPATH=/opt/rmqcluster PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
USER rabbitmq
WORKDIR /var/lib/rabbitmq
VOLUME /var/lib/rabbitmq
EXPOSE 4369 5672 15672 15680 15681 25672

# The base's own entrypoint is not run: the supervisor starts the broker, reaps whatever ends and heeds SIGTERM.
STOPSIGNAL SIGTERM
ENTRYPOINT ["rmqcluster", "entrypoint"]
CMD []
# Liveness of the supervisor alone: green while it waits, boots or is held. Swarm publishes the name of a task only
# once it is green, so a long interval would keep the members from finding each other.
# Swarm kills an unhealthy task, so only a loop that makes no turn for five minutes is unhealthy: each check waits 25 s
# for one. The timeout leaves a starved host time to start the check at all.
HEALTHCHECK --interval=5s --timeout=120s --start-period=300s --retries=11 CMD ["rmqcluster", "healthcheck"]

# `up` refuses to move a running stack to another series or to a stand-in unless somebody asked for that.
ARG BASE
ARG BASE_WAS_NAMED=
LABEL rmqcluster.base=${BASE} rmqcluster.base-was-named=${BASE_WAS_NAMED}
