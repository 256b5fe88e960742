# Alert rules for Prometheus. docs/operate/monitoring.md says what to do for each of them.
groups:
  - name: millpond
    rules:
      - alert: MillpondNoLeader
        expr: absent(millpond_coordinator_raft_leader == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "No coordinator leads. Reads go on, but the cluster cannot be changed."

      - alert: MillpondProcessDown
        expr: up{job=~"millpond-(coordinator|node)"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus."

      - alert: MillpondNodeDead
        expr: max by (job) (millpond_coordinator_members{state="dead"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Dead cache nodes: {{ $value }}. Their blocks are read from the store again."

      - alert: MillpondNodeUnreachable
        expr: max by (job, node) (millpond_coordinator_node_unreachable_from) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} runs, but others cannot reach it. Check firewalls and its --advertise."

      - alert: MillpondPinnedDataMissing
        expr: >-
          max by (job, path) (millpond_coordinator_pinned_load_present_bytes
          / millpond_coordinator_pinned_load_wanted_bytes) < 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.path }}: {{ $value | humanizePercentage }} of pinned bytes present. `millpond status` says why."

      - alert: MillpondRingUnstable
        expr: max by (job) (changes(millpond_coordinator_epoch[10m])) >= 2
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Nodes keep coming and going, and blocks move each time."

      - alert: MillpondHeartbeatsFail
        expr: increase(millpond_node_heartbeat_failures_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The node {{ $labels.instance }} does not reach the coordinators."

      - alert: MillpondDiskSick
        expr: max by (job, instance, dir) (millpond_node_disk_state{state!="normal"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.dir }} on {{ $labels.instance }} fails, is full or is read-only."

      - alert: MillpondCachedDataDamaged
        expr: >-
          increase(millpond_node_scrub_bad_blocks_total[1h]) > 0
          or increase(millpond_node_corrupt_blocks[1h]) > 0
          or increase(millpond_client_disk_corrupt_pages_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found damaged copies, and dropped them."

      - alert: MillpondDataDamagedInTransit
        expr: increase(millpond_client_peer_corrupt_pages_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} received damaged data from a node, and read it elsewhere."

      - alert: MillpondDiskTooSlow
        expr: increase(millpond_node_refused_blocks_total{reason="busy"}[5m]) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "The disks of {{ $labels.instance }} cannot keep up, so blocks are not cached."

      - alert: MillpondStoreInTrouble
        expr: max without (instance) (millpond_coordinator_store_trouble{state!="throttling"}) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The store of {{ $labels.mount }} is {{ $labels.state }}. `millpond status` has the last error."

      - alert: MillpondStoreOverloaded
        expr: max without (instance) (millpond_coordinator_store_trouble{state="throttling"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The store of {{ $labels.mount }} is throttling. `millpond status` has the last error."

      - alert: MillpondStoreUnreachable
        expr: millpond_client_unreachable_stores > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach a store."

      - alert: MillpondNodeBypassed
        expr: millpond_client_bypassed_nodes > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} bypasses a node that is slower than the store."

      - alert: MillpondLocalCacheFull
        expr: increase(millpond_client_disk_inserts_total{outcome="full"}[5m]) > 0
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Files in use take all of --cache-dir on {{ $labels.instance }}."

      - alert: MillpondReadsStall
        expr: rate(millpond_fuse_stalls_total[5m]) > 1
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "On {{ $labels.instance }}, more than one read a second takes 100 ms or more."

      - alert: MillpondStoreThrottles
        expr: increase(millpond_ufs_refused_attempts_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A store refuses or ignores requests of {{ $labels.instance }}."

      - alert: MillpondStoreDeniesAccess
        expr: sum by (job, instance) (increase(millpond_ufs_requests_total{outcome="denied"}[2m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A store refuses the credentials of {{ $labels.instance }}."

      - alert: MillpondErasureDiskFailed
        expr: millpond_ec_tolerated_failures > 0 and millpond_ec_failed_disks > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A disk of {{ $labels.store }} on {{ $labels.instance }} has failed. {{ $value }} more may fail."

      - alert: MillpondErasureNoRedundancy
        expr: millpond_ec_tolerated_failures <= 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No more disk of {{ $labels.store }} on {{ $labels.instance }} may fail."

      - alert: MillpondErasureObjectsLost
        expr: millpond_ec_lost_objects > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} objects of {{ $labels.store }} on {{ $labels.instance }} cannot be read."

      - alert: MillpondVolumeBackupOld
        expr: >-
          min by (volume) (millpond_volume_backup_age_seconds)
          > 2 * max by (volume) (millpond_volume_backup_interval_seconds > 0) + 600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The database of {{ $labels.volume }} has had no backup for {{ $value | humanizeDuration }}."

      # Garbage waits for the next backup, and for a day in a volume without regular ones.
      - alert: MillpondVolumeGarbageStays
        expr: >-
          min by (volume) (millpond_volume_garbage_age_seconds)
          > max by (volume) (millpond_volume_backup_interval_seconds) + 172800
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Unused blocks of {{ $labels.volume }} have stayed for {{ $value | humanizeDuration }}."

      - alert: MillpondVolumeDatabaseFails
        expr: increase(millpond_volume_database_errors_total[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The database of {{ $labels.volume }} fails for {{ $labels.instance }}."

      - alert: MillpondWriteBackBehind
        expr: max without (instance) (millpond_coordinator_write_back_age_seconds) > 1800
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The store of {{ $labels.mount }} is {{ $value | humanizeDuration }} behind."

      - alert: MillpondWriteBackBlocked
        expr: max without (instance) (millpond_coordinator_write_back_blocked) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A change of {{ $labels.mount }} cannot be shipped to its store."

      - alert: MillpondWriteBackFull
        expr: max without (instance) (avg_over_time(millpond_coordinator_write_back_full[5m])) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The write-back log of {{ $labels.mount }} is full, so writers wait."

      - alert: MillpondWriteBackDegraded
        expr: max without (instance) (millpond_coordinator_write_back_degraded_files) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} unshipped files of {{ $labels.mount }} lack a shard."

      - alert: MillpondWriteBackUnreadable
        expr: max without (instance) (millpond_coordinator_write_back_unreadable_files) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} unshipped files of {{ $labels.mount }} cannot be read."

      - alert: MillpondWriteBackConflict
        expr: max without (instance) (increase(millpond_coordinator_write_back_conflicts_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Another program has changed objects that {{ $labels.mount }} was about to ship."
