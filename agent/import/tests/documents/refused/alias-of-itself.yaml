apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfiguration
etcd: &etcd
  local:
    extraArgs: *etcd
---
version: v1alpha1
machine: {type: worker}
