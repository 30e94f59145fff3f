apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfiguration
clusterName: a
clusterName: b
networking:
  podSubnet: 10.1.0.0/16
  podSubnet: 10.2.0.0/16
---
apiVersion: kubeadm.k8s.io/v1beta2
kind: ClusterConfiguration
clusterName: c
