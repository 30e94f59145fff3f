# Each field that v1beta4 has, with a value that means something.
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens:
  - token: abcdef.0123456789abcdef
    description: for the first workers
    expires: "2030-01-01T00:00:00Z"
certificateKey: 1111111111111111111111111111111111111111111111111111111111111111
dryRun: true
localAPIEndpoint:
  advertiseAddress: fd00::11
  bindPort: 7443
nodeRegistration:
  criSocket: unix:///var/run/crio/crio.sock
  imagePullPolicy: Never
  imagePullSerial: false
  ignorePreflightErrors: [all]
  name: cp1.example
  kubeletExtraArgs:
    - name: node-ip
      value: fd00::11,10.0.0.11
    - name: register-with-taints
      value: dedicated=infra:NoExecute,quiet:PreferNoSchedule
    - name: node-labels
      value: node-role.kubernetes.io/infra=,disk=ssd
    - name: pod-infra-container-image
      value: registry.example/pause:3.10
    - name: hostname-override
      value: other
    - name: config-dir
      value: /etc/kubelet.d
    - name: housekeeping-interval
      value: 10s
  taints:
    - key: node-role.kubernetes.io/control-plane
      effect: NoSchedule
    - key: example.com/gpu
      value: "yes"
      effect: NoExecute
      timeAdded: "2024-01-01T00:00:00Z"
patches:
  directory: /etc/kubeadm/patches
skipPhases: [addon/kube-proxy]
timeouts:
  controlPlaneComponentHealthCheck: 10m0s
  discovery: 1m0s
  etcdAPICall: 3m0s
  kubeletHealthCheck: 5m0s
  kubernetesAPICall: 2m0s
  tlsBootstrap: 6m0s
  upgradeManifests: 7m0s
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
apiServer:
  certSANs: [api.example, fd00::10]
  extraArgs:
    - name: tls-san
      value: a
    - name: audit-log-path
      value: "-"
    - name: audit-log-path
      value: /var/log/audit.log
    - name: encryption-provider-config
      value: /etc/kubernetes/enc.yaml
    - name: anonymous-auth
      value: "false"
  extraEnvs:
    - name: HTTPS_PROXY
      value: http://proxy.example
  extraVolumes:
    - name: logs
      hostPath: /var/log
      mountPath: /var/log
      pathType: ""
caCertificateValidityPeriod: 43800h0m0s
certificateValidityPeriod: 4380h0m0s
certificatesDir: /srv/pki
clusterName: lab
controlPlaneEndpoint: "[fd00::10]:443"
controllerManager:
  extraArgs:
    - name: allocate-node-cidrs
      value: "false"
    - name: secure-port
      value: "10257"
  extraEnvs:
    - name: A
      value: b
  extraVolumes:
    - name: cloud
      hostPath: /etc/cloud
      mountPath: /etc/cloud
dns:
  disabled: true
  imageRepository: registry.example/dns
  imageTag: v1
encryptionAlgorithm: ECDSA-P256
etcd:
  local:
    dataDir: /data/etcd
    extraArgs:
      - name: experimental-compaction-batch-limit
        value: "500"
      - name: data-dir
        value: /data/etcd
    extraEnvs:
      - name: ETCD_DEBUG
        value: "1"
    imageRepository: registry.example
    imageTag: 3.5.9-0
    peerCertSANs: [p.example]
    serverCertSANs: [s.example]
featureGates:
  ControlPlaneKubeletLocalMode: true
imageRepository: registry.example:5000/k8s
kubernetesVersion: v1.33.1
networking:
  dnsDomain: lab.example
  podSubnet: fd01::/56,10.1.0.0/16
  serviceSubnet: fd02::/112,10.2.0.0/16
proxy:
  disabled: true
scheduler:
  extraArgs:
    - name: config
      value: /etc/scheduler.yaml
  extraEnvs:
    - name: C
      value: d
  extraVolumes:
    - name: config
      hostPath: /etc/scheduler.yaml
      mountPath: /etc/scheduler.yaml
      readOnly: true
      pathType: File
