# `make docs` builds the site from docs/. It loads nothing from elsewhere but Mermaid, on the one page with diagrams.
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
  features: [content.code.copy, navigation.footer, navigation.tabs, navigation.top, search.highlight]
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
  - Home: index.md
  - Operate:
      - compose.md
      - swarm.md
      - own-stack.md
      - hosts.md
      - adopt.md
      - migrate.md
      - production.md
      - queues.md
      - change.md
      - configure.md
      - logins.md
      - versions.md
      - scale.md
      - tls.md
      - rotate.md
      - lost-env.md
      - maintenance.md
      - patch-hosts.md
      - messages.md
      - backup.md
      - restore-volumes.md
      - disks.md
      - links.md
      - status-page.md
      - warnings.md
      - notifications.md
      - monitoring.md
      - troubleshooting.md
      - security.md
  - Use:
      - connect.md
      - proxy.md
      - applications.md
      - tasks.md
      - functions.md
      - submit.md
      - deploy-app.md
      - workers.md
      - django.md
      - fastapi.md
  - Understand:
      - concepts.md
      - glossary.md
      - promises.md
      - testing.md
      - comparison.md
      - benchmarks.md
      - architecture.md
      - contributing.md
      - adding-an-operation.md
  - Reference:
      - commands.md
      - settings.md
      - http.md
      - metrics.md
      - python.md
      - failure-cases.md
      - rules.md
      - redis.md
      - changelog.md
