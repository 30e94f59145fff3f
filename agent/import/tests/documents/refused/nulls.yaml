apiVersion: kubeadm.k8s.io/v1beta3
kind: InitConfiguration
nodeRegistration:
  name: null
  kubeletExtraArgs:
    v: null
  taints: [null]
localAPIEndpoint: null
---
apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfiguration
kubernetesVersion: null
apiServer:
  certSANs: [null]
  extraVolumes: [null]
networking: ~
