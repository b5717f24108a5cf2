# The workers' image with the user's code; built by `rmqcluster app`.
ARG BASE=rmqcluster:latest
ARG SCHEDULER=rmqcluster-scheduler:latest

# What `Tasks` needs. The schedulers have it, so it takes no index.
FROM ${SCHEDULER} AS extra
USER root
RUN mkdir -p -m 755 /tmp/extra \
    && for path in /opt/rmqcluster/cronsim* /opt/rmqcluster/psycopg* /opt/rmqcluster/tzdata* /opt/rmqcluster/typing_extensions*; do \
      [ ! -e "$path" ] || cp -a "$path" /tmp/extra/; \
    done

FROM ${BASE}
USER root
COPY --from=extra /tmp/extra /opt/tasks
# Not PYTHONPATH: rmqcluster ignores it, and what a task starts does not inherit it.
# The application's packages come before /opt/tasks, and a psycopg among them must not meet another version's binary.
RUN site=$(python3 -c 'import site; print(site.getsitepackages()[0])') && mkdir -p "$site" \
    && printf '%s\n' /opt/rmqcluster /app "import site; site.addsitedir('/opt/project')" \
      "import site; site.addsitedir('/opt/packages')" >"$site/rmqcluster-app.pth" \
    && if python3 -c 'import importlib.util, sys; sys.exit(not importlib.util.find_spec("psycopg"))'; then \
      rm -rf /opt/tasks/psycopg /opt/tasks/psycopg-* /opt/tasks/psycopg_binary*; \
    fi \
    && echo /opt/tasks >>"$site/rmqcluster-app.pth"
COPY project /opt/project
COPY code /app
WORKDIR /app
USER rabbitmq
ENTRYPOINT ["rmqcluster", "worker"]
HEALTHCHECK NONE
# Stored format: tells the next deploy that the workers have no file that git ignores.
LABEL rmqcluster.app-follows-git=yes
