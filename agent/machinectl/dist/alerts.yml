# What to hear of without looking. machinectl gen prometheus puts this file beside its configuration.
groups:
- name: machined
  rules:
  - alert: MachineSilent
    expr: up{job="machined"} == 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.machine }} does not answer at its machine API."
      runbook: "machinectl health -n {{ $labels.machine }}; its console says what it waits for."
  - alert: MachineCondition
    expr: time() - machined_condition_since_seconds > 300
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.machine }}: {{ $labels.condition }} {{ $labels.object }}."
      runbook: "machinectl health -n {{ $labels.machine }} says why, and what to do."
  - alert: MachineNotSettled
    expr: machined_settled == 0
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.machine }} is not as its config says."
      runbook: "machinectl status -n {{ $labels.machine }} names the stage that waits, and for what."
  - alert: MachineNodeNotReady
    expr: machined_node_ready == 0 and on (instance) machined_unit_active{unit="kubelet.service"}
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: "The node of {{ $labels.machine }} is not Ready."
      runbook: "machinectl status -n {{ $labels.machine }}; kubectl describe node."
  - alert: MachineDiskFills
    expr: machined_file_system_free_bytes / machined_file_system_size_bytes < 0.15
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.mount }} of {{ $labels.machine }} has {{ $value | humanizePercentage }} left."
      runbook: "Delete pods or images that fill /var; for /var/lib/etcd machinectl etcd defrag."
  - alert: MachineCertificateEnds
    expr: machined_certificate_end_seconds - time() < 14 * 86400
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: "The certificate {{ $labels.certificate }} of {{ $labels.machine }} ends in {{ $value | humanizeDuration }}, and was not renewed."
      runbook: "machinectl status -n {{ $labels.machine }} says why the stage certs waits."
  - alert: MachineRestartsPrograms
    expr: increase(machined_unit_restarts_total[1h]) > 5 or increase(machined_static_pod_restarts_total[1h]) > 5
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.unit }}{{ $labels.pod }} of {{ $labels.machine }} ends again and again."
      runbook: "machinectl logs -n {{ $labels.machine }} UNIT; of a pod, machinectl health quotes its last lines."
  - alert: RolloutStopped
    expr: max by (version) (machined_rollout{state="stopped"})
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The rollout of {{ $labels.version }} has stopped at a machine that failed."
      runbook: "machinectl rollout status names the machine, the reason, and how to go on."
  - alert: RolloutHeld
    expr: max by (version) (machined_rollout{state="held"})
    for: 2h
    labels: {severity: warning}
    annotations:
      summary: "The rollout of {{ $labels.version }} has been held for two hours."
      runbook: "machinectl rollout status names the gate or the machine that holds it."
- name: etcd
  rules:
  - alert: EtcdNoLeader
    expr: etcd_server_has_leader == 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "etcd has no leader, by the word of {{ $labels.machine }}: the cluster takes no writes."
      runbook: "machinectl etcd status; where members are lost for good, machinectl etcd recover."
  - alert: EtcdMemberSilent
    expr: machined_etcd_members{votes="yes",answers="no"} > 0
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: "{{ $value }} member of etcd does not answer: one more loss may cost the quorum."
      runbook: "machinectl etcd members names it; a machine that is gone for good: machinectl etcd remove."
  - alert: EtcdDatabaseFills
    expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.8
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: "etcd on {{ $labels.machine }} uses {{ $value | humanizePercentage }} of what it may: it takes no writes when that is full."
      runbook: "machinectl etcd defrag; then look for what fills it, mostly events or custom resources."
  - alert: EtcdDiskSlow
    expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[10m])) > 0.1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "The disk of {{ $labels.machine }} takes {{ $value | humanizeDuration }} to keep a write of etcd; 10 ms are good."
      runbook: "Give etcd a faster disk, or the machine less to write; machinectl etcd forfeit-leadership until then."
  - alert: EtcdLeaderChanges
    expr: increase(etcd_server_leader_changes_seen_total[1h]) > 5
    labels: {severity: warning}
    annotations:
      summary: "etcd has had {{ $value | humanize }} leaders within an hour, by the word of {{ $labels.machine }}."
      runbook: "Slow disks or a lossy network: EtcdDiskSlow, and the network between control planes."
  - alert: EtcdBackupOld
    expr: time() - machined_etcd_backup_taken_seconds > 2 * machined_etcd_backup_interval_seconds
    for: 1h
    labels: {severity: critical}
    annotations:
      summary: "The last proven copy of etcd's data is {{ $value | humanizeDuration }} old, by the word of {{ $labels.machine }}."
      runbook: "machinectl health says what fails; machinectl etcd backups lists what there is; machinectl etcd snapshot takes one by hand."
