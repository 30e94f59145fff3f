apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
  network:
    interfaces:
      - {name: eth0, dhcp: true, macAddress: "52:54:00:00:00:01"}
      - {name: br0, bridge: {interfaces: [eth1]}, macAddress: "01:00:5e:00:00:01"}
    unmanagedInterfaces: [{name: eth0}, {name: eth1}, {name: "eth*"}]
  kubelet:
    extraArgs: {memory-manager-policy: static}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: 192.0.2.10
  kubernetesVersion: v1.37.3
