# The cluster that the agent's config describes. Left out: what this machine has not (docker, a network).
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint:
  advertiseAddress: 10.0.2.15
  bindPort: 6443
nodeRegistration:
  name: cp1
  criSocket: unix:///run/containerd/containerd.sock
  kubeletExtraArgs:
  - {name: node-ip, value: 10.0.2.15}
timeouts: # an emulated machine needs more than the usual four minutes
  controlPlaneComponentHealthCheck: 20m
  kubeletHealthCheck: 20m
  kubernetesAPICall: 20m
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: VERSION # disk.sh says which
clusterName: bench
networking:
  podSubnet: 10.244.0.0/16
  serviceSubnet: 10.96.0.0/12
apiServer:
  certSANs: [127.0.0.1]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: systemd
resolvConf: /run/bench/resolv.conf # CoreDNS ends where no server is named
volumePluginDir: /var/lib/kubelet/volumeplugins # /usr cannot be written to
