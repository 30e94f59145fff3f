apiVersion: machined/v1
kind: MachineConfig
machine: {role: worker, hostname: w1}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: api.demo.example
  kubernetesVersion: v1.37
  revokedClients:
    - "contractor-*"
    - {user: "admin "}
    - {user: admin, issuedBefore: 2026-03-01}
    - {user: admin, issuedBefore: "2026-03-01 12:00"}
    - {issuedBefore: 2026-03-01T12:00:00Z}
