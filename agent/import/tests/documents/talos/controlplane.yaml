version: v1alpha1 # as talosctl gen config writes it, with what people add
debug: false
persist: true
machine:
  type: controlplane
  token: abcdef.0123456789abcdef
  ca: {crt: LS0t, key: LS0t}
  certSANs: [10.0.0.10]
  kubelet:
    image: ghcr.io/siderolabs/kubelet:v1.36.2
    defaultRuntimeSeccompProfileEnabled: true
    disableManifestsDirectory: true
    extraArgs: {rotate-server-certificates: true}
    extraConfig: {maxPods: 250, serializeImagePulls: false}
    extraMounts:
      - {destination: /var/lib/longhorn, type: bind, source: /var/lib/longhorn, options: [bind, rshared, rw]}
    nodeIP: {validSubnets: [10.0.0.0/24]}
  network:
    hostname: cp1
    nameservers: [10.0.0.1]
    extraHostEntries: [{ip: 10.0.0.5, aliases: [nas.lan]}]
    interfaces:
      - interface: bond0
        bond: {mode: 802.3ad, lacpRate: fast, xmitHashPolicy: layer3+4, interfaces: [eth0, eth1], miimon: 100}
        addresses: [10.0.0.11/24]
        mtu: 9000
        routes: [{network: 0.0.0.0/0, gateway: 10.0.0.1}]
        vip: {ip: 10.0.0.10}
        vlans:
          - {vlanId: 70, addresses: [10.0.70.11/24], mtu: 1500}
      - deviceSelector: {busPath: "0*"}
        dhcp: true
        dhcpOptions: {routeMetric: 2048}
  install:
    diskSelector: {size: ">= 400GB", serial: S64GNX0T123456}
    image: factory.talos.dev/installer/abc:v1.11.0
    wipe: false
    extraKernelArgs: [net.ifnames=0]
  registries:
    mirrors:
      docker.io: {endpoints: ["https://harbor.lan/v2/hub"], overridePath: true}
    config:
      harbor.lan: {tls: {insecureSkipVerify: true}, auth: {username: ann, password: secret}}
  sysctls: {vm.nr_hugepages: "1024", fs.inotify.max_user_watches: "1048576"}
  kernel: {modules: [{name: nvme_tcp}, {name: drbd, parameters: [usermode_helper=disabled]}]}
  nodeLabels: {topology.kubernetes.io/zone: a}
  nodeTaints: {example.com/dedicated: "db:NoSchedule"}
  time: {servers: [time.lan]}
  udev:
    rules:
      - |
        # GPUs
        SUBSYSTEM=="drm", \
          GROUP="44"
        KERNEL=="kvm", MODE="0666"
  features: {rbac: true, hostDNS: {enabled: true}}
  files: [{op: create, path: /etc/cri/conf.d/20-customization.part, content: "x"}]
cluster:
  id: b3M=
  secret: c2VjcmV0
  controlPlane: {endpoint: "https://10.0.0.10:6443"}
  clusterName: home
  network:
    dnsDomain: cluster.local
    podSubnets: [10.42.0.0/16]
    serviceSubnets: [10.43.0.0/16]
    cni: {name: none}
  token: abcdef.0123456789abcdef
  secretboxEncryptionSecret: c2VjcmV0
  ca: {crt: LS0t, key: LS0t}
  aggregatorCA: {crt: LS0t, key: LS0t}
  serviceAccount: {key: LS0t}
  apiServer:
    image: registry.k8s.io/kube-apiserver:v1.36.2
    certSANs: [10.0.0.10]
    disablePodSecurityPolicy: true
    admissionControl:
      - name: PodSecurity
        configuration:
          apiVersion: pod-security.admission.config.k8s.io/v1alpha1
          kind: PodSecurityConfiguration
          defaults: {enforce: baseline, enforce-version: latest}
          exemptions: {namespaces: [kube-system], runtimeClasses: [], usernames: []}
    auditPolicy:
      apiVersion: audit.k8s.io/v1
      kind: Policy
      rules: [{level: Metadata}]
  controllerManager:
    image: registry.k8s.io/kube-controller-manager:v1.36.2
    extraArgs: {bind-address: 0.0.0.0}
  proxy: {disabled: true, image: "registry.k8s.io/kube-proxy:v1.36.2"}
  scheduler:
    image: registry.k8s.io/kube-scheduler:v1.36.2
    config:
      apiVersion: kubescheduler.config.k8s.io/v1
      kind: KubeSchedulerConfiguration
      profiles: [{schedulerName: default-scheduler}]
  discovery: {enabled: true}
  etcd: {ca: {crt: LS0t, key: LS0t}, advertisedSubnets: [10.0.0.0/24], extraArgs: {election-timeout: "5000"}}
  coreDNS: {disabled: false}
  extraManifests: ["https://example.com/cilium.yaml"]
  inlineManifests:
    - {name: ns, contents: "apiVersion: v1\nkind: Namespace\nmetadata: {name: apps}\n"}
  allowSchedulingOnControlPlanes: true
---
apiVersion: v1alpha1
kind: KubeSpanEndpointsConfig
extraAnnouncedEndpoints: []
