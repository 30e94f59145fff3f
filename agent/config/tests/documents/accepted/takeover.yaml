apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: api.demo.example
  kubernetesVersion: v1.36
  virtualIP: 192.0.2.100
  networkAddon: none
  takeover:
    from: talos
    machines:
      - {name: old1, address: 192.0.2.11, role: controlplane}
      - {name: old2, address: 192.0.2.12, role: worker}
    etcdVersion: "3.6"
    virtualIPReleased: true
