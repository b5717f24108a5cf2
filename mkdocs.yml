# `make docs` builds the site from docs/. It loads nothing from elsewhere but Mermaid, on the pages with diagrams.
site_name: rmqcluster
site_description: The missing operator for RabbitMQ on Docker Swarm, coordinated by Redis
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, navigation.top, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: teal, toggle: {icon: material/weather-night, name: Dark}}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: teal, toggle: {icon: material/weather-sunny, name: Light}}
plugins: [search]
hooks: [scripts/pages.py]
extra_css: [assets/site.css]
extra:
  generator: false

markdown_extensions:
  - admonition
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences: [{name: mermaid, class: mermaid}]

nav:
  - Start:
      - index.md
      - compose.md
      - demo.md
      - install.md
      - concepts.md
      - promises.md
      - comparison.md
  - Deploy:
      - plan.md
      - three-hosts.md
      - swarm.md
      - own-stack.md
      - plain-stack.md
      - hosts.md
      - production.md
      - adopt.md
      - migrate.md
  - Operate:
      - Change:
          - change.md
          - configure.md
          - queues.md
          - versions.md
          - scale.md
          - tls.md
          - rotate.md
      - Maintain:
          - maintenance.md
          - patch-hosts.md
          - backup.md
          - messages.md
      - Watch:
          - status-page.md
          - notifications.md
          - warnings.md
          - dead-letters.md
          - monitoring.md
  - Recover:
      - troubleshooting.md
      - dead-host.md
      - disks.md
      - links.md
      - repairs.md
      - lost-site.md
      - restore-volumes.md
      - lost-env.md
      - failure-cases.md
  - Write applications:
      - Clients:
          - connect.md
          - proxy.md
          - celery.md
          - protocols.md
          - applications.md
          - own-workers.md
      - Tasks:
          - tasks.md
          - functions.md
          - submit.md
          - deploy-app.md
          - workers.md
          - django.md
          - fastapi.md
  - Look up:
      - Reference:
          - commands.md
          - settings.md
          - http.md
          - metrics.md
          - python.md
          - redis.md
          - timing.md
          - security.md
          - benchmarks.md
          - glossary.md
      - Rare cases:
          - logins.md
          - change-checks.md
          - conversion.md
          - migration-rules.md
          - backup-rules.md
          - damage.md
          - plugin-data.md
          - federation.md
      - Versions:
          - rabbitmq-versions.md
          - tested-versions.md
          - earlier-releases.md
          - changelog.md
  - Contribute:
      - contributing.md
      - architecture.md
      - design.md
      - rules.md
      - testing.md
      - adding-an-operation.md
      - source-glossary.md
