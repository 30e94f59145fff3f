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
  - docs/site/hooks.py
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
not_in_nav: |
  /decisions/0*.md
nav:
  - Home: README.md
  - Get started:
      - operations/tutorial.md
      - operations/concepts.md
      - operations/cluster-file.md
      - operations/local-clusters.md
      - operations/production.md
      - build-host.md
      - comparison.md
      - terraform/guide.md
  - How-to guides:
      - Install:
          - operations/download.md
          - operations/servers.md
          - operations/hypervisors.md
          - operations/arm64.md
          - operations/media.md
          - operations/install.md
          - operations/unattended-config.md
          - operations/air-gapped.md
          - operations/secure-boot.md
      - Clouds:
          - clouds/README.md
          - clouds/hetzner.md
          - clouds/aws.md
          - clouds/openstack.md
          - clouds/gcp.md
          - clouds/azure.md
      - Migrate:
          - operations/coming-from.md
          - operations/import-kubeadm.md
          - operations/takeover.md
          - operations/import-takeover.md
          - operations/takeover-endpoint.md
      - Configure:
          - operations/config-patches.md
          - operations/config-rollouts.md
          - operations/gitops.md
          - operations/component-settings.md
          - operations/network.md
          - operations/firewall.md
          - operations/pod-network.md
          - operations/registries.md
          - operations/disks.md
          - operations/raid.md
          - operations/encryption.md
          - operations/tang.md
          - operations/extensions.md
          - operations/build-extension.md
          - operations/endpoint.md
          - operations/addons.md
          - operations/charts.md
          - operations/cilium.md
          - operations/addon-recipes.md
          - operations/nvidia.md
          - operations/storage-extensions.md
          - operations/configs.md
      - Upgrade:
          - operations/upgrade.md
          - operations/rollback.md
          - operations/rollout.md
          - operations/rollout-gates.md
          - operations/maintenance-windows.md
          - operations/minors.md
          - operations/drain.md
          - operations/reinstall.md
          - operations/older-builds.md
      - Manage machines:
          - operations/machines.md
          - operations/reboot.md
          - operations/add-worker.md
          - operations/pools.md
          - operations/replace-control-plane.md
          - operations/disk-health.md
          - operations/replace-disk.md
          - operations/joining.md
          - operations/reset.md
      - etcd:
          - operations/etcd.md
          - operations/backups.md
          - operations/disaster-recovery.md
          - operations/etcd-topologies.md
      - Security:
          - operations/login.md
          - operations/certificates.md
          - operations/rotation.md
          - operations/secrets-leaked.md
          - operations/kubelet-serving.md
          - operations/release-keys.md
      - Monitor and troubleshoot:
          - operations/troubleshooting.md
          - operations/monitoring.md
          - operations/host.md
          - operations/support.md
  - Reference:
      - config-reference.md
      - cluster-file-reference.md
      - cli-reference.md
      - api-reference.md
      - terraform/provider.md
      - terraform/cluster.md
      - terraform/enrolment.md
      - terraform/kubeconfig.md
      - terraform/pool_user_data.md
      - operations/stages.md
      - operations/conditions.md
      - exit-codes.md
      - refusals.md
      - compatibility.md
      - support-matrix.md
      - operations/conformance.md
      - operations/cis.md
      - bench.md
      - glossary.md
      - security.md
  - Design:
      - architecture.md
      - architecture/upgrade.md
      - architecture/etcd.md
      - architecture/maintenance-lock.md
      - architecture/endpoint.md
      - architecture/static-pods.md
      - architecture/takeover.md
      - architecture/kubelet-serving.md
      - threat-model.md
      - crash-matrix.md
      - decisions/README.md
  - Development:
      - changing.md
      - testing.md
      - releasing.md
      - publishing.md
