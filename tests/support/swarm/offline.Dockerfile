# A broker's base that already has what the members' Dockerfile downloads, so that a host without a way out can build.
ARG BASE
FROM ${BASE}
COPY image/install-python.sh requirements/image.txt /tmp/
# The content of image.txt in the previous release and in earlier ones, which tests build too.
ARG RELEASED_LOCK
ARG EARLIER_LOCK
RUN /tmp/install-python.sh with-pip \
    && printf '%s\n' "$RELEASED_LOCK" >/tmp/released.txt \
    && printf '%s\n' "$EARLIER_LOCK" >/tmp/earlier.txt \
    && for lock in image released earlier; do \
      python3 -m pip download --no-cache-dir --disable-pip-version-check --require-hashes \
        --no-deps --only-binary :all: --platform any --implementation py --abi none \
        --dest /opt/wheels --requirement "/tmp/$lock.txt" || exit; \
    done \
    && rm /tmp/install-python.sh /tmp/image.txt /tmp/released.txt /tmp/earlier.txt
RUN [ ! -d /etc/apt ] || echo 'Acquire::Retries "0";' >/etc/apt/apt.conf.d/99offline
ENV PIP_NO_INDEX=1 PIP_FIND_LINKS=/opt/wheels
