# Every field once, with comments kept by redaction.
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: controlplane
  hostname: cp1.demo.example
  network:
    interfaces:
      - name: en*
        dhcp: true
      - hardwareAddress: "52:54:00:AB:cd:ef"
        addresses: [10.0.2.15/24, "fd00:2::15/64"]
        routes:
          - { to: 0.0.0.0/0, via: 10.0.2.2, metric: 100 }
          - to: ::/0
            via: fe80::1
          - to: 10.9.0.0/16
        mtu: 1400
      - driver: virtio_net
        dhcp: true
        mtu: 9000
    nameservers: [10.0.2.3, "fd00:2::3"]
    timeServers: [time.example, 10.0.2.4]
    firewall:
      enabled: true
      ingress:
        - name: node-exporter
          ports: [9100, 9200-9210]
          subnets: [10.0.0.0/8, "fd00:2::/32"]
          allowCluster: false
        - { name: syslog, protocol: udp, ports: ["514"] }
        - { name: same-ports-elsewhere, ports: [9100], subnets: [192.168.0.0/16] }
  nodeAddress:
    subnets: [10.0.2.0/24, "fd00:2::/64"]
  kubelet:
    extraArgs:
      - { name: v, value: 2 }          # a number is taken as written
      - name: feature-gates
        value: A=true,B=false
    extraConfig:
      maxPods: 64
      evictionHard:
        memory.available: 5%
        nodefs.available: "10%"
      serializeImagePulls: false
      clusterDNS: [169.254.20.10]
      shutdownGracePeriod: 30s
    nodeLabels:
      example.com/disk: ssd
      node.kubernetes.io/instance-type: small
      topology.kubernetes.io/zone: a
      bare: ""
    taints:
      - { key: example.com/dedicated, value: etcd, effect: NoSchedule }
      - { key: example.com/dedicated, effect: NoExecute }
    nodeIP: 10.0.2.15
  containerd:
    registryMirrors:
      docker.io:
        endpoints: [https://mirror.example, http://10.0.2.9:5000/cache]
      registry.example:5000:
        endpoints: ["https://[fd00::9]:5000"]
      "*":
        endpoints: [https://all.example/v2/proxy]
    sandboxImage: registry.example/pause:3.10
    appArmor: true
  sysctls:
    net.core.somaxconn: 65535
    net.ipv4.conf.eth0/100.rp_filter: "0"
    net.ipv4.ip_local_port_range: 1024 65000
    kernel.panic: "10"
  kernelModules: [br_netfilter, ip_vs]
  certSANs: [cp1.example, 192.0.2.1, "*.machines.example", "2001:db8::1"]
cluster:
  name: demo
  id: 0d8b5a4c-7a53-4f55-9d11-1f5b7c3e2a90
  controlPlaneEndpoint: "[fd00:2::10]:8443"
  kubernetesVersion: v1.24.17
  networking:
    podSubnet: 10.244.0.0/16, fd00:10::/56
    serviceSubnet: 10.96.0.0/12,fd00:20::/112
    dnsDomain: demo.local
  apiServer:
    extraArgs:
      - { name: service-account-issuer, value: https://a.example }
      - { name: service-account-issuer, value: https://b.example }
      - { name: audit-log-path, value: "-" }
      - { name: anonymous-auth, value: true }
    extraVolumes:
      - name: audit
        hostPath: /var/lib/audit
        mountPath: /var/log/audit
        readOnly: false
        pathType: DirectoryOrCreate
    certSANs: [api.example]
  controllerManager:
    extraArgs:
      - { name: node-cidr-mask-size-ipv6, value: "72" }
  scheduler:
    extraArgs:
      - { name: config, value: /etc/scheduler/config.yaml }
    extraVolumes:
      - { name: config, hostPath: /var/lib/scheduler, mountPath: /etc/scheduler, readOnly: true }
  etcd:
    extraArgs:
      - { name: quota-backend-bytes, value: 4294967296 }
      - { name: experimental-initial-corrupt-check, value: "true" }
    serverCertSANs: [etcd.example]
    peerCertSANs: [192.0.2.7]
  networkAddon:
    type: manifests
    manifests:
      - |
        apiVersion: v1
        kind: Namespace
        metadata:
          name: net
        ---
        apiVersion: v1
        kind: ConfigMap
        metadata: { name: net, namespace: net }
        data:
          a: "1"
  dns: { enabled: false }
  proxy:
    mode: ipvs
    extraConfig:
      ipvs: { scheduler: lc, strictARP: true }
      metricsBindAddress: "[::]:10249"
  extraManifests:
    - |
      apiVersion: v1
      kind: Secret
      metadata:
        name: pull
      stringData:
        password: do-not-show-this
    - "{apiVersion: v1, kind: Namespace, metadata: {name: other}}"
  image: registry.example:5000/k8s/mirror
  allowSchedulingOnControlPlanes: true
  excludeControlPlanesFromLoadBalancers: false
