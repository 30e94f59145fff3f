# What causes each alert, and that it does: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
- interval: 1m
  input_series:
  - {series: 'up{job="machined",instance="a",machine="cp1"}', values: '1 0x10'}
  - {series: 'up{job="machined",instance="b",machine="cp2"}', values: '1x10'}
  alert_rule_test:
  - {eval_time: 4m, alertname: MachineSilent, exp_alerts: []}
  - eval_time: 7m
    alertname: MachineSilent
    exp_alerts:
    - exp_labels: {severity: critical, job: machined, instance: a, machine: cp1}
      exp_annotations:
        summary: "cp1 does not answer at its machine API."
        runbook: "machinectl health -n cp1; its console says what it waits for."
- interval: 1m
  input_series:
  - {series: 'machined_condition_since_seconds{machine="cp1",condition="disk-full",object="/var"}', values: '60x20'}
  alert_rule_test:
  - {eval_time: 5m, alertname: MachineCondition, exp_alerts: []}
  - eval_time: 7m
    alertname: MachineCondition
    exp_alerts:
    - exp_labels: {severity: warning, machine: cp1, condition: disk-full, object: /var}
      exp_annotations:
        summary: "cp1: disk-full /var."
        runbook: "machinectl health -n cp1 says why, and what to do."
- interval: 1m
  input_series:
  - {series: 'machined_settled{machine="cp1"}', values: '0x40'}
  alert_rule_test:
  - {eval_time: 20m, alertname: MachineNotSettled, exp_alerts: []}
  - eval_time: 31m
    alertname: MachineNotSettled
    exp_alerts:
    - exp_labels: {severity: warning, machine: cp1}
      exp_annotations:
        summary: "cp1 is not as its config says."
        runbook: "machinectl status -n cp1 names the stage that waits, and for what."
- interval: 1m
  input_series:
  - {series: 'machined_node_ready{instance="a",machine="w1"}', values: '0x20'}
  - {series: 'machined_unit_active{instance="a",machine="w1",unit="kubelet.service"}', values: '1x20'}
  # No node of Kubernetes: it has no kubelet.
  - {series: 'machined_node_ready{instance="b",machine="etcd1"}', values: '0x20'}
  alert_rule_test:
  - eval_time: 16m
    alertname: MachineNodeNotReady
    exp_alerts:
    - exp_labels: {severity: critical, instance: a, machine: w1}
      exp_annotations:
        summary: "The node of w1 is not Ready."
        runbook: "machinectl status -n w1; kubectl describe node."
- interval: 1m
  input_series:
  - {series: 'machined_file_system_free_bytes{machine="cp1",mount="/var"}', values: '10x20'}
  - {series: 'machined_file_system_size_bytes{machine="cp1",mount="/var"}', values: '100x20'}
  alert_rule_test:
  - eval_time: 16m
    alertname: MachineDiskFills
    exp_alerts:
    - exp_labels: {severity: warning, machine: cp1, mount: /var}
      exp_annotations:
        summary: "/var of cp1 has 10% left."
        runbook: "Delete pods or images that fill /var; for /var/lib/etcd machinectl etcd defrag."
- interval: 1m
  input_series:
  - {series: 'machined_certificate_end_seconds{machine="cp1",certificate="apiserver"}', values: '867660x80'}
  - {series: 'machined_certificate_end_seconds{machine="cp1",certificate="etcd/peer"}', values: '20000000x80'}
  alert_rule_test:
  - eval_time: 61m
    alertname: MachineCertificateEnds
    exp_alerts:
    - exp_labels: {severity: warning, machine: cp1, certificate: apiserver}
      exp_annotations:
        summary: "The certificate apiserver of cp1 ends in 10d 0h 0m 0s, and was not renewed."
        runbook: "machinectl status -n cp1 says why the stage certs waits."
- interval: 1m
  input_series:
  - {series: 'machined_unit_restarts_total{machine="cp1",unit="kubelet.service"}', values: '0+1x30'}
  - {series: 'machined_static_pod_restarts_total{machine="cp1",pod="etcd"}', values: '0x30'}
  alert_rule_test:
  - eval_time: 30m
    alertname: MachineRestartsPrograms
    exp_alerts:
    - exp_labels: {severity: warning, machine: cp1, unit: kubelet.service}
      exp_annotations:
        summary: "kubelet.service of cp1 ends again and again."
        runbook: "machinectl logs -n cp1 UNIT; of a pod, machinectl health quotes its last lines."
