version: v1alpha1 # as newer releases write it: nearly all of it in documents of their own
machine:
  type: controlplane
  token: abcdef.0123456789abcdef
  ca: {crt: LS0t, key: LS0t}
  certSANs: []
  features: {diskQuotaSupport: true}
cluster:
  token: abcdef.0123456789abcdef
  etcd: {ca: {crt: LS0t, key: LS0t}}
---
apiVersion: v1alpha1
kind: DiscoveryServiceConfig
name: default
endpoint: https://discovery.example/
---
apiVersion: v1alpha1
kind: DiscoveryIdentityConfig
clusterID: b3M=
clusterSecret: c2VjcmV0
---
apiVersion: v1alpha1
kind: UnattendedInstallConfig
installer: {}
provisioning: {diskSelector: {match: disk.serial == "S64GNX0T123456"}, wipe: false}
---
apiVersion: v1alpha1
kind: ResolverConfig
nameservers: [{address: 10.0.0.1}, {address: 9.9.9.9, protocol: DoT, tlsServerName: dns.example}]
searchDomains: {domains: [home.example]}
hostDNS: {enabled: true, forwardKubeDNSToHost: true}
---
apiVersion: v1alpha1
kind: HostnameConfig
hostname: cp1.home.example
---
apiVersion: v1alpha1
kind: LinkAliasConfig
name: net0
selector: {match: mac(link.permanent_addr) == "52:54:00:12:34:56"}
---
apiVersion: v1alpha1
kind: LinkAliasConfig
name: net1
selector: {match: mac(link.permanent_addr) == "52:54:00:12:34:57"}
---
apiVersion: v1alpha1
kind: BondConfig
name: bond0
parentLinks: [net0, net1]
bondMode: 802.3ad
xmitHashPolicy: layer3+4
lacpRate: fast
miimon: 100
updelay: 200
mtu: 9000
addresses: [{address: 10.0.0.11/24}]
routes: [{gateway: 10.0.0.1}]
---
apiVersion: v1alpha1
kind: VLANConfig
name: bond0.70
vlanID: 70
parent: bond0
mtu: 1500
---
apiVersion: v1alpha1
kind: DHCPv4Config
name: bond0.70
routeMetric: 2048
---
apiVersion: v1alpha1
kind: Layer2VIPConfig
name: 10.0.0.10
link: bond0
---
apiVersion: v1alpha1
kind: StaticHostConfig
name: 10.0.0.5
hostnames: [nas.lan]
---
apiVersion: v1alpha1
kind: TimeSyncConfig
ntp: {servers: [time.lan]}
---
apiVersion: v1alpha1
kind: RegistryMirrorConfig
name: docker.io
endpoints: [{url: "https://harbor.lan/v2/hub", overridePath: true}]
---
apiVersion: v1alpha1
kind: RegistryTLSConfig
name: harbor.lan
insecureSkipVerify: true
---
apiVersion: v1alpha1
kind: RegistryAuthConfig
name: harbor.lan
username: ann
password: c2VjcmV0
---
apiVersion: v1alpha1
kind: WatchdogTimerConfig
device: /dev/watchdog0
timeout: 2m0s
---
apiVersion: v1alpha1
kind: SwapVolumeConfig
name: swap
provisioning: {diskSelector: {match: "!system_disk"}, minSize: 4GiB, maxSize: 8GiB}
---
apiVersion: v1alpha1
kind: UserVolumeConfig
name: data
provisioning: {diskSelector: {match: disk.wwid == "eui.0025385b71b0a2f1"}, maxSize: 200GB}
filesystem: {type: xfs}
---
apiVersion: v1alpha1
kind: UserVolumeConfig
name: fast
provisioning: {diskSelector: {match: disk.transport == "nvme" && !system_disk}}
---
apiVersion: v1alpha1
kind: VolumeConfig
name: EPHEMERAL
mount: {secure: true}
---
apiVersion: v1alpha1
kind: EnvironmentConfig
variables: {HTTPS_PROXY: "http://proxy.lan:3128", no_proxy: "10.0.0.0/8,.lan", GRPC_GO_LOG_SEVERITY_LEVEL: info}
---
apiVersion: v1alpha1
kind: KernelModuleConfig
name: drbd
parameters: [usermode_helper=disabled]
---
apiVersion: v1alpha1
kind: SysctlConfig
params: {vm.nr_hugepages: "1024"}
---
apiVersion: v1alpha1
kind: UdevRulesConfig
rules: ['SUBSYSTEM=="drm", GROUP="44"']
---
apiVersion: v1alpha1
kind: NetworkDefaultActionConfig
ingress: block
---
apiVersion: v1alpha1
kind: NetworkRuleConfig
name: node-exporter
portSelector: {ports: [9100, 9200-9210], protocol: tcp}
ingress: [{subnet: 10.0.9.0/24}]
---
apiVersion: v1alpha1
kind: KubeClusterConfig
clusterName: home
endpoint: https://10.0.0.10:6443
---
apiVersion: v1alpha1
kind: KubeNodeConfig
nodeIP: {validSubnets: [10.0.0.0/24, "!10.0.0.10/32"]}
labels:
  node-role.kubernetes.io/control-plane: ""
  node.kubernetes.io/exclude-from-external-load-balancers: ""
  topology.kubernetes.io/zone: a
