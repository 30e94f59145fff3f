apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
  network:
    interfaces:
    - name: eth0
      addresses: [192.0.2.21/24]
cluster:
  name: demo
  id: 3f0c1d2e4b5a69788796a5b4c3d2e1f0
  controlPlaneEndpoint: "cluster.example.org:6443"
  kubernetesVersion: v1.37.3
  networking:
    podSubnet: "10.244.0.0/16"
    serviceSubnet: "10.96.0.0/12"
    dnsDomain: cluster.local
  image: embedded
