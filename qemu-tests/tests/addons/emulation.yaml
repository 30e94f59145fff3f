# Settings that only emulated machines get, because they would miss leases and probes. docs/testing.md lists them.
machine-config:
  cluster:
    controllerManager: {extraArgs: {leader-elect: false}}
    scheduler: {extraArgs: {leader-elect: false}}
cilium:
  operator:
    replicas: 1
    extraArgs: [--leader-election-lease-duration=300s, --leader-election-renew-deadline=240s, --leader-election-retry-period=30s]
