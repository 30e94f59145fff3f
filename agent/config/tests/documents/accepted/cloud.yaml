apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
  cloudProvider: external
  nodeAddress:
    subnets: [192.0.2.0/24]
  network:
    firewall:
      blockPodMetadataAccess: true
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: api.demo.example
  kubernetesVersion: v1.37.0