- interval: 1m
  input_series:
  - {series: 'etcd_server_has_leader{machine="cp1"}', values: '1 0x10'}
  - {series: 'machined_etcd_members{machine="cp2",votes="yes",answers="no"}', values: '1x20'}
  - {series: 'machined_etcd_members{machine="cp2",votes="yes",answers="yes"}', values: '2x20'}
  - {series: 'etcd_mvcc_db_total_size_in_bytes{machine="cp1"}', values: '90x20'}
  - {series: 'etcd_server_quota_backend_bytes{machine="cp1"}', values: '100x20'}
  - {series: 'etcd_server_leader_changes_seen_total{machine="cp1"}', values: '0+1x30'}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{machine="cp1",le="0.128"}', values: '0x40'}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{machine="cp1",le="0.256"}', values: '0+100x40'}
  - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{machine="cp1",le="+Inf"}', values: '0+100x40'}
  alert_rule_test:
  - eval_time: 3m
    alertname: EtcdNoLeader
    exp_alerts:
    - exp_labels: {severity: critical, machine: cp1}
      exp_annotations:
        summary: "etcd has no leader, by the word of cp1: the cluster takes no writes."
        runbook: "machinectl etcd status; where members are lost for good, machinectl etcd recover."
  - eval_time: 11m
    alertname: EtcdMemberSilent
    exp_alerts:
    - exp_labels: {severity: critical, machine: cp2, votes: "yes", answers: "no"}
      exp_annotations:
        summary: "1 member of etcd does not answer: one more loss may cost the quorum."
        runbook: "machinectl etcd members names it; a machine that is gone for good: machinectl etcd remove."
  - eval_time: 11m
    alertname: EtcdDatabaseFills
    exp_alerts:
    - exp_labels: {severity: critical, machine: cp1}
      exp_annotations:
        summary: "etcd on cp1 uses 90% of what it may: it takes no writes when that is full."
        runbook: "machinectl etcd defrag; then look for what fills it, mostly events or custom resources."
  - eval_time: 30m
    alertname: EtcdDiskSlow
    exp_alerts:
    - exp_labels: {severity: warning, machine: cp1}
      exp_annotations:
        summary: "The disk of cp1 takes 254.7ms to keep a write of etcd; 10 ms are good."
        runbook: "Give etcd a faster disk, or the machine less to write; machinectl etcd forfeit-leadership until then."
  - eval_time: 30m
    alertname: EtcdLeaderChanges
    exp_alerts:
    - exp_labels: {severity: warning, machine: cp1}
      exp_annotations:
        summary: "etcd has had 30 leaders within an hour, by the word of cp1."
        runbook: "Slow disks or a lossy network: EtcdDiskSlow, and the network between control planes."
- interval: 1m
  input_series:
  - {series: 'machined_etcd_backup_taken_seconds{machine="cp1"}', values: '0x400'}
  - {series: 'machined_etcd_backup_interval_seconds{machine="cp1"}', values: '3600x400'}
  # One is taken every hour.
  - {series: 'machined_etcd_backup_taken_seconds{machine="cp2"}', values: '0x59 3600x59 7200x59 10800x59 14400x100'}
  - {series: 'machined_etcd_backup_interval_seconds{machine="cp2"}', values: '3600x400'}
  alert_rule_test:
  - {eval_time: 179m, alertname: EtcdBackupOld, exp_alerts: []}
  - eval_time: 182m
    alertname: EtcdBackupOld
    exp_alerts:
    - exp_labels: {severity: critical, machine: cp1}
      exp_annotations:
        summary: "The last proven copy of etcd's data is 3h 2m 0s old, by the word of cp1."
        runbook: "machinectl health says what fails; machinectl etcd backups lists what there is; machinectl etcd snapshot takes one by hand."
- interval: 1m
  input_series:
  - {series: 'machined_rollout{machine="cp1",version="1.2.0",state="held"}', values: '1x130 stale'}
  - {series: 'machined_rollout{machine="cp1",version="1.2.0",state="stopped"}', values: '_x131 1x20'}
  - {series: 'machined_rollout{machine="cp2",version="1.2.0",state="stopped"}', values: '_x131 1x20'}
  alert_rule_test:
  - {eval_time: 119m, alertname: RolloutHeld, exp_alerts: []}
  - {eval_time: 130m, alertname: RolloutStopped, exp_alerts: []}
  - eval_time: 121m
    alertname: RolloutHeld
    exp_alerts:
    - exp_labels: {severity: warning, version: 1.2.0}
      exp_annotations:
        summary: "The rollout of 1.2.0 has been held for two hours."
        runbook: "machinectl rollout status names the gate or the machine that holds it."
  - eval_time: 140m
    alertname: RolloutStopped
    exp_alerts:
    - exp_labels: {severity: warning, version: 1.2.0}
      exp_annotations:
        summary: "The rollout of 1.2.0 has stopped at a machine that failed."
        runbook: "machinectl rollout status names the machine, the reason, and how to go on."
