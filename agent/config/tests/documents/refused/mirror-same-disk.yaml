apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
  install:
    disk: {serial: S64GNX0T123456}
    mirror: {serial: s64gnx0t123456}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: api.demo.example
  kubernetesVersion: v1.37.0
