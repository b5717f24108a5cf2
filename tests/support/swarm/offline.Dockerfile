# A broker's base that already has what the members' Dockerfile downloads, so that a host without a way out can build.
ARG BASE
FROM ${BASE}
COPY image/install-python.sh requirements/image.txt /tmp/
RUN /tmp/install-python.sh with-pip \
    && python3 -m pip download --no-cache-dir --disable-pip-version-check --require-hashes \
      --no-deps --only-binary :all: --platform any --implementation py --abi none \
      --dest /opt/wheels --requirement /tmp/image.txt \
    && rm /tmp/install-python.sh /tmp/image.txt
RUN [ ! -d /etc/apt ] || echo 'Acquire::Retries "0";' >/etc/apt/apt.conf.d/99offline
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/opt/wheels
