# What has no counterpart as a whole, fields that nobody knows, and documents of other commands.
# words: hostname=cp1 role=controlplane name=lab kubernetes_version=v1.24.1 image=embedded network_addon=none
apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfiguration
clusterName: old
kubernetesVersion: v1.23.0
controlPlaneEndpoint: 10.0.0.10:8443
imageRepository: registry.example/k8s
etcd:
  external:
    endpoints: [https://10.0.0.21:2379, https://10.0.0.22:2379]
    caFile: /etc/etcd/ca.crt
    certFile: /etc/etcd/client.crt
    keyFile: /etc/etcd/client.key
controlPlaneEndpiont: 10.0.0.11
metadata:
  creationTimestamp: null
networking:
  podsubnet: 10.9.0.0/16
  cni:
    plugin: calico
    mtu: 1400
apiServer:
  extraArgs: {}
  extraVolumes: null
---
apiVersion: kubeadm.k8s.io/v1beta2
kind: ClusterStatus
apiEndpoints:
  cp1:
    advertiseAddress: 10.0.0.11
    bindPort: 6443
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ResetConfiguration
force: true
---
