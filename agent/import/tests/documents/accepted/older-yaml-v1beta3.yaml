# words: hostname=cp1 endpoint=10.0.0.10
apiVersion: kubeadm.k8s.io/v1beta3
kind: InitConfiguration
nodeRegistration:
  taints:
    - key: node-role.kubernetes.io/master
      effect: NoSchedule
---
apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfiguration
kubernetesVersion: 1.33.1
apiServer:
  extraArgs: &args
    v: "2"
  certSANs: &names [api.example]
scheduler:
  extraArgs:
    <<: *args
    profiling: "false"
etcd:
  local: {serverCertSANs: *names}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
maxPods: 0226
serializeImagePulls: no
failSwapOn: Yes
resolvConf: /etc/resolv.conf
clusterDomain: "no"
