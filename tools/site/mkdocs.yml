# `make docs` builds the manual with this file. hooks.py adds the pages that `nav` does not list to their directory's section.
site_name: Rekindle
docs_dir: ../../docs
site_dir: ../../target/site
strict: true
use_directory_urls: false
exclude_docs: |
  /tests/
  /README.md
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
  - Home:
      - index.md
      - contents.md
  - The path:
      - guides/install.md
      - tutorials/first-workflow.md
      - tutorials/steps.md
      - tutorials/approvals.md
      - tutorials/fan-out.md
      - tutorials/service.md
      - tutorials/testing.md
      - guides/running/changing-code.md
      - tutorials/production.md
      - guides/roles/write.md
      - guides/roles/run.md
      - tutorials/rust.md
      - tutorials/typescript.md
      - repository/examples/README.md
  - Concepts:
      - concepts/guarantees.md
      - concepts/how-it-works.md
      - concepts/recovery-lines.md
      - concepts/transparency.md
      - concepts/glossary.md
  - Writing apps:
      - guides/writing/callbacks.md
      - guides/writing/outputs.md
      - guides/writing/stopping.md
      - guides/writing/flow-control.md
      - guides/writing/tenants.md
      - guides/writing/ai-agents.md
      - guides/writing/sql.md
      - guides/writing/recipes.md
  - Several roles:
      - guides/roles/families.md
      - guides/roles/replication.md
  - Running apps:
      - guides/running/applications.md
      - guides/running/schedules.md
      - guides/running/observability.md
      - guides/running/rewind.md
  - Operations:
      - guides/operating/nodes.md
      - guides/operating/security.md
      - guides/operating/monitoring.md
      - guides/operating/backup.md
      - guides/operating/upgrades.md
      - guides/operating/kubernetes.md
      - repository/docker/README.md
  - Reference:
      - reference/workflows.md
      - reference/python-sdk.md
      - api/python.md
      - reference/typescript-sdk.md
      - api/typescript.md
      - reference/rust-sdk.md
      - api/rust.md
      - reference/ai-support.md
      - reference/http-api.md
      - reference/cli.md
      - reference/scribble.md
      - reference/errors.md
      - reference/failures.md
      - reference/limits.md
      - repository/CHANGELOG.md
  - Other languages:
      - deployment-files/guide.md
      - deployment-files/python-workers.md
      - File format: reference/deployment.md
      - reference/worker-api.md
  - Internals:
      - repository/CONTRIBUTING.md
      - repository/ARCHITECTURE.md
      - repository/agent/wire/README.md

extra:
  # The section that receives a directory's other pages.
  sections:
    tutorials: The path
    concepts: Concepts
    guides/writing: Writing apps
    guides/roles: Several roles
    guides/running: Running apps
    guides/operating: Operations
    deployment-files: Other languages
    reference: Reference
    internals: Internals
