apiVersion: machined/v1
kind: MachineConfig
machine:
  role: controlplane
  hostname: cp1
  encryption:
    servers: [{url: "http://198.51.100.5:7500", thumbprint: klstuj9pW_HWWVak81g9oU7Q9caArDxA_2Mr-tST9JE}]
  extensions: [lvm, multipath, zfs]
  storage:
    zfs:
      pools: [{name: tank, mountPaths: [/var/tank], forceImportFrom: "00c0ffee"}]
      ignoredPools: [lost]
    lvm:
      volumeGroups: [data]
      acceptDevices: [/dev/loop7]
      rejectDevices: ["/dev/disk/by-id/nvme-eui.*"]
      settings: {devices/issue_discards: "1", activation/activation_mode: complete}
    multipath:
      defaults: {find_multipaths: "no"}
      devices: [{vendor: NETAPP, product: LUN, settings: {no_path_retry: queue}}]
      blacklist: [{vendor: ".*", product: ".*"}, {wwid: "^eui"}]
      blacklistExceptions: [{vendor: NETAPP, product: LUN}, {wwid: "^3600a"}]
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: 192.0.2.10:6443
  kubernetesVersion: v1.37.0
