# words: hostname=cp1
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration: cp1
bootstrapTokens: abcdef.0123456789abcdef
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: [v1.33.0]
controlPlaneEndpoint: {host: a}
networking: [10.1.0.0/16]
apiServer:
  certSANs: api.example
  extraArgs:
    - v=2
    - name: v
    - value: "2"
  extraVolumes:
    name: a
scheduler:
  extraArgs: v=2
controllerManager:
  extraVolumes:
    - name: a
      hostPath: /a
      mountPath: /a
      readOnly: maybe
featureGates: all
etcd: local
