# Holds the user's project, built from its pyproject.toml without its dependencies; built by `rmqcluster app`.
ARG BASE=rmqcluster:latest

# Begins as scheduler.Dockerfile does, so that pip comes from the cache.
FROM ${BASE} AS build
USER root
COPY image/install-python.sh /tmp/
RUN /tmp/install-python.sh with-pip
COPY project /tmp/project
COPY lists /tmp/lists
COPY code /tmp/code
WORKDIR /tmp/project
ENV HOME=/root
# It may hold a password, so only this stage declares it: an argument shows in the history of its stage's image.
ARG PIP_INDEX_URL
RUN python3 -m pip install --no-cache-dir --disable-pip-version-check --no-input --no-compile --no-deps \
      --target /opt/project --requirement /tmp/lists/requirements.txt /tmp/code \
    && rm -rf /opt/project/rmqcluster /opt/project/bin \
    && chmod -R go=rX /opt/project

FROM ${BASE}
COPY --from=build /opt/project /opt/project
