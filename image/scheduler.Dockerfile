# The members' image with what speaks to PostgreSQL; built by `rmqcluster build` after it, in the project's directory.
ARG MEMBER=rmqcluster:latest

FROM ${MEMBER} AS build
USER root
COPY image/install-python.sh /tmp/
RUN /tmp/install-python.sh with-pip
COPY requirements/tasks.txt /tmp/
# It may hold a password, so only this stage declares it: an argument shows in the history of its stage's image.
ARG PIP_INDEX_URL
RUN python3 -m pip install --no-cache-dir --disable-pip-version-check --require-hashes --no-compile \
      --only-binary :all: --target /opt/tasks --requirement /tmp/tasks.txt \
    && rm -rf /opt/tasks/bin && python3 -m compileall -q /opt/tasks

FROM ${MEMBER}
COPY --from=build /opt/tasks /opt/rmqcluster
ENTRYPOINT ["rmqcluster", "scheduler"]
HEALTHCHECK NONE
