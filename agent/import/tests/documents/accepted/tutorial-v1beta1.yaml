# As old tutorials have it: an endpoint that moves, a flannel range, docker, and flags that are gone.
apiVersion: kubeadm.k8s.io/v1beta1
kind: InitConfiguration
nodeRegistration:
  name: cp1
  kubeletExtraArgs:
    cgroup-driver: systemd
    node-ip: 192.168.56.11
    node-labels: tier=front,node.kubernetes.io/zone=a
    network-plugin: cni
    v: 2
localAPIEndpoint:
  advertiseAddress: 192.168.56.11
---
apiVersion: kubeadm.k8s.io/v1beta1
kind: ClusterConfiguration
kubernetesVersion: 1.20.2
controlPlaneEndpoint: 192.168.56.10
networking:
  podSubnet: 10.244.0.0/16
apiServer:
  certSANs:
    - 192.168.56.10
    - api.example
  extraArgs:
    authorization-mode: Node,RBAC
    insecure-port: "0"
    advertise-address: 192.168.56.11
    service-node-port-range: 30000-32000
    target-ram-mb: 512
controllerManager:
  extraArgs:
    bind-address: 0.0.0.0
    node-cidr-mask-size: "24"
    cluster-cidr: 10.244.0.0/16
scheduler:
  extraArgs:
    bind-address: 0.0.0.0
etcd:
  local:
    dataDir: /var/lib/etcd
    imageTag: 3.4.13-0
    extraArgs:
      listen-metrics-urls: http://0.0.0.0:2381
      quota-backend-bytes: "8589934592"
    serverCertSANs: [etcd.example]
    peerCertSANs: [peer.example, 192.168.56.11]
useHyperKubeImage: false
featureGates:
  IPv6DualStack: false
