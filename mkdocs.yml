# The manual as a website. `make site` runs .ci/site/build.py, which adds the assets.
site_name: Trilith
strict: true

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false # the theme would load its fonts from another site
  favicon: assets/icon.svg
  logo: assets/icon.svg
  features: [content.code.copy, navigation.footer, navigation.prune]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: custom
      toggle: { icon: material/weather-night, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: custom
      toggle: { icon: material/weather-sunny, name: Switch to light mode }

extra_css: [assets/site.css]
extra_javascript: [assets/copy.js]

markdown_extensions:
  - sane_lists
  - toc:
      permalink: true
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format

nav:
  - README.md
  - tour.md
  - install.md
  - python.md
  - Run:
      - run/server.md
      - run/drives.md
      - run/hosts.md
      - run/containers.md
      - run/tls.md
      - run/redundancy.md
      - run/capacity.md
      - run/operate.md
      - run/troubleshooting.md
  - Use:
      - use/clients.md
      - use/console.md
      - use/snapshots.md
      - use/lifecycle.md
      - use/events.md
      - use/transactions.md
      - use/edge.md
  - Control access:
      - access/users.md
      - access/single-sign-on.md
      - access/sharing.md
      - access/encryption.md
      - access/security.md
  - Protect data:
      - protect/backup.md
      - protect/recovery.md
      - protect/second-site.md
  - Move data:
      - move/minio.md
      - move/import-export.md
  - Reference:
      - reference/commands.md
      - reference/settings.md
      - reference/metrics.md
      - reference/errors.md
      - reference/s3.md
      - reference/s3-operations.md
      - reference/rest.md
      - reference/python.md
      - reference/minio.md
  - Internals:
      - internals/architecture.md
      - internals/consensus.md
      - internals/metadata-integrity.md
      - internals/chunks.md
      - internals/formats.md
      - internals/tests.md
      - internals/results.md
