# words: role=worker hostname=w1 endpoint=10.0.0.10 kubernetes_version=v1.33.0
apiVersion: kubeadm.k8s.io/v1beta3
kind: InitConfiguration
