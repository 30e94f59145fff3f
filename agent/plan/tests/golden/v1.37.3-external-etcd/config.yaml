apiVersion: machined/v1
kind: MachineConfig
machine:
  role: controlplane
  hostname: cp1
  network:
    interfaces:
    - name: eth0
      addresses: [192.0.2.10/24]
cluster:
  name: demo
  id: 3f0c1d2e4b5a69788796a5b4c3d2e1f0
  controlPlaneEndpoint: "cluster.example.org:6443"
  kubernetesVersion: v1.37.3
  etcd:
    external:
      endpoints: ["https://192.0.2.21:2379", "https://etcd.example.org:2379"]
  image: embedded
