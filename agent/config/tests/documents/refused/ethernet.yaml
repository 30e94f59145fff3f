# Invalid NIC offloads and ring sizes.
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
  network:
    ethernet:
      - offloads: {tso: false}
      - name: eth0
      - name: eth1
        offloads:
          tx-checksum-ip-generik: false
          --help: true
          gro: true
          rx-gro: false
      - name: eth2
        offloads: {tso: off}
      - driver: ixgbe
        rings: {rx: 0, tx: max}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: api.demo.example
  kubernetesVersion: v1.37.0
