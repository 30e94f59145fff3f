# words: hostname=W endpoint=https://x kubernetes_version=1.20 name=A image=b network_addon=c role=worker
apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfiguration
