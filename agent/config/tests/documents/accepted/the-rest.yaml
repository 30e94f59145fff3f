# What no other document here has: between them they name every setting.
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: controlplane
  hostname: cp1
  install:
    disk: {serial: S64GNX0T123456, wwn: eui.0025385b71b0a2f1, path: /dev/nvme0n1}
    mirror: {model: "Samsung SSD 9*", size: ">= 400 GB", wwn: eui.0025385b71b0a2f2, path: /dev/nvme1n1}
  volumes:
    - {name: one, disk: {path: /dev/nvme2n1}, mountPath: /var/mnt/one}
    - {name: two, disk: {model: "Samsung*", size: ">= 1TB"}, mountPath: /var/mnt/two}
  network:
    interfaces:
      - {name: eth0, dhcp: true}
      - name: bond0
        bond: {mode: active-backup, interfaces: [{name: eno1}, {driver: igb}]}
        dhcp: true
      - name: br0
        bridge: {interfaces: [{name: eno2}, {hardwareAddress: "52:54:00:12:34:58"}]}
      - {name: eno5, addresses: [10.8.0.15/24]}
      - {hardwareAddress: "52:54:00:12:34:59", addresses: [10.8.1.15/24]}
      - {driver: e1000e, addresses: [10.8.2.15/24]}
      - name: tenant
        vrf: {table: 300, interfaces: [{name: eno5}, {hardwareAddress: "52:54:00:12:34:59"}, {driver: e1000e}]}
  proxy: {http: http://proxy.corp.example:3128}
  syslog:
    server: tls://logs.example
    ca: |
      -----BEGIN CERTIFICATE-----
      MIIBazCCARKgAwIBAgIQWHTMHpstfpuQXdFLZA99CTAKBggqhkjOPQQDAjAWMRQw
      EgYDVQQDDAttYWNoaW5lZC1jYTAeFw0yNjExMjEwNDQxMTlaFw0zNjExMTgwNDQ2
      MTlaMBYxFDASBgNVBAMMC21hY2hpbmVkLWNhMFkwEwYHKoZIzj0CAQYIKoZIzj0D
      AQcDQgAE7uwLenVauLnNkHcQ2yJ1rzeI+xcf03CmOH0B07LgDT+niSnKftoWoNdc
      Q4/6sqyTWpMp08wKHspqknyz/HuN+aNCMEAwDgYDVR0PAQH/BAQDAgGGMB0GA1Ud
      DgQWBBSZfidO/XjxxkR774G2d0ehcTBwWDAPBgNVHRMBAf8EBTADAQH/MAoGCCqG
      SM49BAMCA0cAMEQCIDVXUA+FS4Xuu8vV6bHc4vIZHGRh+02hVoh0Qho0oskhAiBR
      /xyn5yaD5BV2+eapru5jNbJ7c362ZMpjmqaCRe7+eQ==
      -----END CERTIFICATE-----
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: 10.0.2.100
  virtualIP: {address: 10.0.2.100, routerID: 52, advertIntervalMilliseconds: 500}
  nodeLoadBalancer: true
  kubernetesVersion: v1.37.3
  apiServer:
    timeoutForControlPlane: 5m
    authenticationConfiguration: |
      apiVersion: apiserver.config.k8s.io/v1
      kind: AuthenticationConfiguration
      jwt:
        - issuer: {url: "https://sso.example", audiences: [k]}
          claimMappings: {username: {claim: email, prefix: ""}}
    authorizationConfiguration: |
      apiVersion: apiserver.config.k8s.io/v1
      kind: AuthorizationConfiguration
      authorizers:
        - {type: Node, name: node}
        - {type: RBAC, name: rbac}
    tracingConfiguration: |
      apiVersion: apiserver.config.k8s.io/v1
      kind: TracingConfiguration
      samplingRatePerMillion: 100
  controllerManager:
    extraVolumes: [{name: a, hostPath: /var/lib/a, mountPath: /a, readOnly: true, pathType: Directory}]
    files: {a.txt: a}
  scheduler:
    extraVolumes: [{name: a, hostPath: /var/lib/a, mountPath: /a, pathType: Directory}]
    files: {a.txt: a}
  etcd:
    extraVolumes: [{name: a, hostPath: /var/lib/a, mountPath: /a, readOnly: true, pathType: Directory}]
  proxy: {enabled: false}
