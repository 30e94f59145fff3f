apiVersion: machined/v1
kind: MachineConfig
machine:
  role: controlplane
  hostname: cp1
  extensions: [lvm, ZFS, lvm, "ghcr.io/siderolabs/gvisor:20240325", ../lvm, "", -a]
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: 192.0.2.10:6443
  kubernetesVersion: v1.37.0
