# The workers' image with the packages of the user's lock file or requirements; built by `rmqcluster app`.
ARG BASE=rmqcluster:latest

# Begins as scheduler.Dockerfile does, so that pip comes from the cache.
FROM ${BASE} AS build
USER root
COPY image/install-python.sh /tmp/
RUN /tmp/install-python.sh with-pip
COPY project /tmp/project
COPY lists /tmp/lists
WORKDIR /tmp/project
ENV HOME=/root
# It may hold a password, so only this stage declares it: an argument shows in the history of its stage's image.
ARG PIP_INDEX_URL
# Each list gets a directory of its own: pip skips one that its target already has, although packages may share it.
RUN mkdir -p /opt/packages \
    && for list in /tmp/lists/requirements.txt /tmp/lists/locked-*.txt; do \
      [ -e "$list" ] || continue; \
      case $list in */locked-*) option=--no-deps ;; *) option=--constraint=/tmp/lists/worker.txt ;; esac; \
      part=$(mktemp -d) \
      && python3 -m pip install --no-cache-dir --disable-pip-version-check --no-input "$option" --target "$part" \
        --requirement "$list" \
      && cp -a "$part/." /opt/packages/ || exit 1; \
    done \
    && rm -rf /opt/packages/rmqcluster /opt/packages/bin/rmqcluster \
    && chmod -R go=rX /opt/packages

FROM ${BASE}
COPY --from=build /opt/packages /opt/packages
USER root
COPY image/drop-replaced.sh /tmp/
RUN /tmp/drop-replaced.sh && rm /tmp/drop-replaced.sh
USER rabbitmq
ENV PATH=${PATH}:/opt/packages/bin
