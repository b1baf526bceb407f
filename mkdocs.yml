# The manual as a website. `make site` runs .ci/site/build.py, which adds the assets and the pages of the commands.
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
  - Tests:
      - python.md
  - One server:
      - server.md
      - nas.md
      - drives.md
      - migration.md
  - Three hosts:
      - install.md
      - concepts.md
      - hosts.md
      - failover.md
  - Tasks:
      - Connect applications:
          - clients.md
          - tls.md
          - console.md
      - Move data in and out:
          - import.md
          - minio-deployments.md
          - export.md
      - Control access:
          - users.md
          - policies.md
          - sharing.md
          - administrators.md
          - temporary-credentials.md
          - ldap.md
          - quotas.md
      - Protect data:
          - backup.md
          - snapshots.md
          - lock.md
          - encryption.md
          - disaster-recovery.md
          - standby.md
          - replication.md
      - Work with objects:
          - inventory.md
          - jobs.md
          - transactions.md
          - lifecycle.md
          - events.md
          - notifications.md
      - Serve the public:
          - website.md
          - edge.md
      - Operate:
          - operating.md
          - monitoring.md
          - upgrade.md
          - disks.md
          - changing-hosts.md
          - containers.md
          - laptop.md
          - apply.md
          - members.md
      - Plan capacity:
          - capacity.md
          - coding.md
          - compression.md
          - classes.md
  - When something is lost or broken:
      - restore.md
      - undo.md
      - recovery.md
      - runbook.md
      - troubleshooting.md
  - Reference:
      - commands.md
      - configuration.md
      - minio-server.md
      - status.md
      - network.md
      - security.md
      - s3.md
      - compatibility.md
      - rest-api.md
      - evidence.md
      - comparison.md
      - internals/benchmarks.md
  - Internals:
      - architecture.md
      - internals/glossary.md
      - internals/testing.md
      - internals/simulation.md
      - internals/fault-injection.md
      - internals/consensus.md
      - internals/raft-snapshots.md
      - internals/corruption.md
      - internals/mirrors.md
      - internals/standby.md
      - internals/bucket-snapshots.md
      - internals/version-ids.md
      - internals/minio-format.md
      - internals/garbage-collection.md
      - internals/repair.md
      - internals/data-path.md
      - internals/packs.md
      - internals/slices.md
      - internals/rewrites.md
      - internals/idle.md
      - internals/fragments.md
      - internals/compression-format.md
      - internals/encryption-format.md
      - internals/backup-format.md
