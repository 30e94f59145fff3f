apiVersion: machined/v1
kind: MachineConfig
machine:
  role: controlplane
  hostname: cp1
  network:
    interfaces:
    - name: eth0
      addresses: [192.0.2.10/24]
    - name: br0
      bridge: {interfaces: [eth1]}
      macAddress: "52:54:00:00:00:0A"
    unmanagedInterfaces: [{driver: ena}]
cluster:
  name: demo
  id: 3f0c1d2e4b5a69788796a5b4c3d2e1f0
  controlPlaneEndpoint: "cluster.example.org:6443"
  kubernetesVersion: v1.37.0
  networking:
    podSubnet: "10.244.0.0/16"
    serviceSubnet: "10.96.0.0/12"
    dnsDomain: cluster.local
  image: registry.example.org/k8s
  apiServer:
    extraArgs:
    - name: service-account-issuer
      value: https://new.example.org
    - name: service-account-issuer
      value: https://kubernetes.default.svc.cluster.local
