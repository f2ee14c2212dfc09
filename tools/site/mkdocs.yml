# `make docs` builds the manual with this file. hooks.py adds the pages that `nav` does not list to their directory's section.
site_name: Rekindle
docs_dir: ../../docs
site_dir: ../../target/site
strict: true
use_directory_urls: false
exclude_docs: |
  /tests/
  !/repository/.*
hooks: [hooks.py]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
not_in_nav: |
  /repository/

theme:
  name: material
  font: false
  icon:
    logo: material/fire
  features: [navigation.tabs, navigation.footer, content.code.copy, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: deep orange
      toggle: { icon: material/weather-night, name: Dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: deep orange
      toggle: { icon: material/weather-sunny, name: Light mode }

extra_css: [wide.css]

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [../../clients/python]
          options:
            filters: ["!^_", "^__init__$"]
            merge_init_into_class: true
            members_order: source
            show_source: false
            show_root_toc_entry: false
            show_signature_annotations: true
            separate_signature: true
            line_length: 80
            docstring_section_style: list
            docstring_options: { warnings: false }

markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      # The anchors that GitHub generates, so that the same links work there.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }

nav:
  - Home: index.md
  - Tutorials:
      - guides/install.md
      - tutorials/quickstart.md
      - tutorials/first-workflow.md
      - tutorials/saga.md
      - tutorials/first-application.md
      - tutorials/rollback.md
      - tutorials/first-cluster.md
      - tutorials/typescript.md
      - tutorials/rust.md
      - repository/examples/README.md
  - Concepts:
      - concepts/how-it-works.md
      - concepts/applications.md
      - concepts/recovery-lines.md
      - concepts/failures.md
      - concepts/glossary.md
  - Tasks:
      - guides/errors.md
      - guides/sagas.md
      - guides/signals.md
      - guides/outputs.md
      - guides/child-sessions.md
      - guides/flow-control.md
      - guides/map.md
      - guides/ai-agents.md
      - guides/testing.md
      - guides/existing-service.md
      - guides/protocols.md
      - guides/families.md
      - guides/pools.md
      - guides/deadlines.md
      - guides/ai-agents-guardrail.md
      - guides/replication.md
      - guides/applications.md
      - guides/projects.md
      - guides/schedules.md
      - guides/changing-code.md
      - guides/rewind.md
      - guides/bulk-operations.md
      - guides/observability.md
      - guides/web-ui.md
      - guides/troubleshooting.md
  - Operations:
      - guides/production.md
      - guides/nodes.md
      - guides/security.md
      - guides/monitoring.md
      - guides/backup.md
      - guides/upgrades.md
      - guides/networks.md
      - guides/kubernetes.md
      - repository/docker/README.md
  - Deployment files:
      - deployment-files/crawler.md
      - deployment-files/python-workers.md
      - deployment-files/recovery.md
      - deployment-files/checkpoints.md
      - deployment-files/side-effects.md
      - deployment-files/workers.md
      - deployment-files/typed-workers.md
      - deployment-files/testing.md
      - deployment-files/troubleshooting.md
      - File format: reference/deployment.md
      - reference/worker-api.md
  - Reference:
      - reference/workflows.md
      - reference/python-sdk.md
      - reference/workflows.md
      - api/python.md
      - reference/typescript-sdk.md
      - api/typescript.md
      - reference/rust-sdk.md
      - api/rust.md
      - reference/ai-integrations.md
      - reference/http-api.md
      - reference/grpc.md
      - reference/cli.md
      - reference/scribble.md
      - reference/errors.md
      - reference/limits.md
      - repository/CHANGELOG.md
  - Internals:
      - repository/CONTRIBUTING.md
      - repository/ARCHITECTURE.md

extra:
  # The section that receives a directory's other pages.
  sections:
    tutorials: Tutorials
    concepts: Concepts
    guides: Tasks
    deployment-files: Deployment files
    reference: Reference
    internals: Internals
