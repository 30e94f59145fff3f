# A further control plane machine that pods may run on, with its cluster's own registry.
# words: hostname=cp2 endpoint=api.example:443
apiVersion: kubeadm.k8s.io/v1beta3
kind: JoinConfiguration
controlPlane:
  localAPIEndpoint:
    advertiseAddress: 10.0.0.12
    bindPort: 8443
  certificateKey: 1111111111111111111111111111111111111111111111111111111111111111
discovery:
  file:
    kubeConfigPath: /etc/kubernetes/discovery.conf
  tlsBootstrapToken: abcdef.0123456789abcdef
nodeRegistration:
  name: node-2
  criSocket: unix:///var/run/containerd/containerd.sock
  imagePullPolicy: Always
  taints: []
  ignorePreflightErrors: [Swap]
skipPhases: [preflight]
patches:
  directory: /etc/kubeadm/patches
---
apiVersion: kubeadm.k8s.io/v1beta3
kind: ClusterConfiguration
clusterName: lab
kubernetesVersion: v1.26.3
controlPlaneEndpoint: api.example
imageRepository: registry.example/k8s
certificatesDir: /srv/pki
dns:
  imageRepository: registry.example/dns
  imageTag: v1.9.3
networking:
  podSubnet: 10.1.0.0/16
  serviceSubnet: 10.2.0.0/16
  dnsDomain: lab.example
apiServer:
  extraVolumes:
    - name: audit
      hostPath: /etc/audit
      mountPath: /etc/audit
      readOnly: true
      pathType: DirectoryOrCreate
  extraArgs:
    audit-policy-file: /etc/audit/policy.yaml
  timeoutForControlPlane: 10m0s
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
clusterDNS: [10.2.0.10]
clusterDomain: lab.example
maxPods: 200
serverTLSBootstrap: true
evictionHard:
  memory.available: 200Mi
  nodefs.available: 10%
featureGates:
  GracefulNodeShutdown: true
shutdownGracePeriod: 60s
authentication:
  x509:
    clientCAFile: /srv/pki/ca.crt
  webhook:
    cacheTTL: 2m0s
resolvConf: ""
tlsCipherSuites: [TLS_AES_128_GCM_SHA256]
failSwapOn: "no"
memoryReservationPolicy: None
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: ipvs
clusterCIDR: 10.1.0.0/16
ipvs:
  strictARP: true
metricsBindAddress: 0.0.0.0:10249
