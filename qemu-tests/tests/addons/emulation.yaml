# Settings that only emulated machines get, because they would miss leases and probes. docs/testing.md lists them.
machine-config:
  cluster:
    controllerManager: {extraArgs: {leader-elect: false}}
    scheduler: {extraArgs: {leader-elect: false}}
cilium:
  operator:
    replicas: 1
    extraArgs: [--leader-election-lease-duration=300s, --leader-election-renew-deadline=240s, --leader-election-retry-period=30s]
ha-machine-config:
  cluster:
    virtualIP: {advertIntervalMilliseconds: 1000}
    etcd: {extraArgs: {heartbeat-interval: 1000, election-timeout: 10000}}
    apiServer: {timeoutForControlPlane: 30m, extraArgs: {shutdown-delay-duration: 15s}}
    controllerManager:
      extraArgs: {leader-elect-lease-duration: 120s, leader-elect-renew-deadline: 90s, leader-elect-retry-period: 15s, node-monitor-grace-period: 120s}
    scheduler:
      extraArgs: {leader-elect-lease-duration: 120s, leader-elect-renew-deadline: 90s, leader-elect-retry-period: 15s}
rollout: {machineTimeout: 1h, budgetTimeout: 30m}
metallb:
  controller:
    livenessProbe: &liveness {timeoutSeconds: 30, periodSeconds: 30, failureThreshold: 30}
    readinessProbe: &readiness {timeoutSeconds: 30}
  speaker: {livenessProbe: *liveness, readinessProbe: *readiness, wanConfig: true}
metrics-server:
  args: [--metric-resolution=60s, --kubelet-request-timeout=50s]
  livenessProbe: *liveness
  readinessProbe: *readiness
kube-network-policies: {}
database:
  primaryLease: {leaseDurationSeconds: 120, renewDeadlineSeconds: 90, retryPeriodSeconds: 10}
  probes:
    liveness: {timeoutSeconds: 30, periodSeconds: 30, failureThreshold: 30, isolationCheck: {enabled: false}}
    readiness: *readiness
postgresql: {wal_sender_timeout: 60s, wal_receiver_timeout: 60s}
