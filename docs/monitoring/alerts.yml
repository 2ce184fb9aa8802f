# Alert rules for Cistern gateways. None fires while a gateway restarts or another one takes over.
# severity: critical means that records are not accepted, or not drained although the upstream responds.
# On a site, several gateways can report the same fault: let Alertmanager group by alertname and site.

groups:
  - name: cistern
    rules:
      - alert: CisternGatewayUnreachable
        expr: up{job="cistern"} == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the gateway does not respond"
          description: "Check its power and its network. Its records stay on its disk. On a site, the other gateways take over, and devices can use them."

      # From /metrics of `cistern fleet --serve`.
      - alert: CisternGatewayUnresponsive
        expr: cistern_warning{code="GATEWAY_UNRESPONSIVE"} == 1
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
        expr: cistern_storage_time_until_full_seconds < 3 * 86400 and cistern_storage_filling == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk will be full in {{ $value | humanizeDuration }}"
          description: "Bring the uplink back, or raise max_bytes in [storage]. Otherwise records will be rejected or dropped, depending on each stream's when_full."

  # One rule for each warning of a gateway, with its hint. Generated from agent/api/warnings.go.
  - name: cistern-warnings
    rules:
      - alert: CisternStoreFailed
        expr: cistern_warning{code="STORE_FAILED"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a write to the card has failed"
          description: "Replace the card if this lasts or comes again; the kernel's log has the errors. No record is confirmed until the end of the journal can be read back, which the gateway tries every few seconds. `cistern status` has the details."
      - alert: CisternDiskFull
        expr: cistern_warning{code="DISK_FULL"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the card is full"
          description: "Bring the uplink back, or raise max_bytes in [storage] if the card has room; devices send their messages again. Leave the card in: it has the waiting records. `cistern status` has the details."
      - alert: CisternMessagesUnacked
        expr: cistern_warning{code="MESSAGES_UNACKED"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: devices get no confirmation"
          description: "Bring back the gateways that are named, or correct the reason. Until then the messages wait in memory, and devices send them again. `cistern status` has the details."
      - alert: CisternPartitionOpenFailed
        expr: cistern_warning{code="PARTITION_OPEN_FAILED"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a partition can't be opened, and accepts no records"
          description: "Fix the error that is shown; the gateway retries by itself. After I/O errors, check the disk's contacts and power. `cistern status` has the details."
      - alert: CisternSiteNoQuorum
        expr: cistern_warning{code="SITE_NO_QUORUM"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the site has no majority"
          description: "Bring gateways back, or the network between them: until then, the site may confirm and send nothing. If they are gone for good, run `cistern site remove` with their names. `cistern status` has the details."
      - alert: CisternDrainStopped
        expr: cistern_warning{code="DRAIN_STOPPED"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the drain of a partition has stopped"
          description: "Correct the reason that is named: the drain then goes on by itself. Until then the records are waiting on flash, and other partitions go on. `cistern status` has the details."
      - alert: CisternPartitionLeaderless
        expr: cistern_warning{code="PARTITION_LEADERLESS"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a partition has no leader"
          description: "Bring back the gateway or disk that is named: it may have records that no other gateway has. If it is gone for good, or its log was orphaned, run: `cistern partitions elect --unclean`. `cistern status` has the details."
      - alert: CisternRepairPending
        expr: cistern_warning{code="REPAIR_PENDING"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a card lost records, which are not restored yet"
          description: "The drain of these partitions waits for the records. To drain without them: `cistern drain skip STREAM/PARTITION --to OFFSET`, with the offset after the last lost record. `cistern status` has the details."
      - alert: CisternSiteForming
        expr: cistern_warning{code="SITE_FORMING"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the site is not formed yet"
          description: "Correct the reason, if one is named. A new site forms when bootstrap_expect gateways are in touch: start them with the same cistern.toml and key, or add them with `cistern site invite` here. `cistern status` has the details."
      - alert: CisternNameConflict
        expr: cistern_warning{code="NAME_CONFLICT"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: two gateways have the same name"
          description: "Give one of them another name, and restart it: `sudo hostnamectl set-hostname gateway-2`, then `sudo systemctl restart --no-block cistern`. Or set name in [gateway] of its gateway.toml. `cistern status` has the details."
      - alert: CisternGatewayRemoved
        expr: cistern_warning{code="GATEWAY_REMOVED"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a gateway was removed from the site"
          description: "Switch it off, or let it join again with its records: stop it, run `cistern site remove` on it, and start it. Until then its devices have to use another gateway. `cistern status` has the details."
      - alert: CisternCertificateUnusable
        expr: cistern_warning{code="CERTIFICATE_UNUSABLE"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the certificate for devices can't be used"
          description: "Replace the files that cert_file and key_file name by a valid certificate and its key. The gateway uses them at once. `cistern status` has the details."
      - alert: CisternAssertionFailed
        expr: cistern_warning{code="ASSERTION_FAILED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: Cistern found a fault in itself"
          description: "Records may be lost, or arrive twice; the warning ends with a restart. Send a bug report with a file from each gateway of the site: `cistern bundle`. `cistern status` has the details."
      - alert: CisternDataInMemory
        expr: cistern_warning{code="DATA_IN_MEMORY"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the data folder is in memory"
          description: "A power cut deletes its records: put it on a card or disk, with data in [gateway]. On a Raspberry Pi, switch the overlay off and reboot: `sudo raspi-config nonint disable_overlayfs`. `cistern status` has the details."
      - alert: CisternDataInContainer
        expr: cistern_warning{code="DATA_IN_CONTAINER"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the data folder is in a container"
          description: "It is deleted with the container: start that with a volume, such as `-v cistern:/data`. Remove this container only when `cistern status` shows that no records are waiting. `cistern status` has the details."
      - alert: CisternGatewayDown
        expr: cistern_warning{code="GATEWAY_DOWN"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway is down"
          description: "Check its power, its card and its network; its devices have to use the other gateways. If it is broken, start a new one under its name, with a code from: `cistern site invite`. `cistern status` has the details."
      - alert: CisternLinkBroken
        expr: cistern_warning{code="LINK_BROKEN"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: gateways can't connect to each other"
          description: "Allow TCP to the address that is named, in both directions. If large packets vanish, correct the MTU of the tunnel or router, and let ICMP pass. `cistern status` has the details."
      - alert: CisternLargePacketsLost
        expr: cistern_warning{code="LARGE_PACKETS_LOST"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: large packets vanish between gateways"
          description: "Correct the MTU of the tunnel or router between them, and let ICMP pass. Until then the gateways send small packets, which is slower. `cistern status` has the details."
      - alert: CisternVipUnassigned
        expr: cistern_warning{code="VIP_UNASSIGNED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: no gateway holds the site's address"
          description: "Correct the reason that is named. The address needs more than half of the voters, in touch by UDP, and no other machine may have it. `cistern status` has the details."
      - alert: CisternVipConflict
        expr: cistern_warning{code="VIP_CONFLICT"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: another machine uses the site's virtual IP"
          description: "Find the machine with this hardware address, and turn it off or give it another IP address. Until then devices may send their messages to it instead of the site. `cistern status` has the details."
      - alert: CisternVipUnusable
        expr: cistern_warning{code="VIP_UNUSABLE"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway can't hold the site's address"
          description: "Correct the reason that is named. Until then only the other gateways can hold it: see docs/devices.md. `cistern status` has the details."
      - alert: CisternLinkSlow
        expr: cistern_warning{code="LINK_SLOW"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: gateways are too far apart for one site"
          description: "Check whether other traffic fills this link, or give each place a site of its own. With round trips above 0.5 s replicas fall out of sync, and devices wait long or get no confirmation. `cistern status` has the details."
      - alert: CisternUdpBlocked
        expr: cistern_warning{code="UDP_BLOCKED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: UDP does not pass between gateways"
          description: "Allow UDP to the port of gossip in [site], in both directions. Until then the gateways use TCP instead, which takes more packets and notices a failure later. `cistern status` has the details."
      - alert: CisternDiskFailing
        expr: cistern_warning{code="DISK_FAILING"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the card is worn out or refuses writes"
          description: "Replace it now: stop the gateway and copy its data folder to a new card. On a site, remove the gateway instead, and let it join again with an empty card. `cistern status` has the details."
      - alert: CisternDiskUnreadable
        expr: cistern_warning{code="DISK_UNREADABLE"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk fails to read records"
          description: "Check the disk's contacts and power; readers wait and retry. If a sector stays bad, copy the disk with ddrescue, or drain without its records: `cistern drain skip STREAM/PARTITION --to OFFSET`. `cistern status` has the details."
      - alert: CisternRecordsDiscarded
        expr: cistern_warning{code="RECORDS_DISCARDED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the site continued without a gateway's disk"
          description: "If a missing disk still works, start a gateway with it but without [site]: that drains its records. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternRecordsLost
        expr: cistern_warning{code="RECORDS_LOST"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a card lost confirmed records"
          description: "No other gateway has these records; replace the disk, which may lose more. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternRecordsRepaired
        expr: cistern_warning{code="RECORDS_REPAIRED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a card lost records, which were restored"
          description: "No record is missing, but replace the card if `cistern check` shows more damage. The warning ends with a restart. `cistern status` has the details."
      - alert: CisternRecordsDropped
        expr: cistern_warning{code="RECORDS_DROPPED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records were dropped to make room"
          description: "Raise max_bytes in [storage], or bring the uplink back sooner. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternJournalIncomplete
        expr: cistern_warning{code="JOURNAL_INCOMPLETE"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the journal may be incomplete"
          description: "No missing record is known; unless files were deleted or restored by hand, replace the disk. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternDiskDamaged
        expr: cistern_warning{code="DISK_DAMAGED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a disk lost data that it had flushed"
          description: "The gateway fetches missing records from the other replicas. Unless files were deleted or restored by hand, replace the disk; the warning ends after a day. `cistern status` has the details."
      - alert: CisternDuplicateCheckFailed
        expr: cistern_warning{code="DUPLICATE_CHECK_FAILED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a check for duplicates has failed, so records may arrive twice"
          description: "Fix the error that is shown, and check whether consumers got records of that time twice. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternStateLost
        expr: cistern_warning{code="STATE_LOST"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: sessions, users, retained messages or offsets may be missing"
          description: "Check what is named, and create or publish it again. If the disk has lost it, replace the disk; the warning ends after a day. `cistern status` has the details."
      - alert: CisternMessagesMissed
        expr: cistern_warning{code="MESSAGES_MISSED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: messages have not reached a subscriber or this gateway"
          description: "Fix the reason that is shown. If retention deleted records before subscribers got them, give the stream a longer one, or the disk more room; the warning ends after a day. `cistern status` has the details."
      - alert: CisternTaskFailed
        expr: cistern_warning{code="TASK_FAILED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a background task has failed"
          description: "Fix the error that is shown, and restart the gateway. Otherwise the warning ends a day after the last failure. `cistern status` has the details."
      - alert: CisternPossibleDuplicates
        expr: cistern_warning{code="POSSIBLE_DUPLICATES"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records may have arrived twice or out of order"
          description: "Tell the consumers of these streams, if that matters to them; docs/guarantees.md has the causes. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternDeadLetters
        expr: cistern_warning{code="DEAD_LETTERS"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records are in quarantine"
          description: "`cistern tail --stream cistern.dlq --from beginning` shows them; `cistern drain skip cistern.dlq --to end` deletes them. Correct the reason, and send them again: `cistern drain retry`. `cistern status` has the details."
      - alert: CisternTimeLimitNear
        expr: cistern_warning{code="TIME_LIMIT_NEAR"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: waiting records are almost too old for the centre"
          description: "Bring the uplink back, or let the topic take older records. Records that are too old get a newer timestamp, and keep their own in the header cistern.time. `cistern status` has the details."
      - alert: CisternTimestampsReplaced
        expr: cistern_warning{code="TIMESTAMPS_REPLACED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records have arrived with new timestamps"
          description: "Their own are in the header cistern.time; `cistern check` shows which topic setting to change, unless the clock was wrong. This warning stays until you dismiss it: `cistern dismiss`. `cistern status` has the details."
      - alert: CisternGatewayBehind
        expr: cistern_warning{code="GATEWAY_BEHIND"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway's data about the site is out of date"
          description: "Correct the reason that is named. Until then this gateway does not count towards the site's majority. `cistern status` has the details."
      - alert: CisternSiteKeyMismatch
        expr: cistern_warning{code="SITE_KEY_MISMATCH"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway has another site key"
          description: "Copy the key file of one gateway to all of its site, and restart those that had another key. A gateway that is not yours may have a stolen card: see docs/secure.md. `cistern status` has the details."
      - alert: CisternSiteConflict
        expr: cistern_warning{code="SITE_CONFLICT"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: two sites have the same key"
          description: "Move the gateways of one site to the other: stop them, run `cistern site remove` on each, and start them. Or give one site a key of its own. `cistern status` has the details."
      - alert: CisternOrphansUndrained
        expr: cistern_warning{code="ORPHANS_UNDRAINED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records of an earlier site have no uplink to the centre"
          description: "Configure an [uplink] here, or move the records into the site: `cistern export --move --stream NAME --out DIR` with the long name that is shown, then `cistern import DIR`. `cistern status` has the details."
      - alert: CisternDiskSlow
        expr: cistern_warning{code="DISK_SLOW"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a card needs seconds for a flush"
          description: "Replace the card if this lasts, and check that nothing else writes much to it. On a site, stop its gateway until then: devices use the others. `cistern status` has the details."
      - alert: CisternGatewayUnregistered
        expr: cistern_warning{code="GATEWAY_UNREGISTERED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway is not registered with the site"
          description: "Correct the reason that is named. Until the gateway is registered, it keeps no replicas and leads no partition. `cistern status` has the details."
      - alert: CisternGatewayFenced
        expr: cistern_warning{code="GATEWAY_FENCED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the site takes a running gateway for dead"
          description: "If this lasts, check the network between the gateways: UDP and TCP to gossip in [site], TCP to listen. While this lasts, the gateway leads no partition. `cistern status` has the details."
      - alert: CisternRecordsParked
        expr: cistern_warning{code="RECORDS_PARKED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records are waiting for another gateway"
          description: "Bring back the gateways that are named: then the leader gets the records in order. They are confirmed, and on flash. `cistern status` has the details."
      - alert: CisternOrphansUnreplicated
        expr: cistern_warning{code="ORPHANS_UNREPLICATED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: orphaned records have only one copy"
          description: "Keep this disk until its records from before it joined the site, or from before an election, are replicated or drained. If this lasts, check that the other gateways are up and have free space. `cistern status` has the details."
      - alert: CisternUnderReplicated
        expr: cistern_warning{code="UNDER_REPLICATED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: replicas are out of sync"
          description: "Bring back the gateways that are named. If one more fails until then, devices may get no confirmation, and records may be lost. `cistern status` has the details."
      - alert: CisternReplicaStopped
        expr: cistern_warning{code="REPLICA_STOPPED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a replica has stopped"
          description: "Restart this gateway. If the replica stops again, move the data folder away and start: the gateway fetches its replicas from the others. `cistern status` has the details."
      - alert: CisternReplicaMissingRecords
        expr: cistern_warning{code="REPLICA_MISSING_RECORDS"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: no gateway has the records that a replica needs"
          description: "Bring an uplink back: the replica goes on when the drain has passed these offsets. Skipping them also skips all earlier records: `cistern drain skip STREAM/PARTITION --to OFFSET`. `cistern status` has the details."
      - alert: CisternConfigMismatch
        expr: cistern_warning{code="CONFIG_MISMATCH"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway's streams differ from the site's"
          description: "Until they agree, it deletes records only if both allow it. Correct the gateway's file and restart it, or change the site's options: `cistern config set stream.NAME.OPTION=VALUE`. `cistern status` has the details."
      - alert: CisternSiteConfigRejected
        expr: cistern_warning{code="SITE_CONFIG_REJECTED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway can't use the site's settings"
          description: "Correct the reason with `cistern config set`, or in this gateway's file or environment and restart it. Until then it runs with its former settings and ACL. `cistern status` has the details."
      - alert: CisternSiteConfigInherited
        expr: cistern_warning{code="SITE_CONFIG_INHERITED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a gateway has a site config that the others lack"
          description: "It is from before this gateway's site. Run `cistern config edit` at this gateway, and save: that gives the result to all gateways. `cistern status` has the details."
      - alert: CisternOptionsIgnored
        expr: cistern_warning{code="OPTIONS_IGNORED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the site config has options that this version does not know"
          description: "They have no effect. Remove each with `cistern config unset OPTION`, or with `cistern config edit` if it is in a list. `cistern status` has the details."
      - alert: CisternAuditIncomplete
        expr: cistern_warning{code="AUDIT_INCOMPLETE"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the audit log lacks records"
          description: "Fix the error that is shown; the gateway keeps the records and retries by itself. Its log has them too. `cistern status` has the details."
      - alert: CisternRepackFailing
        expr: cistern_warning{code="REPACK_FAILING"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: repacking fails, so the disk holds a much shorter backlog"
          description: "Fix the error that is shown: free up space on the file system, correct the data directory's permissions, or replace the disk after I/O errors. The gateway retries by itself. `cistern status` has the details."
      - alert: CisternDiskNearlyFull
        expr: cistern_warning{code="DISK_NEARLY_FULL"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk is running out of space"
          description: "Bring the uplink back, or raise max_bytes in [storage]. Otherwise records will be refused or dropped, depending on each stream's when_full. `cistern status` has the details."
      - alert: CisternUnderVoltage
        expr: cistern_warning{code="UNDER_VOLTAGE"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the board's supply voltage is too low"
          description: "Use a power supply made for this board and a short cable, and unplug USB devices that need much power. A card that is written at low voltage can lose its data. `cistern status` has the details."
      - alert: CisternDiskWorn
        expr: cistern_warning{code="DISK_WORN"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the card is almost worn out"
          description: "Order a new one, an industrial one if this one was not; a longer commit_window makes it last. docs/limits.md shows how long cards last. `cistern status` has the details."
      - alert: CisternDiskWritesHigh
        expr: cistern_warning{code="DISK_WRITES_HIGH"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: more is written to the card than its daily budget"
          description: "Give streams a longer commit_window or fewer replicas, and check which other programs write to the card. docs/limits.md helps to choose daily_write_budget. `cistern status` has the details."
      - alert: CisternBoardHot
        expr: cistern_warning{code="BOARD_HOT"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the board is too hot"
          description: "Give it air or a heat sink, or move it out of the sun. A hot board is slower, and its flash ages faster. `cistern status` has the details."
      - alert: CisternBoardHardwareFailed
        expr: cistern_warning{code="BOARD_HARDWARE_FAILED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a part of the board does not work"
          description: "Compare [board] in the configuration with the output of `cistern board`, and check that the gateway may open the device. The gateway runs without that part. `cistern status` has the details."
      - alert: CisternUplinkDown
        expr: cistern_warning{code="UPLINK_DOWN"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the centre can't be reached"
          description: "Check the line to the centre, and that the centre runs. If it has never worked, check the address, certificates and password in the section that is named. `cistern status` has the details."
      - alert: CisternFallingBehind
        expr: cistern_warning{code="FALLING_BEHIND"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the backlog keeps growing"
          description: "Records arrive faster than they are sent: remove the bottleneck that is named, or publish less. Otherwise they arrive later and later, until the disk is full. `cistern status` has the details."
      - alert: CisternDailyBytesExhausted
        expr: cistern_warning{code="DAILY_BYTES_EXHAUSTED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the daily budget of the uplink is used up"
          description: "Records are waiting until the day ends, by local time. If this happens every day, raise daily_bytes in [uplink], or send less. `cistern status` has the details."
      - alert: CisternScheduleClosed
        expr: cistern_warning{code="SCHEDULE_CLOSED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the uplink's schedule is too short"
          description: "Give schedule in [uplink] longer hours, or check that the uplink works during them. `cistern status` has the details."
      - alert: CisternDrainPaused
        expr: cistern_warning{code="DRAIN_PAUSED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the drain is paused"
          description: "Records are waiting on flash. To send them: `cistern drain resume`. `cistern status` has the details."
      - alert: CisternDevicesRejected
        expr: cistern_warning{code="DEVICES_REJECTED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: devices are refused"
          description: "Correct the device's login or TLS settings; the warning ends when it connects, or after ten minutes. If its password is lost, a new one locks out all that use the old one: `cistern user add USER`. `cistern status` has the details."
      - alert: CisternAccessRevoked
        expr: cistern_warning{code="ACCESS_REVOKED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: devices lost their login"
          description: "Unless you have locked them out, give them the new password or certificate. The warning ends after ten minutes. `cistern status` has the details."
      - alert: CisternUsersIgnored
        expr: cistern_warning{code="USERS_IGNORED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: users can't log in: no operator has signed them"
          description: "Check that these users are yours: somebody may have added them with a stolen card. If they are, `cistern user sign NAME` signs them; otherwise change the site's key. `cistern status` has the details."
      - alert: CisternUsersUnsigned
        expr: cistern_warning{code="USERS_UNSIGNED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: users are not signed by an operator yet"
          description: "They are older than the site's operators, and can't log in at a new gateway. Sign them once: `cistern user sign`. `cistern status` has the details."
      - alert: CisternDevicesLimited
        expr: cistern_warning{code="DEVICES_LIMITED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: devices can't connect: a limit is reached"
          description: "Correct the reason that is named. If an address is named, check what runs there. `cistern status` has the details."
      - alert: CisternQuotaExceeded
        expr: cistern_warning{code="QUOTA_EXCEEDED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a device takes more than its share"
          description: "Check the devices that are named; other users and addresses are not affected. docs/limits.md has each limit and its cure. `cistern status` has the details."
      - alert: CisternClientIdShared
        expr: cistern_warning{code="CLIENT_ID_SHARED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: two devices have the same client id"
          description: "Give each device a client id of its own, or they disconnect each other or miss commands. If a device has changed its user, run `cistern devices forget ID`. `cistern status` has the details."
      - alert: CisternSessionsNotStored
        expr: cistern_warning{code="SESSIONS_NOT_STORED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: sessions of devices are not kept"
          description: "These devices may miss messages while they are away: bring missing gateways back. If there are too many sessions, let clients that use a new id at each start connect with clean start. `cistern status` has the details."
      - alert: CisternRetainedNotStored
        expr: cistern_warning{code="RETAINED_NOT_STORED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: there is no room for retained messages"
          description: "Delete retained messages that nobody needs (`mosquitto_pub -r -n -t TOPIC`), and let the device publish again. The warning ends a day after the last message without room. `cistern status` has the details."
      - alert: CisternMessagesRejected
        expr: cistern_warning{code="MESSAGES_REJECTED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: messages of devices are refused"
          description: "Correct the reason that is named; other messages are stored. To see the latest refused messages: `cistern tail --stream cistern.rejected --from beginning`. `cistern status` has the details."
      - alert: CisternSubscriptionsRejected
        expr: cistern_warning{code="SUBSCRIPTIONS_REJECTED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: subscriptions of devices are refused"
          description: "Allow the device to read these topics in the file of access rules, which is read again within seconds. Or correct its subscription. `cistern status` has the details."
      - alert: CisternKafkaRequestRejected
        expr: cistern_warning{code="KAFKA_REQUEST_REJECTED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a Kafka client sends an unsupported request"
          description: "Set the client to Kafka 2.8: in Telegraf kafka_version = \"2.8.0\". If the request is not supported in any version, switch off the feature that sends it. `cistern status` has the details."
      - alert: CisternFileInvalid
        expr: cistern_warning{code="FILE_INVALID"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a file of rules, certificates or passwords has errors"
          description: "Correct the file, which is read again within seconds. Until then the last valid ACL, certificate or password stays in use. `cistern status` has the details."
      - alert: CisternCertificateExpiring
        expr: cistern_warning{code="CERTIFICATE_EXPIRING"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a listener's certificate expires soon"
          description: "Replace the files by the new certificate and its key. New connections use it at once, and open ones stay. `cistern status` has the details."
      - alert: CisternCommandsNotRead
        expr: cistern_warning{code="COMMANDS_NOT_READ"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands are not read from Kafka"
          description: "Correct the reason that is named. Until then the commands wait in Kafka, and may expire. `cistern status` has the details."
      - alert: CisternCommandsStalled
        expr: cistern_warning{code="COMMANDS_STALLED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands or their receipts are held up"
          description: "Commands need a majority of the gateways, and receipts need room on disk. Correct the other warnings about these; until then commands may expire. `cistern status` has the details."
      - alert: CisternCommandsAwaitTime
        expr: cistern_warning{code="COMMANDS_AWAIT_TIME"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands wait, since the time is not known"
          description: "They may have expired, so no device gets them. Bring the uplink back, or set the clock: `sudo timedatectl set-ntp true`. `cistern status` has the details."
      - alert: CisternCommandsShared
        expr: cistern_warning{code="COMMANDS_SHARED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: another site has the same name, and gets the same commands"
          description: "Give each site its own name with site in [gateway], or join the gateways into one site. `cistern fleet` lists them; the warning ends after an hour. `cistern status` has the details."
      - alert: CisternCommandsMissing
        expr: cistern_warning{code="COMMANDS_MISSING"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands may be missing"
          description: "Check the devices of commands that have no final receipt, and send these again if they are still needed. The warning ends after a day. `cistern status` has the details."
      - alert: CisternCommandsHeldBack
        expr: cistern_warning{code="COMMANDS_HELD_BACK"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands are held back, since they may not be new"
          description: "That is expected at a new site, or with a new or restored disk; otherwise another site has this name. Check the devices, and send again what is still needed; the warning ends after a day. `cistern status` has the details."
      - alert: CisternCommandsRejected
        expr: cistern_warning{code="COMMANDS_REJECTED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands are rejected"
          description: "Correct the sender, the device's subscription, or allow in [downlink]: see docs/commands.md. The warning ends after an hour. `cistern status` has the details."
      - alert: CisternCommandsUndelivered
        expr: cistern_warning{code="COMMANDS_UNDELIVERED"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: commands have expired, or were not acknowledged"
          description: "Check the device and the uplink. A command in the state unknown may have been carried out; the warning ends after an hour. `cistern status` has the details."
      - alert: CisternSourceDown
        expr: cistern_warning{code="SOURCE_DOWN"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: nothing is read from an external MQTT broker"
          description: "Check [[mqtt.source]] or the bridge, and the broker. It keeps messages for this gateway up to its own limits. `cistern status` has the details."
      - alert: CisternSourceLoop
        expr: cistern_warning{code="SOURCE_LOOP"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: records may come back from an external MQTT broker"
          description: "Set prefix in [uplink.mqtt] to topics that no [[mqtt.source]] reads, or name only the topics of commands in topics. `cistern status` has the details."
      - alert: CisternBridgeLoop
        expr: cistern_warning{code="BRIDGE_LOOP"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a bridge is refused: its messages would circle"
          description: "Remove the [[mqtt.source]] or the bridge, or give them topics that do not overlap. The warning ends ten minutes after the last attempt. `cistern status` has the details."
      - alert: CisternAnonymousListener
        expr: cistern_warning{code="ANONYMOUS_LISTENER"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: anybody on the network may publish"
          description: "Remove anonymous = true when each device has a user. To add one: `cistern user add USER`. `cistern status` has the details."
      - alert: CisternClockUnset
        expr: cistern_warning{code="CLOCK_UNSET"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the clock was never set"
          description: "Check with `timedatectl` that a time service runs; a clock with a battery helps, too. When the clock is set, records that are still here get their right times. `cistern status` has the details."
      - alert: CisternClockSkew
        expr: cistern_warning{code="CLOCK_SKEW"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the clock differs from that of the centre"
          description: "Records that a topic refuses for their time get the centre's time, and their own in the header cistern.time. Set the clock: `sudo timedatectl set-ntp true`. `cistern status` has the details."
      - alert: CisternTimeZoneUnknown
        expr: cistern_warning{code="TIME_ZONE_UNKNOWN"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the time zone is not known"
          description: "Set TZ in the gateway's environment to a name from `timedatectl list-timezones`, and restart the gateway. `cistern status` has the details."
      - alert: CisternUplinkLosesLargePackets
        expr: cistern_warning{code="UPLINK_LOSES_LARGE_PACKETS"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: large packets vanish on the way to the centre"
          description: "Lower the MTU of the modem's interface, or use `sysctl net.ipv4.tcp_mtu_probing=1`. Until then the gateway sends small packets, and tests large ones once a day. `cistern status` has the details."
      - alert: CisternUpgradeRolledBack
        expr: cistern_warning{code="UPGRADE_ROLLED_BACK"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the last update failed and was rolled back"
          description: "Correct the reason that is named, and apply the update again or another one. The gateway runs its former version without faults. `cistern status` has the details."
