# Alert rules for Cistern gateways. None fires while a gateway restarts or another one takes over.
# severity: critical means that records are not accepted, or not drained although the upstream responds.
# On a site, several gateways can report the same fault: let Alertmanager group by alertname and site.
# "unless on (report_key)" drops what `cistern fleet` says about a gateway that Prometheus scrapes directly.

groups:
  - name: cistern
    rules:
      # If its reports are missing too, CisternGatewayUnresponsive fires instead.
      - alert: CisternGatewayUnreachable
        expr: >-
          up{job="cistern"} == 0 unless on (job, instance)
          (last_over_time(cistern_info{report_key!=""}[7d]) and on (report_key) cistern_warning{code="GATEWAY_UNRESPONSIVE"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the gateway does not respond"
          description: "Check its power and its network. Its records stay on its disk. On a site, the other gateways take over, and devices can use them."

      # From /metrics of `cistern fleet --serve`.
      - alert: CisternGatewayUnresponsive
        expr: cistern_warning{code="GATEWAY_UNRESPONSIVE"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the gateway does not report"
          description: "Check its power, its network and its uplink. Records that it has acknowledged are on its disk, and are delivered when it is back."

      - alert: CisternReportsUnreadable
        expr: cistern_warning{code=~"UPSTREAM_UNREADABLE|REPORTS_UNREAD|REPORTS_BEHIND|REPORT_INVALID|WARNING_UNKNOWN"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: `cistern fleet` can't read all reports of the gateways"
          description: "Until it can, its metrics are old or incomplete. Its web UI shows the reason and a hint."

      - alert: CisternGatewayRestarts
        expr: changes(process_start_time_seconds{job="cistern"}[1h]) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the gateway starts again and again"
          description: "`cistern bundle` collects its log and its state. The last lines of the log before a start have the reason."

      # An early notice that covers a weekend. CisternDiskNearlyFull follows a day before the disk is full.
      - alert: CisternDiskFullSoon
        expr: cistern_storage_time_until_full_seconds < 3 * 86400 and cistern_storage_filling == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk will be full in {{ $value | humanizeDuration }}"
          description: "Bring the uplink back, or raise max_bytes in [storage]. Otherwise records will be rejected or dropped, depending on each stream's when_full."

  # One rule for each warning of a gateway, with its hint. Generated from agent/api/warnings.go.
  - name: cistern-warnings
    rules:
      - alert: CisternStoreFailed
        expr: cistern_warning{code="STORE_FAILED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a write to the disk has failed"
          description: "Replace the disk if this persists or recurs; the kernel log has the errors. No records are acknowledged until the journal's tail can be read back, which the gateway retries every few seconds. `cistern status` has the details."
      - alert: CisternDiskFull
        expr: cistern_warning{code="DISK_FULL"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the disk is full"
          description: "Restore the uplink, or raise max_bytes in [storage] if the disk has free space; devices will resend their messages. Do not remove the disk: it holds the backlog. `cistern status` has the details."
      - alert: CisternMessagesUnacked
        expr: cistern_warning{code="MESSAGES_UNACKED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: messages are not being acknowledged"
          description: "Bring the listed gateways back online, or fix the reported cause. Until then, messages wait in memory and devices resend them. `cistern status` has the details."
      - alert: CisternPartitionOpenFailed
        expr: cistern_warning{code="PARTITION_OPEN_FAILED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a partition can't be opened and accepts no records"
          description: "Fix the reported error; the gateway retries automatically. After I/O errors, check the disk's contacts and power supply. `cistern status` has the details."
      - alert: CisternSiteNoQuorum
        expr: cistern_warning{code="SITE_NO_QUORUM"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the site has no quorum"
          description: "Restore the missing gateways or the network between them; until then, the site may not acknowledge or send anything. If they are permanently gone, run `cistern site remove` with their names. `cistern status` has the details."
      - alert: CisternDrainStopped
        expr: cistern_warning{code="DRAIN_STOPPED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a partition has stopped draining"
          description: "Fix the reported cause, and the drain resumes automatically. Until then, its records stay on disk and other partitions keep draining. `cistern status` has the details."
      - alert: CisternPartitionLeaderless
        expr: cistern_warning{code="PARTITION_LEADERLESS"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a partition has no leader"
          description: "Bring back the listed gateway or disk: it may hold records that no other gateway has. If it is permanently gone or its log was orphaned, run: `cistern partitions elect --unclean`. `cistern status` has the details."
      - alert: CisternRepairPending
        expr: cistern_warning{code="REPAIR_PENDING"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a disk lost records that are not repaired yet"
          description: "These partitions do not drain until the records are repaired. To drain without them: `cistern drain skip STREAM/PARTITION --to OFFSET`, with the offset after the last lost record. `cistern status` has the details."
      - alert: CisternSiteForming
        expr: cistern_warning{code="SITE_FORMING"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the site has not formed yet"
          description: "Fix the reported cause, if any. A new site forms once bootstrap_expect gateways are connected: start them with the same cistern.toml and key, or add them from here with `cistern site invite`. `cistern status` has the details."
      - alert: CisternNameConflict
        expr: cistern_warning{code="NAME_CONFLICT"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: two gateways have the same name"
          description: "Rename one of them and restart it: `sudo hostnamectl set-hostname gateway-2`, then `sudo systemctl restart --no-block cistern`. Or set name in [gateway] of its gateway.toml. `cistern status` has the details."
      - alert: CisternGatewayRemoved
        expr: cistern_warning{code="GATEWAY_REMOVED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a gateway was removed from the site"
          description: "Turn it off, or have it rejoin with its records: stop it, run `cistern site remove` on it, and start it. Until then, its devices must use another gateway. `cistern status` has the details."
      - alert: CisternSiteConfigRejected
        expr: cistern_warning{code="SITE_CONFIG_REJECTED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a gateway without the site config admits no clients"
          description: "Fix the reported cause in the site config, or in this gateway's local config or environment and restart it. Until then it keeps replicating, but devices must use another gateway. `cistern status` has the details."
      - alert: CisternCertificateUnusable
        expr: cistern_warning{code="CERTIFICATE_UNUSABLE"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the certificate for devices can't be used"
          description: "Put a valid certificate and its key in the files that cert_file and key_file point to. The gateway picks them up immediately. `cistern status` has the details."
      - alert: CisternAssertionFailed
        expr: cistern_warning{code="ASSERTION_FAILED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: Cistern detected an internal error"
          description: "Records may be lost or duplicated; the warning clears on restart. File a bug report and attach a bundle from each gateway in the site: `cistern bundle`. `cistern status` has the details."
      - alert: CisternDataInMemory
        expr: cistern_warning{code="DATA_IN_MEMORY"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the data directory is in memory"
          description: "A power cut erases its records: move it to a disk by setting data in [gateway]. On a Raspberry Pi, disable the overlay and reboot: `sudo raspi-config nonint disable_overlayfs`. `cistern status` has the details."
      - alert: CisternDataInContainer
        expr: cistern_warning{code="DATA_IN_CONTAINER"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the data directory is inside a container"
          description: "It will be deleted with the container, so mount a volume, such as `-v cistern:/data`. Do not remove this container until `cistern status` shows an empty backlog. `cistern status` has the details."
      - alert: CisternGatewayDown
        expr: cistern_warning{code="GATEWAY_DOWN"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway is down"
          description: "Check its power, disk and network; its devices must use the other gateways. If it is broken, start a replacement under the same name, with a code from: `cistern site invite`. `cistern status` has the details."
      - alert: CisternLinkBroken
        expr: cistern_warning{code="LINK_BROKEN"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: gateways can't connect to each other"
          description: "Allow TCP to the listed address in both directions. If large packets are dropped, fix the MTU of the tunnel or router and allow ICMP. `cistern status` has the details."
      - alert: CisternLargePacketsLost
        expr: cistern_warning{code="LARGE_PACKETS_LOST"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: large packets are dropped between gateways"
          description: "Fix the MTU of the tunnel or router between them, and allow ICMP. Until then, the gateways send small packets, which is slower. `cistern status` has the details."
      - alert: CisternVipUnassigned
        expr: cistern_warning{code="VIP_UNASSIGNED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: no gateway holds the virtual IP"
          description: "Fix the reported cause. The virtual IP requires a majority of the voters to be reachable over UDP, and no other host may be using it. `cistern status` has the details."
      - alert: CisternVipConflict
        expr: cistern_warning{code="VIP_CONFLICT"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: another host is using the site's virtual IP"
          description: "Find the host with this MAC address, and turn it off or change its IP address. Until then, devices may send their messages to it instead of the site. `cistern status` has the details."
      - alert: CisternVipUnusable
        expr: cistern_warning{code="VIP_UNUSABLE"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway can't hold the virtual IP"
          description: "Fix the reported cause. Until then, only the other gateways can hold it: see docs/guides/devices.md. `cistern status` has the details."
      - alert: CisternLinkSlow
        expr: cistern_warning{code="LINK_SLOW"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: gateways are too far apart for one site"
          description: "Check whether other traffic saturates this link, or make each location its own site. With round trips above 0.5 s, replicas fall out of sync and acknowledgments arrive late or not at all. `cistern status` has the details."
      - alert: CisternUdpBlocked
        expr: cistern_warning{code="UDP_BLOCKED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: UDP is blocked between gateways"
          description: "Allow UDP to the gossip port in [site], in both directions. Until then, the gateways fall back to TCP, which needs more packets and detects failures later. `cistern status` has the details."
      - alert: CisternDiskFailing
        expr: cistern_warning{code="DISK_FAILING"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk is worn out or rejects writes"
          description: "Replace it now: stop the gateway and copy its data directory to a new disk. In a site, remove the gateway instead, and have it rejoin with an empty disk. `cistern status` has the details."
      - alert: CisternDiskUnreadable
        expr: cistern_warning{code="DISK_UNREADABLE"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records can't be read from the disk"
          description: "Check the disk's contacts and power; readers wait and retry. If a sector stays bad, copy the disk with ddrescue, or drain without its records: `cistern drain skip STREAM/PARTITION --to OFFSET`. `cistern status` has the details."
      - alert: CisternRecordsDiscarded
        expr: cistern_warning{code="RECORDS_DISCARDED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the site continued without a gateway's disk"
          description: "If a missing disk still works, start a gateway with it to drain its records (without [site] if it can't rejoin). Repeat recent changes to users and ACLs, then dismiss this: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternRecordsLost
        expr: cistern_warning{code="RECORDS_LOST"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a disk lost acknowledged records"
          description: "No other gateway has these records; replace the disk before it loses more. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternRecordsRepaired
        expr: cistern_warning{code="RECORDS_REPAIRED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a disk lost records, which were repaired"
          description: "No records are missing, but replace the disk if `cistern check` finds more damage. The warning clears on restart. `cistern status` has the details."
      - alert: CisternRecordsDropped
        expr: cistern_warning{code="RECORDS_DROPPED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records were dropped by a size or age limit"
          description: "Raise max_bytes in [storage] or the stream's retention, or restore the uplink sooner. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternJournalIncomplete
        expr: cistern_warning{code="JOURNAL_INCOMPLETE"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the journal may be incomplete"
          description: "No records are known to be missing; unless files were deleted or restored by hand, replace the disk. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternDiskDamaged
        expr: cistern_warning{code="DISK_DAMAGED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a disk lost data that it had flushed"
          description: "The gateway fetches missing records from the other replicas. Unless files were deleted or restored by hand, replace the disk; the warning clears after a day. `cistern status` has the details."
      - alert: CisternDuplicateCheckFailed
        expr: cistern_warning{code="DUPLICATE_CHECK_FAILED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a duplicate check failed, so records may arrive twice"
          description: "Fix the reported error, and check whether consumers received duplicates from that period. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternStateLost
        expr: cistern_warning{code="STATE_LOST"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: sessions, users, retained messages or offsets may be missing"
          description: "Check the listed items, and recreate or republish them. If the disk lost them, replace it, and check that no removed user is back; the warning clears after a day. `cistern status` has the details."
      - alert: CisternMessagesMissed
        expr: cistern_warning{code="MESSAGES_MISSED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: messages have not reached a subscriber or this gateway"
          description: "Fix the reported cause. If retention deleted records before subscribers received them, increase the stream's retention or the disk space; the warning clears after a day. `cistern status` has the details."
      - alert: CisternTaskFailed
        expr: cistern_warning{code="TASK_FAILED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a background task has failed"
          description: "Fix the reported error and restart the gateway. Otherwise the warning clears a day after the last failure. `cistern status` has the details."
      - alert: CisternPossibleDuplicates
        expr: cistern_warning{code="POSSIBLE_DUPLICATES"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records may have arrived twice or out of order"
          description: "Notify the consumers of these streams if it matters to them; docs/guarantees.md lists the causes. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternDeadLetters
        expr: cistern_warning{code="DEAD_LETTERS"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records are in the dead-letter queue"
          description: "`cistern tail --stream cistern.dlq --from beginning` shows them; `cistern drain skip cistern.dlq --to end` deletes them. Fix the cause, then resend them: `cistern drain retry`. `cistern status` has the details."
      - alert: CisternTimeLimitNear
        expr: cistern_warning{code="TIME_LIMIT_NEAR"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the backlog is almost too old for the upstream"
          description: "Restore the uplink, or configure the topic to accept older records. Records that are too old get a newer timestamp and keep the original in the cistern.time header. `cistern status` has the details."
      - alert: CisternTimestampsReplaced
        expr: cistern_warning{code="TIMESTAMPS_REPLACED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records were delivered with new or uncorrected timestamps"
          description: "See their headers: cistern.time has the original, and `cistern check` shows the fix; cistern.uncorrected means that the clock was not set. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternGatewayBehind
        expr: cistern_warning{code="GATEWAY_BEHIND"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway's site metadata is out of date"
          description: "Fix the reported cause. Until then, this gateway does not count toward the site's quorum. `cistern status` has the details."
      - alert: CisternSiteKeyMismatch
        expr: cistern_warning{code="SITE_KEY_MISMATCH"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway has a different site key"
          description: "Copy one gateway's key file to all others in the site, and restart those whose key changed. A gateway that you don't recognize may be using a stolen disk: see docs/guides/secure.md. `cistern status` has the details."
      - alert: CisternSiteConflict
        expr: cistern_warning{code="SITE_CONFLICT"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: two sites have the same key"
          description: "Move the gateways of one site to the other: stop them, run `cistern site remove` on each, and start them. Or give one site its own key. `cistern status` has the details."
      - alert: CisternOrphansUndrained
        expr: cistern_warning{code="ORPHANS_UNDRAINED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records from a previous site have no uplink"
          description: "Configure an [uplink] here, or drain a copy of the data directory elsewhere: see docs/guides/carry.md. `cistern status` has the details."
      - alert: CisternDiskSlow
        expr: cistern_warning{code="DISK_SLOW"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a disk takes seconds to flush"
          description: "If this persists, replace the disk and check that nothing else writes heavily to it. In a site, stop that gateway until then; devices will use the others. `cistern status` has the details."
      - alert: CisternGatewayUnregistered
        expr: cistern_warning{code="GATEWAY_UNREGISTERED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway is not registered with the site"
          description: "Fix the reported cause. Until the gateway is registered, it holds no replicas and leads no partitions. `cistern status` has the details."
      - alert: CisternGatewayFenced
        expr: cistern_warning{code="GATEWAY_FENCED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the site considers a running gateway dead"
          description: "If this persists, check the network between the gateways: UDP and TCP to the gossip port in [site], and TCP to the listen port. Meanwhile, the gateway leads no partitions. `cistern status` has the details."
      - alert: CisternOrphansUnreplicated
        expr: cistern_warning{code="ORPHANS_UNREPLICATED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: orphaned records have only one copy"
          description: "Keep this disk until its records from before it joined the site, or from before an election, are replicated or drained. If this persists, check that the other gateways are up and have free space. `cistern status` has the details."
      - alert: CisternUnderReplicated
        expr: cistern_warning{code="UNDER_REPLICATED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: replicas are out of sync"
          description: "Bring the listed gateways back online. If another one fails first, messages may not be acknowledged and records may be lost. `cistern status` has the details."
      - alert: CisternReplicaStopped
        expr: cistern_warning{code="REPLICA_STOPPED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a replica has stopped"
          description: "Restart this gateway. If the replica stops again, move the data directory aside and start the gateway: it will fetch its replicas from the others. `cistern status` has the details."
      - alert: CisternReplicaMissingRecords
        expr: cistern_warning{code="REPLICA_MISSING_RECORDS"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: no gateway has the records that a replica needs"
          description: "Restore an uplink: the replica resumes once the drain has passed these offsets. Skipping them also skips all earlier records: `cistern drain skip STREAM/PARTITION --to OFFSET`. `cistern status` has the details."
      - alert: CisternConfigMismatch
        expr: cistern_warning{code="CONFIG_MISMATCH"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway's streams differ from the site's"
          description: "Until they agree, it deletes records only if both allow it. Fix the gateway's local config and restart it, or change the site config: `cistern config set stream.NAME.OPTION=VALUE`. `cistern status` has the details."
      - alert: CisternSiteConfigInherited
        expr: cistern_warning{code="SITE_CONFIG_INHERITED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway has a site config that the others lack"
          description: "It predates this gateway's site, so it applies only here, and new gateways admit no clients. Run `cistern config edit` against this gateway and save, which applies it to all. `cistern status` has the details."
      - alert: CisternOptionsIgnored
        expr: cistern_warning{code="OPTIONS_IGNORED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the site config has options that this version does not know"
          description: "They have no effect. Remove each with `cistern config unset OPTION`, or with `cistern config edit` if it is in a list. `cistern status` has the details."
      - alert: CisternAuditIncomplete
        expr: cistern_warning{code="AUDIT_INCOMPLETE"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the audit log is missing records"
          description: "Fix the reported error; the gateway keeps the records and retries automatically. They also appear in its regular log. `cistern status` has the details."
      - alert: CisternRepackFailing
        expr: cistern_warning{code="REPACK_FAILING"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: repacking is failing, so the disk holds a much smaller backlog"
          description: "Fix the reported error: free up space on the file system, correct the data directory's permissions, or replace the disk after I/O errors. The gateway retries automatically. `cistern status` has the details."
      - alert: CisternDiskNearlyFull
        expr: cistern_warning{code="DISK_NEARLY_FULL"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk is running out of space"
          description: "Restore the uplink, or raise max_bytes in [storage]. Otherwise records will be rejected or dropped, depending on each stream's when_full. `cistern status` has the details."
      - alert: CisternUnderVoltage
        expr: cistern_warning{code="UNDER_VOLTAGE"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the board's supply voltage is too low"
          description: "Use a power supply made for this board and a short cable, and unplug power-hungry USB devices. An SD card can lose data if it is written at low voltage. `cistern status` has the details."
      - alert: CisternDiskWorn
        expr: cistern_warning{code="DISK_WORN"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk is almost worn out"
          description: "Order a replacement, preferably industrial grade; a longer commit_window reduces wear. docs/reference/limits.md shows how long SD cards last. `cistern status` has the details."
      - alert: CisternDiskWritesHigh
        expr: cistern_warning{code="DISK_WRITES_HIGH"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: disk writes exceed the daily budget"
          description: "Give streams a longer commit_window or fewer replicas, and check which other processes write to the disk. docs/reference/limits.md explains how to choose daily_write_budget. `cistern status` has the details."
      - alert: CisternBoardHot
        expr: cistern_warning{code="BOARD_HOT"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the board is too hot"
          description: "Improve its ventilation, add a heat sink, or move it out of the sun. A hot board runs slower, and its flash wears faster. `cistern status` has the details."
      - alert: CisternBoardHardwareFailed
        expr: cistern_warning{code="BOARD_HARDWARE_FAILED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a board component is not working"
          description: "Compare [board] in the local config with the output of `cistern board`, and check that the gateway has permission to open the device. The gateway keeps running without the component. `cistern status` has the details."
      - alert: CisternUplinkDown
        expr: cistern_warning{code="UPLINK_DOWN"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the upstream is unreachable"
          description: "Check the network link, and that the upstream is running. If it has never worked, check the address, certificates and password in the config section shown. `cistern status` has the details."
      - alert: CisternFallingBehind
        expr: cistern_warning{code="FALLING_BEHIND"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the backlog keeps growing"
          description: "Records arrive faster than they are sent: remove the reported bottleneck, or publish less. Otherwise their latency keeps rising until the disk is full. `cistern status` has the details."
      - alert: CisternDailyBytesExhausted
        expr: cistern_warning{code="DAILY_BYTES_EXHAUSTED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the uplink's daily budget is used up"
          description: "Records stay in the backlog until midnight, local time. If this happens every day, raise daily_bytes in [uplink], or send less. `cistern status` has the details."
      - alert: CisternScheduleClosed
        expr: cistern_warning{code="SCHEDULE_CLOSED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the uplink's schedule is too short"
          description: "Extend the hours of schedule in [uplink], or check that the uplink works during them. `cistern status` has the details."
      - alert: CisternDrainPaused
        expr: cistern_warning{code="DRAIN_PAUSED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the drain is paused"
          description: "Records are accumulating on disk. To send them: `cistern drain resume`. `cistern status` has the details."
      - alert: CisternDevicesRejected
        expr: cistern_warning{code="DEVICES_REJECTED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: devices are rejected"
          description: "Fix the device's credentials or TLS setup; the warning clears when it connects, or in ten minutes. If its password is lost, a new one locks out all who use the old one: `cistern user add USER`. `cistern status` has the details."
      - alert: CisternDevicesOffline
        expr: cistern_warning{code="DEVICES_OFFLINE"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: devices are offline"
          description: "Check their power and network; the warning clears when they reconnect, or after a week. If they are retired: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternDevicesSilent
        expr: cistern_warning{code="DEVICES_SILENT"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: no messages are arriving"
          description: "Check that the devices are running and can reach the gateways; the warning clears with the next message. If they were stopped on purpose: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternAccessRevoked
        expr: cistern_warning{code="ACCESS_REVOKED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: device credentials are no longer valid"
          description: "Unless you meant to lock these devices out, give them the new password or certificate. The warning clears after ten minutes. `cistern status` has the details."
      - alert: CisternUsersIgnored
        expr: cistern_warning{code="USERS_IGNORED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: users can't log in: no operator has signed them"
          description: "Check that you know these users: a revoked operator or a disk thief may have changed them. If you do, sign them with `cistern user sign NAME`; otherwise rotate the site key. `cistern status` has the details."
      - alert: CisternUsersUnsigned
        expr: cistern_warning{code="USERS_UNSIGNED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: users are not signed by an operator yet"
          description: "They predate the site's operators and can't log in at a new gateway. Sign them once: `cistern user sign`. `cistern status` has the details."
      - alert: CisternDevicesLimited
        expr: cistern_warning{code="DEVICES_LIMITED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: devices can't connect: a limit was reached"
          description: "Fix the reported cause. If an address is shown, check what is running there. `cistern status` has the details."
      - alert: CisternQuotaExceeded
        expr: cistern_warning{code="QUOTA_EXCEEDED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a device exceeds its quota"
          description: "Check the listed devices; other users and addresses are not affected. docs/reference/limits.md describes each limit and what to do about it. `cistern status` has the details."
      - alert: CisternClientIdShared
        expr: cistern_warning{code="CLIENT_ID_SHARED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: two devices have the same client id"
          description: "Give each device a unique client id, or they will disconnect each other or miss commands. If a device has changed its user, run `cistern devices forget ID`. `cistern status` has the details."
      - alert: CisternSessionsNotStored
        expr: cistern_warning{code="SESSIONS_NOT_STORED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: device sessions are not being stored"
          description: "These devices may miss messages while offline: bring any missing gateways back. If there are too many sessions, have clients that pick a new id on every start connect with clean start. `cistern status` has the details."
      - alert: CisternRetainedNotStored
        expr: cistern_warning{code="RETAINED_NOT_STORED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: there is no space for retained messages"
          description: "Delete retained messages that are no longer needed (`mosquitto_pub -r -n -t TOPIC`), and have the device publish again. The warning clears a day after the last message that did not fit. `cistern status` has the details."
      - alert: CisternMessagesRejected
        expr: cistern_warning{code="MESSAGES_REJECTED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: device messages are rejected"
          description: "Fix the reported cause; other messages are stored as usual. To see the latest rejected messages: `cistern tail --stream cistern.rejected --from beginning`. `cistern status` has the details."
      - alert: CisternSubscriptionsRejected
        expr: cistern_warning{code="SUBSCRIPTIONS_REJECTED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: device subscriptions are rejected"
          description: "Allow the device to read these topics in the ACL file, which is reloaded within seconds. Or fix its subscription. `cistern status` has the details."
      - alert: CisternKafkaRequestRejected
        expr: cistern_warning{code="KAFKA_REQUEST_REJECTED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a Kafka client sends an unsupported request"
          description: "Configure the client for Kafka 2.8 (in Telegraf, kafka_version = \"2.8.0\"). If the request is not supported in any version, disable the feature that sends it. `cistern status` has the details."
      - alert: CisternFileInvalid
        expr: cistern_warning{code="FILE_INVALID"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: an ACL, certificate or password file has errors"
          description: "Fix the file, which is reloaded within seconds. Until then, the last valid ACL, certificate or password stays in use. `cistern status` has the details."
      - alert: CisternCertificateExpiring
        expr: cistern_warning{code="CERTIFICATE_EXPIRING"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a listener's certificate expires soon"
          description: "Replace the files with the new certificate and its key. New connections use it immediately, and existing ones stay open. `cistern status` has the details."
      - alert: CisternCommandsNotRead
        expr: cistern_warning{code="COMMANDS_NOT_READ"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands are not being read from Kafka"
          description: "Fix the reported cause. Until then, the commands stay in Kafka and may expire. `cistern status` has the details."
      - alert: CisternCommandsStalled
        expr: cistern_warning{code="COMMANDS_STALLED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands or their delivery receipts are stalled"
          description: "Commands need a majority of the gateways, and receipts need disk space. Resolve the warnings about those first; until then, commands may expire. `cistern status` has the details."
      - alert: CisternCommandsAwaitTime
        expr: cistern_warning{code="COMMANDS_AWAIT_TIME"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands are on hold because the time is unknown"
          description: "They may have expired, so they are not delivered. Restore the uplink, or set the clock: `sudo timedatectl set-ntp true`. `cistern status` has the details."
      - alert: CisternCommandsShared
        expr: cistern_warning{code="COMMANDS_SHARED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: another site has the same name and receives the same commands"
          description: "Give each site a unique name with site in [gateway], or join the gateways into one site. `cistern fleet` lists them; the warning clears after an hour. `cistern status` has the details."
      - alert: CisternCommandsMissing
        expr: cistern_warning{code="COMMANDS_MISSING"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands may be missing"
          description: "Check the devices whose commands have no final receipt, and resend those commands if they are still needed. The warning clears after a day. `cistern status` has the details."
      - alert: CisternCommandsHeldBack
        expr: cistern_warning{code="COMMANDS_HELD_BACK"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands are held back because they may not be new"
          description: "This is expected for a new site, or a new or restored disk; otherwise another site has this name. Check the devices and resend what is still needed; the warning clears after a day. `cistern status` has the details."
      - alert: CisternCommandsRejected
        expr: cistern_warning{code="COMMANDS_REJECTED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands are rejected"
          description: "Fix the sender, the device's subscription, or allow in [downlink]: see docs/guides/commands.md. The warning clears after an hour. `cistern status` has the details."
      - alert: CisternCommandsUndelivered
        expr: cistern_warning{code="COMMANDS_UNDELIVERED"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands expired or were not acknowledged"
          description: "Check the device and the uplink. A command whose state is unknown may have been executed; the warning clears after an hour. `cistern status` has the details."
      - alert: CisternSourceDown
        expr: cistern_warning{code="SOURCE_DOWN"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: nothing is being read from an external MQTT broker"
          description: "Check [[mqtt.source]] or the bridge, and the broker. The broker queues messages for this gateway up to its own limits. `cistern status` has the details."
      - alert: CisternSourceLoop
        expr: cistern_warning{code="SOURCE_LOOP"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records may loop back from an external MQTT broker"
          description: "Set prefix in [uplink.mqtt] to topics that no [[mqtt.source]] reads, or list only command topics in topics. `cistern status` has the details."
      - alert: CisternBridgeLoop
        expr: cistern_warning{code="BRIDGE_LOOP"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a bridge is rejected: its messages would loop"
          description: "Remove the [[mqtt.source]] or the bridge, or give them topics that do not overlap. The warning clears ten minutes after the last attempt. `cistern status` has the details."
      - alert: CisternAnonymousListener
        expr: cistern_warning{code="ANONYMOUS_LISTENER"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: anyone on the network can publish"
          description: "Remove anonymous = true once every device has a user. To add one: `cistern user add USER`. `cistern status` has the details."
      - alert: CisternClockUnset
        expr: cistern_warning{code="CLOCK_UNSET"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the clock was never set"
          description: "Check with `timedatectl` that a time service is running; a battery-backed clock also helps. Once the clock is set, the timestamps of records that are still here are corrected. `cistern status` has the details."
      - alert: CisternClockSkew
        expr: cistern_warning{code="CLOCK_SKEW"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the clock differs from the upstream's"
          description: "Records that a topic rejects for their timestamp get the upstream's time, and keep the original in the cistern.time header. Set the clock: `sudo timedatectl set-ntp true`. `cistern status` has the details."
      - alert: CisternTimeZoneUnknown
        expr: cistern_warning{code="TIME_ZONE_UNKNOWN"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the time zone is unknown"
          description: "Set TZ in the gateway's environment to a name from `timedatectl list-timezones`, and restart the gateway. `cistern status` has the details."
      - alert: CisternUplinkLosesLargePackets
        expr: cistern_warning{code="UPLINK_LOSES_LARGE_PACKETS"} == 1 unless on (report_key) cistern_info{report_key!=""}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: large packets are dropped on the uplink"
          description: "Lower the MTU of the modem's interface, or run `sysctl net.ipv4.tcp_mtu_probing=1`. Until then, the gateway sends small packets and tests large ones once a day. `cistern status` has the details."
