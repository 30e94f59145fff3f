# A network as racks have it: two cards as one, VLANs on them, a bridge for virtual machines.
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
  network:
    interfaces:
      - name: bond0
        bond:
          mode: 802.3ad
          interfaces:
            - hardwareAddress: "52:54:00:12:34:56"
            - hardwareAddress: "52:54:00:12:34:57"
          transmitHashPolicy: layer3+4
          lacpRate: fast
        mtu: 9000
        addresses: [10.0.2.15/24]
        routes: [{to: 0.0.0.0/0, via: 10.0.2.1}]
      - name: bond0.100
        vlan: {id: 100, link: bond0}
        mtu: 9000
      - name: br0
        macAddress: "52:54:00:12:34:58"
        bridge: {interfaces: [bond0.100, {driver: e1000e}]}
        dhcp: True
        dhcpOptions: {ipv6: false, routeMetric: 2048}
      - name: eno3
      - name: storage
        vlan: {id: 7, link: eno3}
        addresses: [10.7.0.15/24]
      - name: eno4
        addresses: [203.0.113.5/32]
        routes:
          - {to: 0.0.0.0/0, via: 203.0.113.1, onLink: true, table: 100}
        routingRules:
          - {from: 203.0.113.5/32, table: 100}
          - {to: 198.51.100.0/24, table: 100, priority: 500}
      - {name: eno5, addresses: [10.8.0.15/24]}
      - name: tenant
        vrf: {table: 200, interfaces: [eno5]}
    unmanagedInterfaces: [{name: eno9}, {hardwareAddress: "52:54:00:12:34:59"}, {driver: ena}]
    ethernet:
      - driver: e1000e
        offloads: {tso: false, rx-gro: false}
      - hardwareAddress: "52:54:00:12:34:57"
        rings: {rx: 4096, tx: 1024}
      - name: bond0
        offloads: {tx-checksum-ip-generic: false}
    searchDomains: [demo.example]
    hosts:
      - {ip: 10.7.0.1, names: [nas, nas.demo.example]}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: api.demo.example
  kubernetesVersion: v1.37.0
