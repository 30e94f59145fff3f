# A machine with disks of its own: two for the system, two for pods' data.
apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
  install:
    disk: {model: "Samsung SSD 9*", size: ">= 400 GB"}
    mirror: {serial: S64GNX0T654321}
  encryption: {unlock: tpm}
  volumes:
    - name: longhorn
      disk: {serial: S64GNX0T123456}
      mountPath: /var/lib/longhorn
      erase: true
    - {name: fast, disk: {wwn: eui.0025385b71b0a2f1}, mountPath: /var/mnt/fast/, size: 200GB}
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: api.demo.example
  kubernetesVersion: v1.37.0
