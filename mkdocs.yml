# The manual as a searchable site: `just docs` builds it in target/site.
site_name: machined
site_description: An immutable, API-managed Linux for Kubernetes nodes
site_dir: target/site
# Each page is NAME.html, so that the site also works from a folder.
use_directory_urls: false
strict: true
validation:
  omitted_files: warn
  anchors: warn
  unrecognized_links: warn
hooks:
  - docs/site/source_links.py
exclude_docs: |
  /site/
theme:
  name: material
  font: false
  features: [content.code.copy, navigation.footer, navigation.tabs, search.highlight]
plugins:
  - search
markdown_extensions:
  - tables
  - toc:
      permalink: true
      toc_depth: 3
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - name: mermaid
          class: mermaid
          format: !!python/name:pymdownx.superfences.fence_code_format
extra_javascript:
  - assets/mermaid.min.js
