apiVersion: machined/v1
kind: MachineConfig
machine:
  role: worker
  hostname: w1
  extensions: [lvm, intel-gpu]
  kernelArguments: [intel_iommu=on, hugepagesz=1G, hugepages=4, mitigations=auto]
  udevRules:
    - SUBSYSTEM=="block", KERNEL=="nvme*", ATTR{queue/scheduler}="none"
    - 'SUBSYSTEM=="vfio", OWNER="root", GROUP="107"'
  watchdog: {timeout: 45s}
  swap: {size: 1.5GiB}
  kubelet:
    nodeAnnotations:
      Example.com/rack: "r1, unit 7: \"lower\""
      cluster.x-k8s.io/machine: w1
  syslog: {server: "tcp://[fd00::5]"}
  iscsi:
    enabled: true
    initiatorName: iqn.2004-10.com.example:w1
  containerd:
    extraConfig:
      plugins:
        io.containerd.cri.v1.runtime:
          device_ownership_from_security_context: true
          containerd:
            runtimes:
              kata: {runtime_type: io.containerd.kata.v2, options: {ConfigPath: /var/lib/kata/configuration.toml}}
              gvisor:
                runtime_type: io.containerd.runsc.v1
                runtime_path: /var/lib/gvisor/containerd-shim-runsc-v1
        io.containerd.cri.v1.images:
          discard_unpacked_layers: true
cluster:
  name: demo
  id: 0123456789abcdef
  controlPlaneEndpoint: 192.0.2.10
  kubernetesVersion: v1.37.3
