# The members' image with the compiled libraries of the backup service; built by `rmqcluster build` after it.
ARG MEMBER=rmqcluster:latest

# Begins as scheduler.Dockerfile does, so that pip comes from the cache.
FROM ${MEMBER} AS build
USER root
COPY image/install-python.sh /tmp/
RUN /tmp/install-python.sh with-pip
COPY requirements/backup.txt /tmp/
# It may hold a password, so only this stage declares it: an argument shows in the history of its stage's image.
ARG PIP_INDEX_URL
RUN python3 -m pip install --no-cache-dir --disable-pip-version-check --require-hashes --no-compile \
      --no-deps --only-binary :all: --target /opt/backup --requirement /tmp/backup.txt \
    && rm -rf /opt/backup/bin && python3 -m compileall -q /opt/backup

FROM ${MEMBER}
COPY --from=build /opt/backup /opt/rmqcluster
USER root
# A new volume takes the owner and mode of its directory.
RUN mkdir -p /var/lib/rmqcluster/points && chown rabbitmq:rabbitmq /var/lib/rmqcluster/points \
    && chmod 700 /var/lib/rmqcluster/points
USER rabbitmq
ENTRYPOINT ["rmqcluster", "backup-service"]
HEALTHCHECK NONE