annotations: {example.com/rack: r13a25}
taints: {node-role.kubernetes.io/control-plane: NoSchedule, example.com/dedicated: "db:NoExecute"}
---
apiVersion: v1alpha1
kind: KubeletConfig
image: ghcr.io/siderolabs/kubelet:v1.37.1
config: {maxPods: 250}
clusterDNS: [169.254.20.10]
extraArgs: {v: "2"}
defaultRuntimeSeccompProfileEnabled: true
---
apiVersion: v1alpha1
kind: KubeNetworkConfig
dnsDomain: cluster.local
podSubnets: [10.42.0.0/16]
serviceSubnets: [10.43.0.0/16]
---
apiVersion: v1alpha1
kind: KubeAPIServerCAConfig
issuingCA: {cert: x, key: y}
---
apiVersion: v1alpha1
kind: KubePrismConfig
port: 7445
---
apiVersion: v1alpha1
kind: KubeAdmissionControlConfig
name: PodSecurity
configuration:
  apiVersion: pod-security.admission.config.k8s.io/v1alpha1
  kind: PodSecurityConfiguration
  defaults: {enforce: baseline}
---
apiVersion: v1alpha1
kind: KubeAuditPolicyConfig
configuration:
  apiVersion: audit.k8s.io/v1
  kind: Policy
  rules: [{level: Metadata}]
---
apiVersion: v1alpha1
kind: KubeAuthenticationConfig
configuration:
  anonymous: {enabled: true, conditions: [{path: /livez}, {path: /readyz}, {path: /healthz}]}
  jwt: []
---
apiVersion: v1alpha1
kind: KubeAuthorizerConfig
name: rbac
type: RBAC
---
apiVersion: v1alpha1
kind: KubeAPIServerConfig
image: registry.k8s.io/kube-apiserver:v1.37.1
extraArgs: {service-account-issuer: ["https://a.lan", "https://b.lan"]}
certExtraSANs: [10.0.0.10]
---
apiVersion: v1alpha1
kind: KubeControllerManagerConfig
image: registry.k8s.io/kube-controller-manager:v1.37.1
---
apiVersion: v1alpha1
kind: KubeSchedulerConfig
image: registry.k8s.io/kube-scheduler:v1.37.1
config: {profiles: [{schedulerName: default-scheduler}]}
---
apiVersion: v1alpha1
kind: KubeProxyConfig
enabled: false
---
apiVersion: v1alpha1
kind: KubeCoreDNSConfig
enabled: true
---
apiVersion: v1alpha1
kind: KubeInlineManifestConfig
name: ns
manifest: |
  apiVersion: v1
  kind: Namespace
  metadata: {name: apps}
---
apiVersion: v1alpha1
kind: SomethingNewConfig
name: x
