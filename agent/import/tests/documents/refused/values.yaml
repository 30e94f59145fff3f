apiVersion: kubeadm.k8s.io/v1beta3
kind: InitConfiguration
nodeRegistration:
  name: CP_1
  taints:
    - key: a b
      effect: Never
localAPIEndpoint:
  advertiseAddress: 10.1.0.300
---
apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfiguration
clusterName: My Cluster
kubernetesVersion: stable-1
controlPlaneEndpoint: https://10.0.0.10
imageRepository: nowhere
networking:
  podSubnet: 10.1.0.0/33
  serviceSubnet: 10.0.0.0/8
apiServer:
  certSANs: ["*"]
  extraVolumes:
    - name: k8s-certs
      hostPath: relative
      mountPath: /etc/ssl/certs
    - hostPath: /a
