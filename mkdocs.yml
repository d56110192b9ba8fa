# Configuration of the documentation site, which Zensical builds (`make site`).
# docs/build_site.py adds the navigation from docs/README.md.
site_name: Strandline
site_description: A Kafka-compatible event log for Kubernetes
repo_url: https://github.com/strandline/strandline
edit_uri: edit/main/docs/
theme:
  font: false # Load no fonts from other sites.
  features:
    - content.code.copy
    - navigation.footer
    - navigation.indexes
    - navigation.sections
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
markdown_extensions:
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences
