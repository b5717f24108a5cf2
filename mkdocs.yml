# `make docs` builds the site from docs/. It loads nothing from elsewhere but Mermaid, on the pages with diagrams.
site_name: rmqcluster
site_description: The missing operator for RabbitMQ on Docker Swarm and plain hosts, coordinated by Redis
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
      - install.md
      - concepts.md
      - promises.md
  - Deploy:
      - plan.md
      - swarm.md
      - hosts.md
      - migrate.md
  - Change:
      - change.md
      - configure.md
      - queues.md
      - versions.md
      - scale.md
      - tls.md
  - Operate:
      - monitoring.md
      - warnings.md
      - maintenance.md
      - backup.md
      - replay.md
      - standby.md
      - messages.md
  - Recover:
      - troubleshooting.md
      - dead-host.md
      - disks.md
      - timing.md
  - Write applications:
      - connect.md
      - applications.md
      - tasks.md
      - functions.md
      - deploy-app.md
      - django.md
  - Look up:
      - commands.md
      - settings.md
      - http.md
      - python.md
      - rules.md
      - security.md
      - benchmarks.md
      - changelog.md
  - Contribute:
      - contributing.md
      - architecture.md
      - testing.md
