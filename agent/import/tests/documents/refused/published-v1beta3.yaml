apiVersion: kubeadm.k8s.io/v1beta3
kind: InitConfiguration
nodeRegistration:
  name: cp1.${DOMAIN}
---
apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfiguration
kubernetesVersion: v1.17.4
clusterName: cluster.local
controlPlaneEndpoint: <YOUR-VIP>:6443
