apiVersion: machined/v1
kind: MachineConfig
machine:
  role: etcd
  hostname: etcd1
  network:
    interfaces:
    - name: eth0
      addresses: [192.0.2.21/24]
cluster:
  name: demo
  id: 3f0c1d2e4b5a69788796a5b4c3d2e1f0
  controlPlaneEndpoint: "cluster.example.org:6443"
  kubernetesVersion: v1.37.3
  etcd:
    members: [192.0.2.21, 192.0.2.22, 198.51.100.23]
    extraArgs:
    - { name: quota-backend-bytes, value: "4294967296" }
