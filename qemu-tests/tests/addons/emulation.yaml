# Settings that only emulated machines get, because they would miss leases and probes. docs/testing.md lists them.
machine-config:
  cluster:
    controllerManager: {extraArgs: {leader-elect: false}}
    scheduler: {extraArgs: {leader-elect: false}}
cilium:
  operator:
    replicas: 1
    extraArgs: [--leader-election-lease-duration=300s, --leader-election-renew-deadline=240s, --leader-election-retry-period=30s]
metrics-server: &probes
  livenessProbe: {timeoutSeconds: 30, periodSeconds: 30, failureThreshold: 30}
  readinessProbe: {timeoutSeconds: 30}
metallb:
  controller: *probes
  speaker: *probes
database:
  primaryLease: {leaseDurationSeconds: 120, renewDeadlineSeconds: 90}
  probes:
    liveness: {timeoutSeconds: 30, failureThreshold: 30, isolationCheck: {enabled: false}}
    readiness: {timeoutSeconds: 30}
