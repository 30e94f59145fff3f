apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication:
  anonymous:
    enabled: false
  webhook:
    enabled: true
  x509:
    clientCAFile: /etc/kubernetes/pki/ca.crt
authorization:
  mode: Webhook
cgroupDriver: systemd
clusterDNS:
- "10.96.0.10"
clusterDomain: cluster.local
healthzBindAddress: "127.0.0.1"
healthzPort: 10248
rotateCertificates: true
staticPodPath: /etc/kubernetes/manifests
tlsCipherSuites:
- TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
- TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
- TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384
- TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384
- TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305
- TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305
volumePluginDir: /var/lib/kubelet/volumeplugins
failCgroupV1: true
shutdownGracePeriod: "30s"
shutdownGracePeriodCriticalPods: "10s"
resolvConf: /run/systemd/resolve/resolv.conf
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
imageMaximumGCAge: "336h"
