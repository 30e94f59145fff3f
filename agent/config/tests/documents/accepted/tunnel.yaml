# The built-in pod network across a router, on a path with an MTU of 1450.
apiVersion: machined/v1
kind: MachineConfig
machine: { role: controlplane, hostname: cp1 }
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: api.demo.example
  kubernetesVersion: v1.37.0
  networkAddon: { type: bridge, tunnel: wireguard, mtu: 1370 }
