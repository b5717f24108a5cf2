# The workers' image with the packages of the user's requirements.txt; built by `rmqcluster app`.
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
# One process imports both, and rmqcluster's own packages come first: another version of one would be ignored.
RUN python3 -m pip freeze --disable-pip-version-check --path /opt/rmqcluster >/tmp/rmqcluster.txt \
    && mkdir -p /opt/packages \
    && python3 -m pip install --no-cache-dir --disable-pip-version-check --no-input --target /opt/packages \
      --constraint /tmp/rmqcluster.txt --requirement /tmp/lists/requirements.txt \
    && rm -rf /opt/packages/rmqcluster /opt/packages/bin/rmqcluster \
    && chmod -R go=rX /opt/packages

FROM ${BASE}
COPY --from=build /opt/packages /opt/packages
ENV PATH=${PATH}:/opt/packages/bin
