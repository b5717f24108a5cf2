# The workers' image with the user's code; built by `rmqcluster swarm app`.
ARG BASE=rmqcluster:latest

FROM ${BASE}
USER root
# Not PYTHONPATH: rmqcluster ignores it, and what a task starts does not inherit it.
RUN site=$(python3 -c 'import site; print(site.getsitepackages()[0])') && mkdir -p "$site" \
    && printf '%s\n' /opt/rmqcluster /app "import site; site.addsitedir('/opt/packages')" >"$site/rmqcluster-app.pth"
COPY code /app
WORKDIR /app
USER rabbitmq
ENTRYPOINT ["rmqcluster", "worker"]
HEALTHCHECK NONE
