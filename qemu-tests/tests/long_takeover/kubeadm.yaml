# The timeouts and leases are long enough for emulated machines. The import passes the flags on to the new machine.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: 192.0.2.11}
nodeRegistration: {name: old1, criSocket: "unix:///run/containerd/containerd.sock", taints: []}
timeouts: {controlPlaneComponentHealthCheck: 20m, kubeletHealthCheck: 20m, kubernetesAPICall: 20m}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: VERSION
controlPlaneEndpoint: 192.0.2.1:6443
encryptionAlgorithm: ECDSA-P256
networking: {podSubnet: 10.244.0.0/16}
etcd:
  local:
    extraArgs: [{name: heartbeat-interval, value: "1000"}, {name: election-timeout, value: "10000"}]
apiServer:
  extraArgs: [{name: enable-priority-and-fairness, value: "false"}]
controllerManager:
  extraArgs:
    - {name: leader-elect-lease-duration, value: 120s}
    - {name: leader-elect-renew-deadline, value: 90s}
    - {name: leader-elect-retry-period, value: 15s}
    - {name: node-monitor-grace-period, value: 120s}
scheduler:
  extraArgs: [{name: leader-elect, value: "false"}]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
volumePluginDir: /var/lib/kubelet/volumeplugins
