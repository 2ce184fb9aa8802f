openapi: 3.0.3
info:
  title: Cistern admin API
  version: "1"
  description: |
    The HTTP API of a Cistern gateway. [admin-api.md](admin-api.md) introduces it, and says what may change between releases.

    - `x-listeners` lists where an operation is served, and `x-operator-key` marks those that need an operator key on the site port.
    - A request may omit any field, which then is `0`, `""`, `false` or empty. An unknown field is an error.
    - Later releases may add fields to a response, and values to an `x-extensible-enum`.
    - For `application/x-ndjson`, the schema describes one line.
  license:
    name: Apache-2.0
    url: https://www.apache.org/licenses/LICENSE-2.0
servers:
  - url: http://localhost:7612
    description: The default TCP address. The unix socket and the site port use the same paths, and serve more of them.
components:
  securitySchemes:
    basic:
      type: http
      scheme: basic
      description: Only on the TCP address. Any MQTT user.
  responses:
    BadRequest:
      description: '`invalid`: the request is wrong in itself. Nothing was changed.'
      content: &problem
        application/problem+json:
          schema:
            $ref: '#/components/schemas/ProblemDetails'
    Unauthorized:
      description: '`unauthenticated`: the credentials are missing or wrong.'
      content: *problem
    Forbidden:
      description: '`forbidden`: the client lacks a permission or an operator key, uses an unknown host name, or is another website.'
      content: *problem
    NotFound:
      description: '`not_found`: the path, or something that the request names, does not exist. Nothing was changed.'
      content: *problem
    Conflict:
      description: '`conflict`, `no_site` or `no_uplink`: the present state does not allow the request. Nothing was changed.'
      content: *problem
    TooManyRequests:
      description: '`throttled`: this address has sent too many wrong passwords.'
      content: *problem
    InternalServerError:
      description: '`outcome_unknown`: all, part or none of the change may take effect. `internal`: a read has failed.'
      content: *problem
    ServiceUnavailable:
      description: '`unavailable`: nothing was changed. Try again later.'
      content: *problem
# The rest of this file is generated. To change it, edit its source and run: make docs
  schemas:
    ActiveWarning:
      description: ActiveWarning is a warning whose condition currently holds. A code is listed once for each of its causes.
      properties:
        about:
          description: gateways in the site, possibly including the one that raised the warning
          items:
            type: string
          type: array
        code:
          $ref: '#/components/schemas/Code'
        command:
          description: USER in it stands for Subject.User
          type: string
        detail:
          description: the specific cause, in whole sentences
          type: string
        device:
          description: client id, if the warning is about a single device
          type: string
        hint:
          description: what to do; it ends with a colon if there is a command
          type: string
        severity:
          $ref: '#/components/schemas/Severity'
        since:
          format: date-time
          type: string
        title:
          description: what is wrong, in a few words
          type: string
        user:
          description: the device's user
          type: string
        wrong_password:
          description: the devices have an unknown user or a wrong password
          type: boolean
      required:
        - since
        - code
        - severity
        - title
        - hint
      type: object
    AuthInfo:
      description: AuthInfo describes how clients can authenticate to a gateway, and lists the ACL rules for one user.
      properties:
        acl_file:
          description: '"" if the gateway has none'
          type: string
        acl_problem:
          description: '"" if the whole file can be read'
          type: string
        anonymous:
          description: addresses of listeners that need no user
          items:
            type: string
          nullable: true
          type: array
        broker:
          $ref: '#/components/schemas/Broker'
        certificate:
          description: addresses of listeners that accept client certificates
          items:
            type: string
          nullable: true
          type: array
        has_own_rules:
          description: the user has rules other than patterns
          type: boolean
        is_site_acl:
          description: '`acl_file` is the gateway''s copy of a file in the site config'
          type: boolean
        on_network:
          description: a listener accepts passwords from other hosts
          type: boolean
        rules:
          description: see acl.File.RulesFor
          items:
            type: string
          nullable: true
          type: array
      required:
        - anonymous
        - certificate
        - on_network
        - broker
        - acl_file
        - is_site_acl
        - acl_problem
        - rules
        - has_own_rules
      type: object
    Backlog:
      description: Backlog counts the records that are acknowledged but not yet drained.
      properties:
        at_most:
          description: 'upper bounds: after a crash or failover, some of the records may be upstream already, or unacknowledged'
          type: boolean
        bytes:
          description: estimated from the partition's mean record size
          format: int64
          type: integer
        lingering:
          description: how many of the records are on their way, and merely wait for uplink.linger
          format: int64
          type: integer
        oldest_seconds:
          description: age of the first batch, or a lower bound if its time is unknown; -1 if there is none
          type: number
        records:
          format: int64
          type: integer
      required:
        - records
        - bytes
        - oldest_seconds
      type: object
    BacklogPage:
      description: BacklogPage is the result of a search for one partition, or for a part of a large one.
      properties:
        matches:
          $ref: '#/components/schemas/status.BacklogMatches'
        next:
          allOf:
            - $ref: '#/components/schemas/BacklogPosition'
          description: null on the last page
        partition:
          $ref: '#/components/schemas/metadata.PartitionID'
      required:
        - partition
        - matches
      type: object
    BacklogPosition:
      description: BacklogPosition is the position of a search.
      properties:
        offset:
          format: int64
          type: integer
        partition:
          $ref: '#/components/schemas/metadata.PartitionID'
      type: object
    BacklogQuery:
      description: BacklogQuery selects records of the backlog.
      properties:
        at:
          allOf:
            - $ref: '#/components/schemas/BacklogPosition'
          description: where the previous page ended; zero for the first page
        local:
          description: set by a gateway that asks the partition's drainer
          type: boolean
        partition:
          description: or `-1` for all of them
          format: int32
          type: integer
        since:
          description: 'the earliest timestamp; zero: no limit'
          format: date-time
          type: string
        stream:
          description: as in ReplayRequest
          type: string
        topic:
          description: 'an MQTT topic filter; "": all records'
          type: string
        until:
          description: 'exclusive; zero: no limit'
          format: date-time
          type: string
      type: object
    Backup:
      description: Backup is the content of a backup. Package backup reads and writes it as an archive.
      properties:
        config:
          $ref: '#/components/schemas/configdata.Snapshot'
        local:
          items:
            $ref: '#/components/schemas/configdata.Text'
          nullable: true
          type: array
        manifest:
          $ref: '#/components/schemas/BackupManifest'
        users:
          description: a password file, with the names of removed users
          format: byte
          nullable: true
          type: string
      required:
        - manifest
        - config
        - users
        - local
      type: object
    BackupManifest:
      description: BackupManifest describes a backup.
      properties:
        format:
          format: int64
          type: integer
        gateway:
          type: string
        site:
          type: string
        time:
          format: date-time
          type: string
      required:
        - format
        - site
        - gateway
        - time
      type: object
    Board:
      description: Board describes the gateway's hardware, apart from its CPU and network.
      properties:
        data_on:
          description: the disk that holds the data directory
          type: string
        disks:
          items:
            $ref: '#/components/schemas/hardware.Disk'
          nullable: true
          type: array
        led:
          description: pattern of the status LED
          type: string
        model:
          type: string
        power_fail:
          allOf:
            - $ref: '#/components/schemas/PowerFail'
          description: the last power failure signaled on the power-fail line; null if none
        problems:
          description: configured components that don't work
          items:
            type: string
          type: array
        serial:
          type: string
        supply:
          allOf:
            - $ref: '#/components/schemas/hardware.PowerSupply'
          description: null if the voltage is not measured
        temperatures:
          items:
            $ref: '#/components/schemas/hardware.Temperature'
          type: array
      required:
        - disks
      type: object
    Bound:
      description: Bound is an upper bound on a number of records.
      properties:
        records:
          format: int64
          type: integer
        unknown:
          description: there may be any number in addition to `records`
          type: boolean
      type: object
    Bridge:
      description: Bridge is the status of a [[bridge]]. Only the gateway that runs it has `error`, `inbound` and `outbound`.
      properties:
        connected:
          type: boolean
        error:
          description: why it is not connected, or can't store messages
          type: string
        gateway:
          description: the gateway of the site that runs it
          type: string
        inbound:
          $ref: '#/components/schemas/status.BridgeInbound'
        name:
          type: string
        outbound:
          $ref: '#/components/schemas/status.BridgeOutbound'
        url:
          type: string
      required:
        - name
        - url
        - connected
      type: object
    Broker:
      description: Broker says where devices on the network connect with a password. Its fields are "" if there is no such listener.
      properties:
        host:
          description: the site's host name if it has one, which outlasts a gateway
          type: string
        plain_port:
          type: string
        tls_port:
          type: string
        virtual_ip:
          description: for devices that can't look `host` up
          type: string
      required:
        - host
        - virtual_ip
        - tls_port
        - plain_port
      type: object
    ClockReading:
      description: ClockReading is the response of GetClock.
      properties:
        boot:
          description: name of the gateway's current boot
          type: string
        boot_at:
          description: in Unix ms; 0 if neither its clock nor its upstream can tell
          format: int64
          type: integer
        now:
          description: '`now` is the time from which the ages of records count: the true time, or the wall clock''s until that is known. 0.10.0 omits it.'
          format: date-time
          type: string
        uptime_ms:
          description: time since that boot
          format: int64
          type: integer
      required:
        - boot
        - uptime_ms
      type: object
    Code:
      description: Code identifies one thing that an operator has to do. Scripts and alerts can rely on it.
      type: string
      x-extensible-enum:
        - STORE_FAILED
        - DISK_FULL
        - SITE_NO_QUORUM
        - PARTITION_LEADERLESS
        - MESSAGES_UNACKED
        - RECORDS_UNREADABLE
        - DRAIN_STOPPED
        - SITE_FORMING
        - LISTENER_DOWN
        - GATEWAY_UNRESPONSIVE
        - RECORDS_LOST
        - RECORDS_MAYBE_LOST
        - DISK_MISSING
        - DATA_VOLATILE
        - ASSERTION_FAILED
        - REPORTS_UNREAD
        - GATEWAY_DOWN
        - UPLINK_DOWN
        - DISK_FAILING
        - DISK_NEARLY_FULL
        - LINK_FAULTY
        - VIP_FAULTY
        - SITE_CONFLICT
        - GATEWAY_INACTIVE
        - UNDER_REPLICATED
        - TASK_FAILED
        - DEAD_LETTERS
        - CLUSTER_SWITCHED
        - FALLING_BEHIND
        - DRAIN_PAUSED
        - HARDWARE_STRESSED
        - CONFIG_INVALID
        - CERTIFICATE_EXPIRING
        - DEVICES_REJECTED
        - REQUESTS_REJECTED
        - QUOTA_EXCEEDED
        - CLIENT_ID_SHARED
        - BRIDGE_DOWN
        - DEVICES_OFFLINE
        - STATE_LOST
        - COMMANDS_STALLED
        - COMMANDS_UNDELIVERED
        - ANONYMOUS_LISTENER
        - CLOCK_WRONG
        - GATEWAY_STOPPED
        - POSSIBLE_DUPLICATES
        - TIMESTAMPS_REPLACED
        - DEVICE_TIME_IGNORED
        - DISK_DAMAGED
        - RECENT_FAULT
        - MAINTENANCE
        - NO_UPLINK_CONFIGURED
        - WRITE_BUDGET_EXHAUSTED
        - CLOCK_UNSYNCED
        - UPSTREAM_ADVICE
        - SETUP_ADVICE
    Counters:
      description: Counters are totals, from which a reader can compute what happened between two reports. All but `discarded` restart with the process.
      properties:
        connects_rejected:
          format: int64
          type: integer
        discarded:
          description: undrained records that this gateway's replicas lost or dropped
          format: int64
          type: integer
        drained:
          format: int64
          type: integer
        received:
          description: as in Rates
          format: int64
          type: integer
      required:
        - received
        - drained
      type: object
    DLQ:
      description: DLQ describes the dead-letter queue, the stream of records that the upstream has permanently rejected.
      properties:
        key:
          description: 'of the newest record: the MQTT topic, unless a route sets another key'
          type: string
        last:
          description: when the newest record was rejected
          format: date-time
          type: string
        problem:
          description: why the dead letters of an earlier version can't be read
          type: string
        reason:
          description: why the newest record was rejected
          type: string
        reasons:
          description: all rejections by reason, most recent last
          items:
            $ref: '#/components/schemas/Rejection'
          nullable: true
          type: array
        records:
          format: int64
          type: integer
        retries:
          description: retries in progress
          items:
            $ref: '#/components/schemas/Retry'
          type: array
        streams:
          additionalProperties:
            format: int64
            type: integer
          description: number of records by stream
          nullable: true
          type: object
        unreplicated:
          description: the records that only this gateway has so far; they are in no other field but `records`
          format: int64
          type: integer
      required:
        - records
        - streams
        - last
        - key
        - reason
        - reasons
      type: object
    Delivery:
      description: Delivery says what the upstream should have of the logs on one gateway's disk.
      properties:
        deleted_dead_letters:
          description: by operators, since the data directory was created
          format: int64
          type: integer
        drained_up_to:
          description: '`drained_up_to` is the time of the oldest undrained record, or the current time if there is none. It is zero if that record can''t be read, or is dated in the future.'
          format: date-time
          type: string
        has_dead_letters:
          type: boolean
        has_rejected:
          type: boolean
        lacks_earlier:
          description: These say whether Report.Doubts has the causes cluster_replaced, rejected and dead_letters. Version 0.10.0 has only them.
          type: boolean
        logs:
          description: of all logs that have ever had a record
          items:
            $ref: '#/components/schemas/status.Ledger'
          type: array
        members:
          description: number of gateways in the site; 0 if standalone
          format: int64
          type: integer
        more_logs:
          description: number of logs omitted for MaxLedgerBytes
          format: int64
          type: integer
      type: object
    Device:
      description: Device is one MQTT client.
      properties:
        absence:
          description: one of the `absence` constants; "" while connected
          type: string
        address:
          type: string
        client:
          type: string
        connected:
          type: boolean
        fingerprints:
          description: '`fingerprints` identify its last message on each of `topics`. They are set only if the device''s details were requested.'
          items:
            $ref: '#/components/schemas/status.Fingerprint'
          type: array
        gateway:
          description: where it is connected or rejected; set only in a site-wide list
          type: string
        keep_alive_seconds:
          description: 0 if it has none
          format: int64
          type: integer
        last_disconnect:
          allOf:
            - $ref: '#/components/schemas/status.Disconnect'
          description: also for a device that has reconnected; zero if none is known
        last_gateway:
          description: of an offline device
          type: string
        latest:
          description: '`latest` has the device''s own last message on each of `topics`. It is set only if values were requested. It lacks a topic if that message was not stored or has expired, or if the client may not read it.'
          items:
            $ref: '#/components/schemas/TopicValue'
          type: array
        latest_problem:
          description: why `latest` may be incomplete or outdated, such as an unavailable partition
          type: string
        messages:
          description: received on this connection
          format: int64
          type: integer
        more_topics:
          description: it has others, or some that are too long to be listed
          type: boolean
        persistent:
          description: it has a session that outlives the connection
          type: boolean
        protocol:
          description: 'its MQTT version: 3.1, 3.1.1 or 5.0'
          type: string
        published:
          description: time of its last message, to within a second; pings don't count; zero if none is known
          format: date-time
          type: string
        published_stale:
          description: a gateway that went down may have received later ones
          type: boolean
        qos:
          description: '`qos` levels of those messages, ascending'
          items:
            format: int64
            type: integer
          type: array
        rate:
          description: messages per second over roughly the last minute
          type: number
        rejected:
          description: why the device or its messages are currently rejected
          type: string
        rejected_count:
          description: number of rejected connections, messages and subscriptions
          format: int64
          type: integer
        script:
          description: '`script` is the same for offline clients that seem to be runs of one program, which takes a new client ID each time. A list shows only the latest run. The value is opaque, and "" for all other clients.'
          type: string
        seen:
          description: time of the last packet or disconnect, so an offline device is offline since then; zero if unknown
          format: date-time
          type: string
        session:
          allOf:
            - $ref: '#/components/schemas/status.Session'
          description: set only if the device's details were requested
        silent:
          description: it is connected, but has not published for far longer than ever before
          type: boolean
        since:
          description: start of the current or last connection
          format: date-time
          type: string
        sleep_seconds:
          description: usual time between its connections, if it keeps a schedule
          format: int64
          type: integer
        topics:
          description: at most `8` that it published to, starting with those of its latest connection
          items:
            type: string
          type: array
        user:
          type: string
      required:
        - client
        - connected
        - messages
        - rate
        - keep_alive_seconds
        - persistent
      type: object
    DeviceList:
      description: DeviceList lists the MQTT clients of one gateway or of a whole site. It includes connected clients, rejected clients, and offline clients, which are not connected to any gateway in the site.
      properties:
        devices:
          description: 'those with problems first: see Sort; at most `1000`'
          items:
            $ref: '#/components/schemas/Device'
          nullable: true
          type: array
        offline:
          description: how many of those are offline
          format: int64
          type: integer
        time:
          description: by the gateway's clock, like all times in `devices`
          format: date-time
          type: string
        total:
          description: number of devices that match the query
          format: int64
          type: integer
        unreachable:
          description: gateways that did not respond, and whose connected devices are missing
          items:
            type: string
          type: array
      required:
        - time
        - devices
        - total
        - offline
      type: object
    DeviceRequest:
      description: DeviceRequest is the request of ForgetDevice.
      properties:
        client:
          type: string
      type: object
    DismissRequest:
      description: DismissRequest is the request of Dismiss.
      properties:
        dry_run:
          description: only list the warnings
          type: boolean
      type: object
    DismissResponse:
      description: DismissResponse is the result of Dismiss.
      properties:
        failed:
          description: gateways whose own warnings were not cleared, each with the reason
          items:
            type: string
          type: array
        warnings:
          description: the warnings that were cleared
          items:
            $ref: '#/components/schemas/ActiveWarning'
          type: array
      required:
        - warnings
        - failed
      type: object
    Document:
      description: Document is a snapshot of one gateway's state. Scripts depend on its JSON, so fields may be added but never renamed.
      properties:
        assertions_failed:
          description: since the process started
          items:
            $ref: '#/components/schemas/invariant.Violations'
          type: array
        audit_error:
          description: why the audit log is incomplete
          type: string
        board:
          allOf:
            - $ref: '#/components/schemas/Board'
          description: null until the first inspection
        bridges:
          items:
            $ref: '#/components/schemas/Bridge'
          nullable: true
          type: array
        device_times_ignored:
          description: records of the last day that have kept their time of arrival
          items:
            $ref: '#/components/schemas/status.IgnoredTimes'
          type: array
        dlq:
          allOf:
            - $ref: '#/components/schemas/DLQ'
          description: null if the dead-letter queue is empty
        downlink:
          allOf:
            - $ref: '#/components/schemas/status.Downlink'
          description: null without [downlink]
        gateway:
          $ref: '#/components/schemas/Gateway'
        health:
          description: most severe first; empty if there are no warnings
          items:
            $ref: '#/components/schemas/ActiveWarning'
          nullable: true
          type: array
        incidents:
          description: since the process started
          items:
            $ref: '#/components/schemas/incident.Incident'
          type: array
        kafka:
          allOf:
            - $ref: '#/components/schemas/Kafka'
          description: null without a listener for `kafka` clients
        last_reports:
          description: from gateways that are dead or have left, if known here
          items:
            allOf:
              - $ref: '#/components/schemas/Report'
            nullable: true
          type: array
        mqtt:
          $ref: '#/components/schemas/MQTT'
        open_error:
          description: why a standalone gateway can't open a partition; in a site, see Site.ReplicaError
          type: string
        possible_duplicates:
          allOf:
            - $ref: '#/components/schemas/status.InDoubtList'
          description: records that may have arrived twice, or after newer ones
        process:
          $ref: '#/components/schemas/Process'
        rejected:
          allOf:
            - $ref: '#/components/schemas/Rejected'
          description: null if the site keeps no rejected messages
        site:
          allOf:
            - $ref: '#/components/schemas/Site'
          description: null for a standalone gateway
        site_config:
          allOf:
            - $ref: '#/components/schemas/SiteConfigState'
          description: null if there is no site config
        storage:
          $ref: '#/components/schemas/Storage'
        streams:
          items:
            $ref: '#/components/schemas/Stream'
          nullable: true
          type: array
        summary:
          allOf:
            - $ref: '#/components/schemas/Summary'
          description: covers only this gateway's warnings; see fleet.View for the site
        timestamps_replaced:
          allOf:
            - $ref: '#/components/schemas/status.RestampedCounts'
          description: records whose timestamps were replaced, or could not be corrected
        traffic:
          $ref: '#/components/schemas/Traffic'
        uplink:
          $ref: '#/components/schemas/status.Uplink'
      required:
        - summary
        - gateway
        - health
        - storage
        - streams
        - uplink
        - mqtt
        - bridges
        - process
      type: object
    Doubt:
      description: Doubt is a reason why records that a site has acknowledged may be neither upstream nor in its backlog. The warnings about lost records, the health summary, "complete up to" and `cistern verify` all follow from the list of doubts, so they agree. A doubt lasts until it is resolved, or an operator dismisses it.
      properties:
        cause:
          $ref: '#/components/schemas/DoubtCause'
        certain:
          description: the records are proven to be lost
          type: boolean
        detail:
          description: whole sentences, which name no device and no MQTT topic
          type: string
        from:
          description: the first offset
          format: int64
          type: integer
        gateway:
          description: whose disk it concerns; "" for the reporting gateway's own, or none
          type: string
        records:
          description: a lower bound if `certain`, and an upper bound otherwise; 0 if unknown
          format: int64
          type: integer
        since:
          description: no earlier record is concerned; zero if any may be
          format: date-time
          type: string
        stream:
          description: a stream such as "mqtt", or a partition such as "mqtt/0"
          type: string
        to:
          description: the offset after the last one; 0 if unknown
          format: int64
          type: integer
      required:
        - cause
        - detail
      type: object
    DoubtCause:
      description: DoubtCause is the cause of a Doubt. A later version may add causes.
      type: string
      x-extensible-enum:
        - damaged
        - dropped
        - unclean_election
        - replaced
        - recovered
        - rolled_back
        - no_replica
        - disk_missing
        - cluster_replaced
        - cluster_switched
        - dead_letters
        - rejected
        - starting
        - unspecified
    DrainedAt:
      description: DrainedAt names the gateway that drains a partition.
      properties:
        code:
          allOf:
            - $ref: '#/components/schemas/fault.Code'
          description: the class of that error
        error:
          description: why the partition could not be paused or resumed
          type: string
        gateway:
          description: '"" if no gateway currently drains it'
          type: string
        partition:
          type: string
      required:
        - partition
        - gateway
      type: object
    Durability:
      description: Durability counts the acknowledged records that are not yet drained and have fewer copies than configured. The zero value means that the gateway knows of none. A copy counts only if its gateway is reachable.
      properties:
        counted:
          format: int64
          type: integer
        few_copies:
          description: records with fewer copies than configured
          format: int64
          type: integer
        lost:
          description: lost and not dismissed, on the gateway that lost the most; replicas may differ slightly
          format: int64
          type: integer
        maybe_lost:
          allOf:
            - $ref: '#/components/schemas/Bound'
          description: their only disk or their Kafka cluster was replaced, or an unclean election left them behind
        maybe_unavailable:
          description: an unreachable gateway may hold records that this one does not know about
          type: boolean
        one_copy:
          description: how many of those exist only on this gateway
          format: int64
          type: integer
        unavailable:
          allOf:
            - $ref: '#/components/schemas/Bound'
          description: they exist only on gateways that are offline
        under_replicated:
          description: '`under_replicated` is the number of partitions that lack replicas, and `counted` is how many of those have their records included in the counts above. During a leader change, every gateway may assume that another one counts a partition.'
          format: int64
          type: integer
      type: object
    ElectRequest:
      description: ElectRequest requests a new leader for a partition.
      properties:
        dry_run:
          description: only report what the request would do
          type: boolean
        partition:
          format: int32
          type: integer
        stream:
          type: string
        to:
          description: name of a gateway; "" for the replica with the most records
          type: string
        unclean:
          description: the leader need not be in sync
          type: boolean
      type: object
    ElectResponse:
      description: ElectResponse is the result of an ElectRequest.
      properties:
        discarded:
          description: describes the offsets that the election loses; "" if none
          type: string
        leader:
          type: string
        reason:
          description: 'why an unclean election picks this leader: the log end of each replica'
          type: string
      required:
        - leader
        - discarded
      type: object
    ErrorLine:
      description: ErrorLine is the last line of a tail that fails after it has started.
      properties:
        error:
          allOf:
            - $ref: '#/components/schemas/ProblemDetails'
          nullable: true
      required:
        - error
      type: object
    Follower:
      description: Follower describes how far a follower is behind its leader. A follower that has not fetched from this leader, for example because it died before the election, has an upper bound as its lag, or an unknown one.
      properties:
        caught_up_seconds:
          description: time since it was last caught up; -1 if that is unknown
          type: number
        lag_is_upper_bound:
          description: it lacks at most `lag_records` records
          type: boolean
        lag_records:
          description: -1 if it is unknown
          format: int64
          type: integer
        name:
          type: string
      required:
        - name
        - lag_records
        - caught_up_seconds
      type: object
    Forecast:
      description: 'Forecast is the time until a gateway''s disk is full: until it rejects new records, or drops the oldest ones of streams with when_full = "drop_oldest". The zero value is `"unknown"`.'
      properties:
        seconds:
          description: 0 unless HasTime
          format: int64
          type: integer
        state:
          $ref: '#/components/schemas/ForecastState'
      required:
        - state
      type: object
    ForecastState:
      description: ForecastState says what Forecast.Seconds means. A state from a newer version is treated as `"unknown"`.
      type: string
      x-extensible-enum:
        - unknown
        - idle
        - steady
        - filling
        - full
        - presumed
    GapLine:
      description: GapLine is a line of a tail that stands for records that can't be read.
      properties:
        gap:
          allOf:
            - $ref: '#/components/schemas/TailGap'
          nullable: true
      required:
        - gap
      type: object
    Gateway:
      description: Gateway identifies the gateway that produced the Document.
      properties:
        clock:
          description: synced, kept (by a battery or a host), unsynced or unset
          type: string
        data:
          type: string
        id:
          description: see Report.ID
          type: string
        name:
          type: string
        previous_keys:
          description: see Report.PreviousKeys
          items:
            type: string
          type: array
        site:
          type: string
        site_key:
          description: see Report.SiteKey
          type: string
        started:
          format: date-time
          type: string
        time_zone:
          description: such as "Europe/Berlin, UTC+01:00"
          type: string
        uptime_seconds:
          type: number
        version:
          type: string
        web_ui:
          description: its URL on the gateway's own host; "" if it is off
          type: string
      required:
        - name
        - site
        - id
        - version
        - data
        - started
        - uptime_seconds
        - clock
        - time_zone
      type: object
    HealthResponse:
      description: HealthResponse is the result of a health check.
      properties:
        healthy:
          description: no warning has the severity error
          type: boolean
        warnings:
          description: all active warnings
          items:
            $ref: '#/components/schemas/ActiveWarning'
          nullable: true
          type: array
      required:
        - healthy
        - warnings
      type: object
    Invitation:
      description: Invitation is both the request and the response of Invite.
      properties:
        code:
          description: set in the response
          type: string
        ttl:
          description: nanoseconds
          format: int64
          type: integer
      type: object
    Kafka:
      description: Kafka describes the server for Kafka clients.
      properties:
        address:
          type: string
        clients:
          description: connections
          format: int64
          type: integer
      required:
        - address
        - clients
      type: object
    Listener:
      description: Listener is an address to which devices connect.
      properties:
        address:
          type: string
        anonymous:
          type: boolean
        clients:
          description: connected
          format: int64
          type: integer
      required:
        - address
        - anonymous
      type: object
    MQTT:
      description: MQTT describes the MQTT server for devices. Its counters reset when the process starts.
      properties:
        clients:
          format: int64
          type: integer
        connects_rejected:
          format: int64
          type: integer
        devices_offline:
          description: 'in the whole site: the devices that `devices_offline` warns about'
          format: int64
          type: integer
        listeners:
          items:
            $ref: '#/components/schemas/Listener'
          nullable: true
          type: array
        messages_acked:
          format: int64
          type: integer
        messages_qos0_lost:
          description: QoS 0 messages that could not be stored at that moment
          format: int64
          type: integer
        messages_received:
          format: int64
          type: integer
        messages_rejected:
          description: permanently, because they can't be stored
          format: int64
          type: integer
        problems:
          description: devices and messages that are currently rejected, with the reasons
          items:
            $ref: '#/components/schemas/problem.Problem'
          type: array
        received_per_second:
          description: from devices and bridges, in the last 30 seconds
          type: number
        rejected_stored:
          description: messages in the stream cistern.rejected
          format: int64
          type: integer
      required:
        - listeners
        - clients
        - messages_received
        - messages_acked
        - messages_rejected
        - messages_qos0_lost
        - received_per_second
        - rejected_stored
        - connects_rejected
      type: object
    Member:
      description: Member is one gateway in the site. The fields from `id` to `replicas` come from the site's metadata and are zero until the gateway is registered. Meta is gossiped by the gateway itself.
      properties:
        address:
          description: host:port of its site port
          type: string
        disk_failed:
          description: its disk has failed, so it acknowledges no records
          type: boolean
        disk_free_bytes:
          format: int64
          type: integer
        drain_stopped:
          description: the records that it drains are not reaching the upstream
          type: boolean
        drops_large_packets:
          description: gateways whose link to it drops large packets
          type: string
        evacuated:
          description: leads no partitions, at an operator's request
          type: boolean
        fenced:
          description: 'considered dead: it leads no partitions and is in no ISR'
          type: boolean
        flush_seconds:
          description: duration of a flush, rounded; 0 on a healthy disk
          format: int64
          type: integer
        has_dead_letters:
          description: it has dead letters that the site has not replicated
          type: boolean
        id:
          format: int32
          type: integer
        incarnation:
          minimum: 0
          type: integer
        keys:
          description: fingerprint prefixes of the site keys that it accepts
          type: string
        leads:
          description: number of partitions
          format: int64
          type: integer
        name:
          type: string
        quorum_leader:
          type: boolean
        records_unreplicated:
          description: see metadata.Member
          format: int64
          type: integer
        replicas:
          description: number of partitions with a replica there
          format: int64
          type: integer
        round_trip_seconds:
          description: The path from this gateway to the member.
          type: number
        self:
          type: boolean
        since:
          description: when `state` was entered; this gateway's start time if that is unknown
          format: date-time
          type: string
        site_id:
          description: random ID of its site; "" if the site has not formed yet
          type: string
        state:
          type: string
        udp_blocked:
          type: boolean
        unreachable:
          description: live gateways whose site port it can't connect to
          type: string
        uplink:
          description: state of its connection to the upstream
          type: string
        version:
          type: string
        voter:
          type: boolean
        zone:
          type: string
      required:
        - name
        - self
        - state
        - voter
        - quorum_leader
        - id
        - incarnation
        - fenced
        - evacuated
        - leads
        - replicas
        - address
        - zone
        - version
        - uplink
        - disk_free_bytes
        - disk_failed
        - flush_seconds
        - drain_stopped
        - has_dead_letters
        - keys
      type: object
    MemberRequest:
      description: MemberRequest is the request of Evacuate, RemoveMember and Promote.
      properties:
        name:
          description: gateway name
          type: string
        "on":
          description: evacuate; false ends an evacuation
          type: boolean
      type: object
    Partition:
      description: Partition is the state of one partition.
      properties:
        awaits:
          description: if there is no leader, the gateways or disk that could lead
          type: string
        backlog:
          $ref: '#/components/schemas/Backlog'
        batches_resent:
          description: since the drain started
          format: int64
          type: integer
        bytes_drained:
          format: int64
          type: integer
        bytes_per_second:
          type: number
        drain:
          type: string
        drain_epoch:
          format: int32
          type: integer
        drain_flows:
          description: in offset order, with the live flow last
          items:
            $ref: '#/components/schemas/status.FlowStatus'
          type: array
        drain_paused:
          type: boolean
        drain_since:
          format: date-time
          type: string
        drained_offset:
          description: first offset that is not yet upstream; -1 if not drained by this gateway
          format: int64
          type: integer
        drainer:
          description: 'gateway that drains the partition: the leader, or another in-sync replica'
          type: string
        dropped_seconds:
          description: gateway uptime since the last drop, summed across restarts
          type: number
        elections_unclean:
          description: total number ever; each may have lost records
          format: int32
          type: integer
        elr:
          description: 'eligible leader replicas: not in sync, but with every acknowledged record'
          items:
            type: string
          type: array
        end_offset:
          format: int64
          type: integer
        error:
          type: string
        falling_behind:
          allOf:
            - $ref: '#/components/schemas/status.BacklogGrowth'
          description: null unless the backlog keeps growing
        fetch_error:
          description: why the local follower can't fetch from its leader
          type: string
        followers:
          description: null unless `role` is leader
          items:
            $ref: '#/components/schemas/Follower'
          type: array
        high_watermark:
          format: int64
          type: integer
        isr:
          items:
            type: string
          type: array
        leader:
          description: gateway name; "" if there is no leader
          type: string
        leader_epoch:
          format: int32
          type: integer
        lost_unknown_bytes:
          description: size of a lost journal tail, which may have held more records
          format: int64
          type: integer
        min_insync:
          format: int64
          type: integer
        missing_records:
          allOf:
            - $ref: '#/components/schemas/storestatus.MissingRange'
          description: records that a follower needs next and no replica has; null unless `role` is leader
        partition:
          format: int32
          type: integer
        records_abandoned:
          description: stored upstream but lost locally, for example in an unclean election
          format: int64
          type: integer
        records_dead_lettered:
          description: rejected by the upstream, or damaged
          format: int64
          type: integer
        records_diverged:
          description: undrained records in the local replica, if its leader lacks some of them
          format: int64
          type: integer
        records_drained:
          format: int64
          type: integer
        records_dropped:
          format: int64
          type: integer
        records_in_dlq:
          description: currently in the dead-letter queue
          format: int64
          type: integer
        records_lost:
          format: int64
          type: integer
        records_maybe_acked:
          description: above the local high watermark, but possibly acknowledged; `backlog` includes the undrained ones
          format: int64
          type: integer
        records_missed:
          description: deleted or lost before they were sent
          format: int64
          type: integer
        records_newly_dropped:
          description: since `cistern dismiss`
          format: int64
          type: integer
        records_per_second:
          type: number
        records_restamped:
          description: given a new timestamp upstream, with the original in a header
          format: int64
          type: integer
        records_skipped:
          description: skipped by an operator
          format: int64
          type: integer
        records_time_ignored:
          description: sent with their time of arrival, for want of a usable one in the payload, since the drain started
          format: int64
          type: integer
        records_truncated:
          format: int64
          type: integer
        replicas:
          description: the preferred leader first
          items:
            type: string
          type: array
        role:
          description: 'of this gateway: leader, follower or ""'
          type: string
        seconds_left:
          description: time to drain the backlog at the current rate; null if unknown
          type: number
        start_offset:
          format: int64
          type: integer
        state:
          description: one or two words, for display
          type: string
        stopped:
          description: why the local replica is stopped until the next restart
          type: string
        target:
          description: topic or subject, plus the partition if there is one
          type: string
        under_replicated:
          description: some replicas are not in sync
          type: boolean
        wanted_copies:
          description: the configured number of replicas, capped at the number of gateways in the site
          format: int64
          type: integer
      required:
        - partition
        - start_offset
        - high_watermark
        - end_offset
        - records_dropped
        - dropped_seconds
        - records_lost
        - records_in_dlq
        - backlog
        - state
        - drained_offset
        - records_dead_lettered
        - records_drained
        - bytes_drained
        - records_per_second
        - bytes_per_second
      type: object
    PauseRequest:
      description: PauseRequest pauses or resumes the drain of partitions.
      properties:
        local:
          description: only the partitions that this gateway drains; otherwise it asks the other gateways of the site
          type: boolean
        "on":
          description: true pauses, false resumes
          type: boolean
        partition:
          description: or `-1` for all of them
          format: int32
          type: integer
        stream:
          description: '"": every stream'
          type: string
      type: object
    PauseResponse:
      description: PauseResponse is the result of a PauseRequest.
      properties:
        done:
          description: paused or resumed partitions
          items:
            type: string
          type: array
        failed:
          description: partitions that could not be paused or resumed
          items:
            $ref: '#/components/schemas/DrainedAt'
          type: array
      required:
        - done
        - failed
      type: object
    PendingRepair:
      description: PendingRepair is a range of records that this gateway's disk lost, and that the gateway is trying to fetch from other replicas.
      properties:
        awaits:
          description: gateways that may have the records, but are unreachable or can't check right now
          items:
            type: string
          nullable: true
          type: array
        first:
          format: int64
          type: integer
        last:
          format: int64
          type: integer
        partition:
          format: int32
          type: integer
        reason:
          type: string
        seconds:
          description: since the loss was found
          type: number
        stream:
          type: string
        unverified:
          description: gateways that sent records which this gateway can't verify as identical
          items:
            type: string
          nullable: true
          type: array
      required:
        - stream
        - partition
        - first
        - last
        - seconds
        - awaits
        - unverified
        - reason
      type: object
    PowerFail:
      description: PowerFail describes a shutdown caused by a power failure.
      properties:
        at:
          description: when the failure was signaled
          format: date-time
          type: string
        clean:
          description: all data was written before power was lost
          type: boolean
        clean_seconds:
          description: from the signal until all data was written
          type: number
      required:
        - at
        - clean
        - clean_seconds
      type: object
    ProblemDetails:
      description: ProblemDetails describes why a request has failed, in the format of RFC 9457.
      properties:
        code:
          $ref: '#/components/schemas/fault.Code'
        detail:
          description: for people; it may change in any release
          type: string
        status:
          description: the HTTP status for the code
          format: int64
          type: integer
        title:
          description: the name of the HTTP status
          type: string
        type:
          description: '"urn:cistern:error:" followed by the code'
          type: string
      required:
        - type
        - title
        - status
        - detail
        - code
      type: object
    Process:
      description: Process describes the resource usage of the gateway's process.
      properties:
        anonymous_bytes:
          description: 'the part of `rss_bytes` that is not file-backed: heap and stacks'
          format: int64
          type: integer
        cpu_seconds:
          type: number
        goroutines:
          format: int64
          type: integer
        heap_bytes:
          format: int64
          type: integer
        pid:
          format: int64
          type: integer
        rss_bytes:
          description: includes pages of the binary, which the kernel can evict
          format: int64
          type: integer
      required:
        - pid
        - rss_bytes
        - anonymous_bytes
        - heap_bytes
        - goroutines
        - cpu_seconds
      type: object
    Proposal:
      description: Proposal is the request of ProposeSiteConfig.
      properties:
        committed:
          type: boolean
        derived:
          allOf:
            - $ref: '#/components/schemas/configdata.Derivation'
          description: replaces `signature` after a change through Kafka
        files:
          additionalProperties:
            $ref: '#/components/schemas/configdata.File'
          description: by name
          type: object
        force:
          description: require only that the gateways run it
          type: boolean
        label:
          description: see configdata.Outcome
          type: string
        revision:
          description: starts at 1
          format: int64
          type: integer
        signature:
          description: an operator's signature; see Sign
          type: string
        site:
          description: site ID; "" for a standalone gateway
          type: string
        text:
          description: TOML; paths are names in `files`
          type: string
        timeout:
          description: roll back unless committed within this time (nanoseconds)
          format: int64
          type: integer
      type: object
    Rates:
      description: Rates are averages over the last 30 seconds.
      properties:
        drained:
          description: records per second
          type: number
        drained_bytes:
          description: bytes per second
          type: number
        received:
          description: messages per second, from devices and bridges
          type: number
      required:
        - received
        - drained
        - drained_bytes
      type: object
    Rejected:
      description: Rejected describes the rejected messages that the site keeps for an operator.
      properties:
        bytes:
          description: on disk
          format: int64
          type: integer
        client_id:
          description: or the name of its bridge
          type: string
        max_bytes:
          format: int64
          type: integer
        messages:
          format: int64
          type: integer
        problem:
          description: why that has to wait
          type: string
        reason:
          type: string
        retrying:
          description: the site is sending or deleting them
          type: boolean
        topic:
          type: string
        unreplicated:
          description: those of them that only this gateway has so far
          format: int64
          type: integer
      required:
        - messages
        - bytes
        - max_bytes
        - client_id
        - topic
        - reason
      type: object
    RejectedRetry:
      description: RejectedRetry is the result of a retry of rejected messages.
      properties:
        left:
          description: still rejected, or not selected
          format: int64
          type: integer
        problem:
          description: why it has to wait, if this gateway knows
          type: string
        reason:
          description: the topic, sender and reason of one of those
          type: string
        running:
          description: it goes on, so the numbers are not final
          type: boolean
        sent:
          description: stored in their streams
          format: int64
          type: integer
      required:
        - running
        - sent
        - left
      type: object
    Rejection:
      description: Rejection counts the records that the upstream rejected for one reason.
      properties:
        detail:
          description: text of the newest record's error
          type: string
        last:
          format: date-time
          type: string
        reason:
          description: the name of the Kafka error
          type: string
        records:
          format: int64
          type: integer
      required:
        - reason
        - detail
        - records
        - last
      type: object
    ReplayLine:
      description: ReplayLine is one line of the response. The replay has finished only if the final line arrives.
      properties:
        error:
          $ref: '#/components/schemas/ProblemDetails'
        progress:
          allOf:
            - $ref: '#/components/schemas/ReplayProgress'
          description: null in the last line
      type: object
    ReplayProgress:
      description: ReplayProgress is the state of a replay, over all gateways that take part.
      properties:
        backlog:
          description: in the range, but left for the live drain to send
          format: int64
          type: integer
        id:
          description: the value of the header cistern.replayed
          type: string
        missing:
          description: deleted or lost after they were found but before they were sent
          format: int64
          type: integer
        orphaned:
          description: the subset of `records` from orphaned logs, which may overlap
          format: int64
          type: integer
        possible_duplicates:
          description: '`possible_duplicates` is set if records were resent without proof that the upstream did not have them.'
          type: boolean
        problems:
          description: human-readable reasons why records were not sent, if any
          items:
            type: string
          type: array
        records:
          description: total to replay; grows while the search is running
          format: int64
          type: integer
        rejected:
          description: rejected by the upstream
          format: int64
          type: integer
        restamped:
          description: the subset of `sent` that got a new timestamp because the topic would not keep the original
          format: int64
          type: integer
        searching:
          description: '`records` is not final yet'
          type: boolean
        sent:
          description: acknowledged by the upstream
          format: int64
          type: integer
        undated:
          description: skipped based on a timestamp from a clock that was not set
          format: int64
          type: integer
        unreadable:
          description: could not be searched, so they may be in the range
          format: int64
          type: integer
        wait_reason:
          description: human-readable reason why it is not making progress
          type: string
      required:
        - id
        - records
        - sent
        - rejected
        - missing
        - unreadable
        - backlog
        - undated
        - orphaned
        - restamped
        - possible_duplicates
      type: object
    ReplayRequest:
      description: ReplayRequest sends stored records upstream again, from all gateways in the site. Closing the connection cancels the replay.
      properties:
        force:
          description: even if records of the range were deleted
          type: boolean
        id:
          description: A gateway sets these when it asks another gateway to replay some of the partitions that the latter drains.
          type: string
        partitions:
          items:
            $ref: '#/components/schemas/metadata.PartitionID'
          type: array
        records:
          description: only these offsets of one log, as LOG:FIRST-LAST; see `cistern verify`. Or `"previous-cluster"`
          type: string
        since:
          description: 'the earliest timestamp; zero: all that are stored'
          format: date-time
          type: string
        stream:
          description: '"": every stream that is drained, except for delivery receipts'
          type: string
        topic:
          description: 'an MQTT topic filter; "": all records'
          type: string
        until:
          description: 'exclusive; zero: no limit'
          format: date-time
          type: string
      type: object
    Replayable:
      description: Replayable is a partition that a gateway can replay.
      properties:
        partition:
          $ref: '#/components/schemas/metadata.PartitionID'
        stored:
          $ref: '#/components/schemas/status.ReplayableRange'
      required:
        - partition
        - stored
      type: object
    ReplayableQuery:
      description: ReplayableQuery selects partitions for ListReplayable.
      properties:
        stream:
          description: as in ReplayRequest
          type: string
      type: object
    Report:
      description: Report is a short summary of one gateway's state. The gateway sends it upstream every two minutes, and immediately when a warning is raised or cleared. Its JSON is the record value in metadata.StatusStream and in the upstream topic of the same name. The record key is Report.Key.
      properties:
        backlog:
          allOf:
            - $ref: '#/components/schemas/Backlog'
          description: of all streams
        backlog_percent:
          description: Storage.BacklogBytes of Storage.CapacityBytes
          type: number
        celsius:
          description: of the hottest sensor; null without a sensor
          type: number
        clock:
          description: as in Gateway.Clock
          type: string
        config_changes:
          description: as in SiteConfigState
          items:
            $ref: '#/components/schemas/configdata.Outcome'
          type: array
        counters:
          $ref: '#/components/schemas/Counters'
        daily_written_bytes:
          description: to the journal's disk; 0 if unknown
          format: int64
          type: integer
        delivery:
          $ref: '#/components/schemas/Delivery'
        devices:
          description: connected MQTT clients
          format: int64
          type: integer
        devices_offline:
          description: as in MQTT; every gateway counts those of the whole site
          format: int64
          type: integer
        disk_life_used_percent:
          description: percent; null if the disk does not report it
          type: number
        doubts:
          items:
            $ref: '#/components/schemas/Doubt'
          type: array
        durability:
          $ref: '#/components/schemas/Durability'
        forecast:
          $ref: '#/components/schemas/Forecast'
        free_bytes:
          description: on the journal's file system
          format: int64
          type: integer
        gateway:
          type: string
        id:
          description: distinguishes gateways with the same site and name; shared by the members of a site
          type: string
        leaderless:
          description: likewise
          format: int64
          type: integer
        leads:
          description: number of partitions that it leads
          format: int64
          type: integer
        left:
          description: gateways of the site that were shut down deliberately
          items:
            type: string
          type: array
        memory_bytes:
          description: RSS
          format: int64
          type: integer
        more_streams:
          description: number of streams omitted
          format: int64
          type: integer
        more_warnings:
          description: number of warnings omitted
          format: int64
          type: integer
        next_seconds:
          description: the next report is due within this time; 0 if the gateway is stopping
          format: int64
          type: integer
        previous_keys:
          description: of the gateway's earlier reports, which it has yet to delete upstream
          items:
            type: string
          type: array
        rates:
          $ref: '#/components/schemas/Rates'
        replicas_out_of_sync:
          description: replicas of those partitions
          format: int64
          type: integer
        site:
          type: string
        site_key:
          description: the start of its fingerprint, which tells sites with one name apart; "" if standalone
          type: string
        site_only:
          description: streams that are never sent upstream; at most `32`
          items:
            type: string
          type: array
        software:
          description: version of Cistern
          type: string
        started:
          format: date-time
          type: string
        streams:
          description: the largest backlog first, at most `32`
          items:
            $ref: '#/components/schemas/ReportStream'
          nullable: true
          type: array
        time:
          description: according to the gateway's clock
          format: date-time
          type: string
        under_replicated:
          description: among the partitions that this gateway is responsible for
          format: int64
          type: integer
        unreachable:
          description: gateways of the site that this one can't reach
          items:
            type: string
          type: array
        uplink:
          description: as in status.Uplink.State
          type: string
        upstream:
          description: as in status.Uplink.Kind
          type: string
        user_changes:
          description: likewise
          items:
            $ref: '#/components/schemas/configdata.Outcome'
          type: array
        version:
          description: '`2`'
          format: int64
          type: integer
        warnings:
          description: most severe first, each with its hint; at most `8`
          items:
            $ref: '#/components/schemas/ActiveWarning'
          nullable: true
          type: array
      required:
        - version
        - site
        - gateway
        - software
        - time
        - clock
        - next_seconds
        - started
        - backlog
        - streams
        - rates
        - counters
        - uplink
        - devices
        - leads
        - free_bytes
        - warnings
      type: object
    ReportStream:
      description: 'ReportStream is the part of a stream that a gateway is responsible for: the partitions that it leads, and the records that are orphaned on it. If a partition''s leader is unreachable, the first reachable replica is responsible. The sum over a site''s live gateways is therefore the site''s backlog.'
      properties:
        backlog:
          $ref: '#/components/schemas/Backlog'
        name:
          type: string
      required:
        - name
        - backlog
      type: object
    Retry:
      description: Retry is the progress of resending a partition's dead-lettered records.
      properties:
        error:
          type: string
        partition:
          type: string
        records:
          description: still to be sent
          format: int64
          type: integer
        state:
          description: as in status.PartitionDrain
          type: string
      required:
        - partition
        - records
        - state
      type: object
    RetryRequest:
      description: RetryRequest resends the dead-lettered records and the rejected messages that belong to partitions.
      properties:
        local:
          description: only dead letters, and without asking the gateways that have some to themselves
          type: boolean
        partition:
          description: or `-1` for all of them
          format: int32
          type: integer
        stream:
          description: '"": every stream; cistern.dlq or cistern.rejected: all of that kind'
          type: string
      type: object
    RetryResponse:
      description: RetryResponse is the result of a RetryRequest.
      properties:
        done:
          items:
            $ref: '#/components/schemas/Retry'
          type: array
        failed:
          description: other gateways with dead letters that did not accept the request, each with the reason
          items:
            type: string
          type: array
        rejected:
          allOf:
            - $ref: '#/components/schemas/RejectedRetry'
          description: null if the site keeps no rejected messages
      required:
        - done
        - failed
      type: object
    RolloutHealth:
      description: RolloutHealth is the result of CheckRollout.
      properties:
        missing:
          description: why the document can't be committed yet; "" if it can
          type: string
        upstream_unchecked:
          description: no gateway was connected to the upstream before the change
          type: boolean
        watching:
          description: the only reason is that the check needs more time
          type: boolean
      type: object
    Severity:
      description: Severity is the urgency of a warning.
      type: string
      x-extensible-enum:
        - info
        - warning
        - error
    Site:
      description: Site is this gateway's view of its site. During a network partition, the gateways' views can differ.
      properties:
        batches_resent:
          description: sent to a leader again after an error, since the process started
          format: int64
          type: integer
        behind:
          description: first metadata change that this version can't apply; "" if none
          type: string
        config_diffs:
          description: streams whose local config differs from the site's
          items:
            type: string
          nullable: true
          type: array
        conflict:
          description: a gateway of another site with the same key, or ""
          type: string
        elections:
          description: won by this gateway
          format: int64
          type: integer
        failure:
          description: why the site's metadata can't be written here; "" if it can
          type: string
        formed:
          type: boolean
        health_score:
          description: 'gossip health: 0 is good, higher means that this gateway is slow to respond'
          format: int64
          type: integer
        id:
          description: randomly generated when the site forms; "" until then
          type: string
        isr_changes:
          description: requested by this gateway
          format: int64
          type: integer
        key_mismatch:
          description: addresses of gateways with a different site key
          items:
            type: string
          type: array
        losses:
          description: not yet dismissed; excludes those in this gateway's Storage and Streams
          items:
            $ref: '#/components/schemas/metadata.Loss'
          type: array
        members:
          description: sorted by name; includes this gateway
          items:
            $ref: '#/components/schemas/Member'
          nullable: true
          type: array
        name:
          type: string
        name_conflict:
          description: address of another gateway with the same name, or ""
          type: string
        no_mdns:
          description: why mDNS discovery fails, with a fix; "" if it works or is off
          type: string
        no_operators:
          description: this gateway's configuration lists no operators
          type: boolean
        partitions_stopped:
          description: stopped because an invariant was violated
          format: int64
          type: integer
        quorum:
          $ref: '#/components/schemas/sitestatus.Quorum'
        records_repaired:
          description: records lost by the local disk and fetched from another replica
          format: int64
          type: integer
        repairing:
          description: records that the disk lost and that are not repaired yet
          items:
            $ref: '#/components/schemas/PendingRepair'
          nullable: true
          type: array
        replace_seconds:
          description: how long a gateway may be offline before others take over its replicas
          type: number
        replica_error:
          description: why this gateway can't host a replica; "" if it hosts all of its replicas
          type: string
        scrubbed_bytes:
          description: bytes read to verify that the disk still holds the records
          format: int64
          type: integer
        users_ignored:
          items:
            type: string
          type: array
        users_unsigned:
          description: If the site has operators, these are the users without a valid signature. Those in `users_unsigned` predate the operators and can still authenticate.
          items:
            type: string
          type: array
        virtual_ip:
          allOf:
            - $ref: '#/components/schemas/sitestatus.VirtualIP'
          description: the virtual IP for devices; null if this gateway knows of none
        waits_for:
          description: why this gateway is not registered yet; "" if it is
          type: string
      required:
        - name
        - id
        - formed
        - members
        - quorum
        - replace_seconds
        - health_score
        - conflict
        - name_conflict
        - config_diffs
        - batches_resent
        - repairing
        - isr_changes
        - elections
        - partitions_stopped
        - records_repaired
        - scrubbed_bytes
      type: object
    SiteConfigState:
      description: SiteConfigState is the state of the site config on a gateway.
      properties:
        changes:
          description: the latest changes to the site config, oldest first
          items:
            $ref: '#/components/schemas/configdata.Outcome'
          type: array
        ignored:
          description: options that this version does not know
          items:
            type: string
          type: array
        inherited:
          description: the revision predates the site, and the other gateways lack it
          type: boolean
        rejected:
          $ref: '#/components/schemas/configdata.Rejection'
        revision:
          description: in effect on this gateway; 0 for none
          format: int64
          type: integer
        rolling_out:
          description: the revision is not committed yet
          type: boolean
        user_changes:
          description: the latest changes to users that came through Kafka, oldest first
          items:
            $ref: '#/components/schemas/configdata.Outcome'
          type: array
      required:
        - revision
        - rolling_out
      type: object
    SkipMatchingRequest:
      description: SkipMatchingRequest stores a filter with a partition's cursor. Repeating it is harmless.
      properties:
        filter:
          allOf:
            - $ref: '#/components/schemas/status.SkipFilter'
          description: the topic of a search, and the ranges that it found
        partition:
          $ref: '#/components/schemas/metadata.PartitionID'
        reason:
          description: for the log
          type: string
      type: object
    SkipMatchingResponse:
      description: SkipMatchingResponse is the result of a SkipMatchingRequest.
      properties:
        cursor:
          description: records below this offset were drained before the filter took effect
          format: int64
          type: integer
      required:
        - cursor
      type: object
    SkipRequest:
      description: SkipRequest makes the drain skip all records below offset `to`. If `to` falls inside a batch, that batch is still drained.
      properties:
        dry_run:
          description: only report what the request would do
          type: boolean
        partition:
          format: int32
          type: integer
        reason:
          description: for the log
          type: string
        stream:
          description: must not be empty
          type: string
        to:
          description: an offset, or `-1` for the high watermark
          format: int64
          type: integer
      type: object
    SkipResponse:
      description: SkipResponse describes the skipped records, which have the offsets `first_offset` to `next_offset`-1.
      properties:
        first_offset:
          format: int64
          type: integer
        first_time:
          description: of the first record; zero if it can't be read, or its time is unknown
          format: date-time
          type: string
        last_time:
          description: of the last record; likewise
          format: date-time
          type: string
        next_offset:
          format: int64
          type: integer
        records:
          format: int64
          type: integer
      required:
        - first_offset
        - next_offset
        - records
      type: object
    Storage:
      description: Storage describes the journal and its file system.
      properties:
        added_bytes:
          description: disk space that all records since startup would use as a backlog
          format: int64
          type: integer
        backlog_bytes:
          description: disk space of the backlog once it is repacked
          format: int64
          type: integer
        batches:
          format: int64
          type: integer
        capacity_bytes:
          description: disk space that a backlog can take before records may be rejected or dropped
          format: int64
          type: integer
        commits:
          description: one write and one flush each
          format: int64
          type: integer
        daily_write_budget:
          description: bytes; 0 for no budget
          format: int64
          type: integer
        damaged:
          description: places where the disk lost data, or returned wrong data for a while; records need not be lost
          format: int64
          type: integer
        failed:
          description: a lane has stopped after a failed write or sync, and acknowledges nothing
          type: boolean
        failure_reason:
          type: string
        failures:
          description: failed writes or syncs
          format: int64
          type: integer
        flush_seconds:
          description: duration of a recent flush, in the slowest lane; at least 0.5 while the disk keeps turning slow
          type: number
        forecast:
          $ref: '#/components/schemas/Forecast'
        free_bytes:
          description: of the file system
          format: int64
          type: integer
        full:
          description: a lane has no space for records
          type: boolean
        lost:
          description: acknowledged records that the disk lost and no other gateway has; newest ranges last
          items:
            $ref: '#/components/schemas/storestatus.Loss'
          type: array
        max_bytes:
          description: limit of total_bytes
          format: int64
          type: integer
        packed_bytes:
          description: on disk; a part of used_bytes
          format: int64
          type: integer
        packed_files:
          format: int64
          type: integer
        patched_bytes:
          format: int64
          type: integer
        patched_records:
          description: excluding records that are no longer in their logs
          format: int64
          type: integer
        patches:
          description: unmerged packed files of records that the local disk lost and that were fetched from another replica
          format: int64
          type: integer
        repack_error:
          description: why repacking fails; the backlog takes much more space meanwhile
          type: string
        repack_written_bytes:
          description: a part of written_bytes
          format: int64
          type: integer
        repacked_segments:
          description: segments freed because their records are now in packed files
          format: int64
          type: integer
        segments:
          description: in use
          format: int64
          type: integer
        total_bytes:
          description: the journal, including its spare segments, and packed files
          format: int64
          type: integer
        unreadable:
          description: the first ranges of records that the disk fails to read, with the error
          items:
            type: string
          type: array
        used_bytes:
          description: the whole data directory, as du shows it
          format: int64
          type: integer
        write_allowance_bytes:
          description: how much may be written before commits are throttled
          format: int64
          type: integer
        write_budget_reason:
          type: string
        write_budget_throttled:
          description: acknowledgments were throttled in the last minute
          type: boolean
        written_bytes:
          description: in whole pages; includes segment footers and packed files, but not the zeros that preallocate a segment file
          format: int64
          type: integer
      required:
        - free_bytes
        - daily_write_budget
        - write_budget_reason
        - write_allowance_bytes
        - write_budget_throttled
        - capacity_bytes
        - backlog_bytes
        - added_bytes
        - forecast
        - commits
        - written_bytes
        - batches
        - failures
        - damaged
        - packed_files
        - packed_bytes
        - repack_written_bytes
        - repacked_segments
        - patches
        - patched_records
        - patched_bytes
        - used_bytes
        - total_bytes
        - max_bytes
        - segments
        - failed
        - full
        - flush_seconds
      type: object
    Stream:
      description: Stream is one stream and its partitions.
      properties:
        backlog:
          $ref: '#/components/schemas/Backlog'
        internal:
          description: a stream of a [downlink] that allows no commands for devices; it counts as no backlog
          type: boolean
        lane:
          type: string
        name:
          type: string
        origin:
          description: its name in the gateway's previous site; "" for an active stream
          type: string
        partitions:
          items:
            $ref: '#/components/schemas/Partition'
          nullable: true
          type: array
        records_dead_lettered:
          description: total ever rejected by the upstream
          format: int64
          type: integer
        records_dropped:
          description: deleted by retention before they were drained
          format: int64
          type: integer
        records_in_dlq:
          description: currently in the dead-letter queue
          format: int64
          type: integer
        records_lost:
          description: lost by the disk before they were drained, with no copy on another gateway
          format: int64
          type: integer
        site_only:
          description: its records are never sent upstream
          type: boolean
        unacked:
          allOf:
            - $ref: '#/components/schemas/Unacked'
          description: null for a standalone gateway
        undeclared:
          description: no config has it, so it is retired once it is drained
          type: boolean
      required:
        - name
        - lane
        - records_dropped
        - records_lost
        - records_dead_lettered
        - records_in_dlq
        - backlog
        - partitions
      type: object
    Summary:
      description: 'Summary is the health summary: the most severe problem, and what it means for messages.'
      properties:
        headline:
          description: what is wrong, such as "gateway-3 is down."
          type: string
        healthy:
          description: no operator action is needed
          type: boolean
        safety:
          description: what that means for messages, such as "Nothing is lost."
          type: string
        severity:
          allOf:
            - $ref: '#/components/schemas/Severity'
          description: '`"warning"` or `"error"`; "" if `healthy`'
        text:
          description: the headline, followed by the safety statement
          type: string
      required:
        - text
        - headline
        - safety
        - healthy
      type: object
    TailGap:
      description: TailGap is a range of records that were lost, or deleted before the tail got to them. They may have had any topic.
      properties:
        from:
          description: the first offset
          format: int64
          type: integer
        partition:
          format: int32
          type: integer
        reason:
          description: for people
          type: string
        stream:
          type: string
        to:
          description: the offset after the last
          format: int64
          type: integer
      required:
        - stream
        - partition
        - from
        - to
        - reason
      type: object
    TailHeader:
      description: TailHeader is one header of a record.
      properties:
        key:
          type: string
        value:
          type: string
      required:
        - key
        - value
      type: object
    TailRecord:
      description: TailRecord is one committed record. The payload is in `value` if it is valid UTF-8, and in `value_base64` otherwise. Both are null if the record has no payload.
      properties:
        headers:
          items:
            $ref: '#/components/schemas/TailHeader'
          type: array
        key:
          type: string
        offset:
          format: int64
          type: integer
        partition:
          format: int32
          type: integer
        stream:
          type: string
        time:
          format: date-time
          type: string
        time_uncertain:
          description: '`time_uncertain` means that `time` is from a clock that was not set, and can''t be corrected, or not yet.'
          type: boolean
        topic:
          type: string
        value:
          nullable: true
          type: string
        value_base64:
          format: byte
          type: string
      required:
        - stream
        - partition
        - offset
        - time
        - topic
        - key
        - value
      type: object
    TopicValue:
      description: TopicValue is a stored message.
      properties:
        base64:
          format: byte
          type: string
        size:
          description: of the whole payload, in bytes
          format: int64
          type: integer
        text:
          type: string
        time:
          description: when a gateway received it
          format: date-time
          type: string
        time_uncertain:
          description: '`time` is from a clock that was not set, and can''t be corrected'
          type: boolean
        topic:
          type: string
        truncated:
          description: only the beginning is included
          type: boolean
      required:
        - topic
        - time
        - size
      type: object
    Traffic:
      description: Traffic describes how regularly records have been arriving.
      properties:
        drained:
          description: in the streams that go upstream
          format: int64
          type: integer
        stored:
          description: in any stream
          format: int64
          type: integer
      type: object
    Unacked:
      description: Unacked counts the records that have waited in this gateway's memory for over a second, because the leader of their partition has not acknowledged them. Neither have their devices received an acknowledgment.
      properties:
        oldest_seconds:
          description: 0 if there are no records
          type: number
        reason:
          type: string
        records:
          format: int64
          type: integer
      required:
        - records
        - oldest_seconds
      type: object
    UserQuery:
      description: UserQuery is the request of GetAuthInfo.
      properties:
        user:
          type: string
      type: object
    Validation:
      description: Validation is the result of ValidateSiteConfig.
      properties:
        errors:
          items:
            allOf:
              - $ref: '#/components/schemas/configdata.Error'
            nullable: true
          type: array
        side_effects:
          description: on stored messages; a rollback does not undo them
          items:
            type: string
          type: array
      type: object
    admin.viewerResponse:
      description: viewerResponse describes what a user of the web UI may see and do.
      properties:
        actions:
          description: may pause and resume the drain
          type: boolean
        devices:
          description: may see client IDs and user names
          type: boolean
        has_login_form:
          description: false if the browser has asked for the password
          type: boolean
        messages:
          description: may read the messages that the ACL allows
          type: boolean
        user:
          description: '"" without a login'
          type: string
      required:
        - user
        - has_login_form
        - messages
        - devices
        - actions
      type: object
    configdata.Cancellation:
      description: Cancellation aborts the rollout of a revision at an operator's request.
      properties:
        reason:
          type: string
        revision:
          format: int64
          type: integer
      type: object
    configdata.Change:
      description: Change is a signed change to the site config, made without access to the site's current document. It does not include file contents.
      properties:
        force:
          description: only check that the site reads commands again
          type: boolean
        replacement:
          allOf:
            - $ref: '#/components/schemas/configdata.Document'
          description: if not null, its Text and Files replace the entire site config
        revision:
          description: time of signing, in Unix seconds
          format: int64
          type: integer
        signature:
          type: string
        site:
          description: the site's name
          type: string
        steps:
          items:
            $ref: '#/components/schemas/configdata.Step'
          type: array
        timeout:
          description: nanoseconds
          format: int64
          type: integer
      type: object
    configdata.Derivation:
      description: Derivation proves that the site built a document from signed changes. It takes the place of the document's signature.
      properties:
        base:
          allOf:
            - $ref: '#/components/schemas/configdata.Document'
          description: committed and signed, without file contents; null if there was no site config
        changes:
          description: oldest first; only the first may replace the entire site config
          items:
            $ref: '#/components/schemas/configdata.Change'
          nullable: true
          type: array
      type: object
    configdata.Document:
      description: Document is one revision of a site config.
      properties:
        committed:
          type: boolean
        derived:
          allOf:
            - $ref: '#/components/schemas/configdata.Derivation'
          description: replaces `signature` after a change through Kafka
        files:
          additionalProperties:
            $ref: '#/components/schemas/configdata.File'
          description: by name
          type: object
        revision:
          description: starts at 1
          format: int64
          type: integer
        signature:
          description: an operator's signature; see Sign
          type: string
        site:
          description: site ID; "" for a standalone gateway
          type: string
        text:
          description: TOML; paths are names in `files`
          type: string
        timeout:
          description: roll back unless committed within this time (nanoseconds)
          format: int64
          type: integer
      type: object
    configdata.Error:
      description: Error is one error in a configuration.
      properties:
        column:
          description: 1-based; 0 without a line
          format: int64
          type: integer
        file:
          type: string
        hint:
          description: how to fix it; may be empty
          type: string
        key:
          description: an option path such as stream[1].commit_window; may be empty
          type: string
        line:
          description: 1-based; 0 if the error applies to the whole file
          format: int64
          type: integer
        problem:
          description: includes the allowed values
          type: string
      required:
        - file
        - line
        - column
        - key
        - problem
        - hint
      type: object
    configdata.File:
      description: File is a file referenced by the site config.
      properties:
        content:
          description: omitted from requests if the site already has the file
          format: byte
          type: string
        sha256:
          type: string
      type: object
    configdata.Layers:
      description: Layers are the inputs from which a gateway computed its configuration. Convert them to config.Layers to repeat the computation.
      properties:
        data:
          description: see config.Sources.Data
          type: string
        env:
          additionalProperties:
            type: string
          description: the environment variables that they use
          nullable: true
          type: object
        local:
          description: the file, then the overlay
          items:
            $ref: '#/components/schemas/configdata.Text'
          nullable: true
          type: array
        needs_restart:
          description: '`needs_restart` lists the options that were edited in the local config, and only take effect with a restart.'
          items:
            type: string
          type: array
        site:
          description: the TOML text of the site config; "" for none
          type: string
      required:
        - local
        - site
        - env
      type: object
    configdata.Outcome:
      description: Outcome is the state of a change to the site config, or to the users, at its site.
      properties:
        label:
          description: the same at all sites that were sent the change
          type: string
        reason:
          type: string
        revision:
          format: int64
          type: integer
        state:
          type: string
      required:
        - revision
        - state
      type: object
    configdata.Phase:
      description: Phase is a gateway's progress in rolling out a document.
      type: string
      x-extensible-enum:
        - ready
        - starting
        - running
        - rejected
    configdata.Rejection:
      description: Rejection records why a gateway rolled back to its previous site config.
      properties:
        committed:
          description: the other gateways use this revision
          type: boolean
        reason:
          type: string
        restarts:
          description: '`restarts` is set between a rollback and the restart that it requires. It tells that restart apart from other starts, which may follow a fix.'
          type: boolean
        revision:
          format: int64
          type: integer
        site:
          type: string
        tries:
          format: int64
          type: integer
      required:
        - revision
        - committed
        - tries
        - reason
      type: object
    configdata.Report:
      description: Report is the state of one gateway. Each gateway writes its own to the site's table.
      properties:
        current_revision:
          format: int64
          type: integer
        current_site:
          description: The gateway's State.Current. It tells a gateway that can't verify this document that it lacks one.
          type: string
        phase:
          $ref: '#/components/schemas/configdata.Phase'
        reason:
          description: why the gateway rejected the document or is not healthy yet
          type: string
        revision:
          description: 0 for a gateway without a site config
          format: int64
          type: integer
      required:
        - revision
        - phase
      type: object
    configdata.Site:
      description: Site is the content of the site's table.
      properties:
        alive:
          description: the gateways that are up
          items:
            type: string
          nullable: true
          type: array
        canceled:
          $ref: '#/components/schemas/configdata.Cancellation'
        committed:
          $ref: '#/components/schemas/configdata.Document'
        id:
          description: '"" for a standalone gateway'
          type: string
        inherited:
          allOf:
            - $ref: '#/components/schemas/configdata.Document'
          description: '`inherited` is the site config that the responding gateway had before it joined its site, if the site has none yet. The first change replaces it and therefore starts from it.'
        lacks_inherited:
          description: '`lacks_inherited` is set if the site has no site config yet, and another gateway has or had an inherited one.'
          type: boolean
        proposed:
          allOf:
            - $ref: '#/components/schemas/configdata.Document'
          description: newer than `committed`, or null
        reports:
          additionalProperties:
            $ref: '#/components/schemas/configdata.Report'
          description: by gateway name
          nullable: true
          type: object
      required:
        - reports
        - alive
      type: object
    configdata.Snapshot:
      description: Snapshot is the site-wide part of a gateway's effective configuration, along with the files it references.
      properties:
        files:
          additionalProperties:
            format: byte
            nullable: true
            type: string
          nullable: true
          type: object
        text:
          description: TOML; each path is siteconfig.SnapshotDir followed by a name in `files`
          type: string
      required:
        - text
        - files
      type: object
    configdata.Step:
      description: Step records a call to siteconfig.Draft.Set or `unset`. Its effect must be the same in every version, because gateways verify a Derivation by replaying its steps.
      properties:
        file:
          $ref: '#/components/schemas/configdata.File'
        path:
          type: string
        unset:
          type: boolean
        value:
          description: the file's name if `file` is set
          type: string
      type: object
    configdata.Text:
      description: Text is one file of a local config.
      properties:
        name:
          type: string
        text:
          type: string
      required:
        - name
        - text
      type: object
    fault.Code:
      description: Code is the class of an error. docs/reference/admin-api.md explains each one.
      type: string
      x-extensible-enum:
        - invalid
        - not_found
        - method_not_allowed
        - unauthenticated
        - forbidden
        - conflict
        - no_site
        - no_uplink
        - throttled
        - unavailable
        - internal
        - outcome_unknown
    fleet.Affected:
      description: Affected is a gateway that has a Problem. If `site` and `name` are empty, it stands for the report topic.
      properties:
        details:
          description: one for each cause
          items:
            type: string
          type: array
        name:
          type: string
        since:
          description: zero if it is unknown
          format: date-time
          type: string
        site:
          type: string
      required:
        - site
        - name
      type: object
    fleet.Buffer:
      description: Buffer is the current estimate of the time until a disk is full.
      properties:
        seconds:
          description: 0 unless HasTime
          format: int64
          type: integer
        state:
          $ref: '#/components/schemas/ForecastState'
        text:
          description: Forecast.Short
          type: string
      required:
        - text
        - state
      type: object
    fleet.Gateway:
      description: Gateway is the latest report of one gateway.
      properties:
        buffer:
          $ref: '#/components/schemas/fleet.Buffer'
        condition:
          description: '`state`, or `severity` if the gateway is alive and has one'
          type: string
        empty_seconds:
          description: as in Sums
          type: number
        name:
          description: NAME@ID if another gateway has the same site and name
          type: string
        offline_since:
          description: arrival of its last report upstream; zero unless it is `"unresponsive"`
          format: date-time
          type: string
        outdated:
          description: it counts as alive, but its next report is overdue or can't be read
          type: boolean
        report:
          allOf:
            - $ref: '#/components/schemas/Report'
          description: null if none has arrived yet
          nullable: true
        seen_seconds:
          description: since it was last seen; -1 if it never was
          type: number
        severity:
          allOf:
            - $ref: '#/components/schemas/Severity'
          description: of its own worst problem; "" if it has none, or only notes
        site:
          type: string
        state:
          type: string
        state_text:
          description: 'for display: ok, down, stopped, offline, unknown, warning or error'
          type: string
      required:
        - site
        - name
        - state
        - condition
        - state_text
        - seen_seconds
        - empty_seconds
        - buffer
        - report
      type: object
    fleet.History:
      description: History describes up to a day of message traffic. Each point covers the time since the previous one, which is shorter for recent points. The first point is the first known one, and the last is the present. Values are null where no gateway reported.
      properties:
        in:
          description: mean messages per second from devices
          items:
            nullable: true
            type: number
          nullable: true
          type: array
        out:
          description: mean records per second sent upstream
          items:
            nullable: true
            type: number
          nullable: true
          type: array
        partial:
          description: '`partial` is true where some gateways were not reporting. The rates lack them, and the backlog includes their last known one.'
          items:
            type: boolean
          nullable: true
          type: array
        records:
          description: backlog at the end
          items:
            format: int64
            nullable: true
            type: integer
          nullable: true
          type: array
        times:
          description: Unix seconds, ascending; empty if nothing is known
          items:
            format: int64
            type: integer
          nullable: true
          type: array
      required:
        - times
        - in
        - out
        - records
        - partial
      type: object
    fleet.LastKnown:
      description: LastKnown sums the last reports of unresponsive gateways. They may still be running, without an uplink.
      properties:
        devices:
          format: int64
          type: integer
        gateways:
          format: int64
          type: integer
        rates:
          $ref: '#/components/schemas/Rates'
        records:
          description: in the backlog
          format: int64
          type: integer
      required:
        - gateways
        - devices
        - records
        - rates
      type: object
    fleet.Pipeline:
      description: Pipeline describes, for display, the path of messages from the devices to the upstream.
      properties:
        age:
          description: '`age` says how old the reports of the live gateways are; "" if there are none. A gateway''s own view is current, and need not show it.'
          type: string
        buffer:
          description: '`buffer` is the most urgent forecast of the gateways, such as "could buffer about 14 months"; "" if none has a time.'
          type: string
        devices:
          $ref: '#/components/schemas/fleet.Stage'
        gateways:
          $ref: '#/components/schemas/fleet.Stage'
        in:
          $ref: '#/components/schemas/fleet.Stage'
        last_known:
          description: '`last_known` explains how the stages count gateways that are not reporting; "" if there are none.'
          type: string
        out:
          $ref: '#/components/schemas/fleet.Stage'
        upstream:
          $ref: '#/components/schemas/fleet.Stage'
      required:
        - devices
        - in
        - gateways
        - out
        - upstream
      type: object
    fleet.Problem:
      description: Problem is a root cause, together with the affected gateways and the warnings that result from it. Its severity is the worst among them.
      properties:
        code:
          $ref: '#/components/schemas/Code'
        command:
          description: USER in it stands for Subject.User
          type: string
        consequences:
          items:
            $ref: '#/components/schemas/fleet.Problem'
          type: array
        details:
          description: a few human-readable lines that summarize `gateways`
          items:
            type: string
          nullable: true
          type: array
        gateways:
          items:
            $ref: '#/components/schemas/fleet.Affected'
          nullable: true
          type: array
        headline:
          description: '`title` with its subject, such as "gateway-3 is down"'
          type: string
        hint:
          description: what to do; it ends with a colon if there is a command
          type: string
        seconds:
          description: since it first affected a gateway; -1 if unknown
          type: number
        severity:
          $ref: '#/components/schemas/Severity'
        title:
          description: what is wrong, in a few words
          type: string
      required:
        - headline
        - seconds
        - details
        - gateways
        - code
        - severity
        - title
        - hint
      type: object
    fleet.Rollout:
      description: Rollout is the state of one labeled change at all sites.
      properties:
        groups:
          description: failures first, the most frequent reason first
          items:
            $ref: '#/components/schemas/fleet.RolloutGroup'
          nullable: true
          type: array
        label:
          type: string
        more_failures:
          description: '`more_failures` is the number of sites in the groups that Shortened omitted.'
          format: int64
          type: integer
        text:
          description: the number of sites in each state, such as "38 committed, 2 waiting"
          type: string
        to_users:
          description: it changes users, and not the site config
          type: boolean
      required:
        - label
        - text
        - groups
      type: object
    fleet.RolloutGroup:
      description: RolloutGroup lists the sites at which a change has the same state, for the same reason.
      properties:
        count:
          format: int64
          type: integer
        reason:
          description: why it was rolled back or rejected
          type: string
        sites:
          description: sorted; fewer than `count` after Shortened
          items:
            type: string
          nullable: true
          type: array
        state:
          description: rolled back, rejected, waiting, rolling out, unknown, not reported or committed
          type: string
      required:
        - state
        - count
        - sites
      type: object
    fleet.Site:
      description: Site is the state of one site.
      properties:
        age_seconds:
          description: of the oldest report of a live gateway, in whole seconds
          type: number
        alive:
          format: int64
          type: integer
        backlog:
          allOf:
            - $ref: '#/components/schemas/Backlog'
          description: includes LastKnown.Records
        buffer:
          allOf:
            - $ref: '#/components/schemas/fleet.Buffer'
          description: the most urgent of its gateways
        complete_note:
          description: '`complete_note` says why `complete_up_to` is zero, or why it stands still.'
          type: string
        complete_up_to:
          description: '`complete_up_to` is a time such that every record that the site acknowledged before it has reached the upstream, or an operator has accepted that it won''t. It is zero if no such time is known.'
          format: date-time
          type: string
        devices:
          description: connected to live gateways
          format: int64
          type: integer
        devices_offline:
          description: as in api.MQTT
          format: int64
          type: integer
        doubts:
          description: '`doubts` hold `complete_up_to` back until they are resolved or dismissed.'
          items:
            $ref: '#/components/schemas/Doubt'
          type: array
        empty_seconds:
          description: time to drain the backlog at the current rate; -1 if unknown
          type: number
        gateways:
          format: int64
          type: integer
        last_known:
          $ref: '#/components/schemas/fleet.LastKnown'
        name:
          description: NAME@SUFFIX if another site has the same name
          type: string
        offline_since:
          description: arrival of the last report; zero if any gateway is alive
          format: date-time
          type: string
        outdated:
          description: number of live gateways with Gateway.Outdated
          format: int64
          type: integer
        rates:
          allOf:
            - $ref: '#/components/schemas/Rates'
          description: of live gateways
        shared_name:
          description: the name in its records, if another site has that too
          type: string
        streams:
          description: sorted by name
          items:
            $ref: '#/components/schemas/ReportStream'
          nullable: true
          type: array
        summary:
          $ref: '#/components/schemas/Summary'
      required:
        - name
        - summary
        - streams
        - buffer
        - gateways
        - alive
        - devices
        - backlog
        - rates
        - empty_seconds
      type: object
    fleet.Stage:
      description: Stage is a node or a link in a Pipeline.
      properties:
        note:
          description: for nodes, and "rejected" for a link that passes nothing on
          type: string
        severity:
          allOf:
            - $ref: '#/components/schemas/Severity'
          description: of its worst problem; Info if it is not in use; "" if it works
        text:
          description: such as "7 devices", or the rate of a link
          type: string
      required:
        - text
      type: object
    fleet.Sums:
      description: Sums are totals over several gateways. A dead gateway's records are not counted, because other gateways lead its partitions.
      properties:
        age_seconds:
          description: of the oldest report of a live gateway, in whole seconds
          type: number
        alive:
          format: int64
          type: integer
        backlog:
          allOf:
            - $ref: '#/components/schemas/Backlog'
          description: includes LastKnown.Records
        devices:
          description: connected to live gateways
          format: int64
          type: integer
        devices_offline:
          description: as in api.MQTT
          format: int64
          type: integer
        empty_seconds:
          description: time to drain the backlog at the current rate; -1 if unknown
          type: number
        gateways:
          format: int64
          type: integer
        last_known:
          $ref: '#/components/schemas/fleet.LastKnown'
        offline_since:
          description: arrival of the last report; zero if any gateway is alive
          format: date-time
          type: string
        outdated:
          description: number of live gateways with Gateway.Outdated
          format: int64
          type: integer
        rates:
          allOf:
            - $ref: '#/components/schemas/Rates'
          description: of live gateways
      required:
        - gateways
        - alive
        - devices
        - backlog
        - rates
        - empty_seconds
      type: object
    fleet.View:
      description: View is a snapshot of the state of a set of gateways. Use NewView to create one.
      properties:
        gateway:
          description: the gateway that built the view; "" if it was read from the upstream
          type: string
        gateways:
          description: sorted by site and name
          items:
            $ref: '#/components/schemas/fleet.Gateway'
          nullable: true
          type: array
        more_sites:
          description: number of sites that Shorten omitted
          format: int64
          type: integer
        pipeline:
          $ref: '#/components/schemas/fleet.Pipeline'
        problems:
          description: most urgent first
          items:
            $ref: '#/components/schemas/fleet.Problem'
          nullable: true
          type: array
        reported_by:
          description: who could have written the reports; set only if read from the upstream
          type: string
        rollouts:
          description: the latest changes with a label, newest first; empty unless read from the upstream
          items:
            $ref: '#/components/schemas/fleet.Rollout'
          nullable: true
          type: array
        site:
          description: '"" for the view of all sites'
          type: string
        sites:
          description: those with problems first, then by name
          items:
            $ref: '#/components/schemas/fleet.Site'
          nullable: true
          type: array
        summary:
          $ref: '#/components/schemas/Summary'
        time:
          format: date-time
          type: string
        total:
          $ref: '#/components/schemas/fleet.Sums'
      required:
        - time
        - summary
        - pipeline
        - total
        - problems
        - rollouts
        - sites
        - gateways
      type: object
    hardware.Disk:
      description: Disk is a block device, usually an `"SD"` card.
      properties:
        bytes:
          format: int64
          type: integer
        bytes_written_counted:
          description: '`bytes_written_counted` is the total number of bytes written, and `recent_writes` covers the last one to two days of uptime. Both are set by board.Wear.Count.'
          format: int64
          type: integer
        bytes_written_since_boot:
          format: int64
          type: integer
        cid:
          description: the `"SD"` or eMMC card identification register
          type: string
        device:
          description: for example "mmcblk0" or "nvme0n1"
          type: string
        kind:
          type: string
        life_used_a_percent:
          description: '`life_used_a_percent` and `life_used_b_percent` are the percentage of an eMMC''s lifetime that has been used, for each of its two memory types, rounded up to a multiple of 10. A value of 110 means that the lifetime has been exceeded, and 0 means unknown.'
          format: int64
          type: integer
        life_used_b_percent:
          format: int64
          type: integer
        name:
          type: string
        pre_eol:
          type: string
        recent_writes:
          $ref: '#/components/schemas/hardware.WriteStats'
        serial:
          type: string
        usb_stick:
          description: 'removable USB device: a stick, or an `"SD"` card in a reader'
          type: boolean
        write_protected:
          description: '`write_protected` is set if the kernel rejects writes, either because the `"SD"` card''s lock switch is on or because the card has worn out and become read-only.'
          type: boolean
      required:
        - device
        - kind
        - bytes
        - bytes_written_since_boot
      type: object
    hardware.PowerSupply:
      description: PowerSupply is the state of a Raspberry Pi's supply voltage.
      properties:
        under_voltage:
          type: boolean
        under_voltage_since_start:
          description: undervoltage has occurred since the agent started
          type: boolean
      required:
        - under_voltage
        - under_voltage_since_start
      type: object
    hardware.Temperature:
      description: Temperature is the reading of one temperature sensor.
      properties:
        celsius:
          type: number
        type:
          description: for example "cpu-thermal"
          type: string
        zone:
          description: for example "thermal_zone0"
          type: string
      required:
        - zone
        - type
        - celsius
      type: object
    hardware.WriteStats:
      description: WriteStats is the amount of data written to a disk over a period of time.
      properties:
        bytes:
          format: int64
          type: integer
        journal_bytes:
          description: the portion of `bytes` written by the journal
          format: int64
          type: integer
        seconds:
          description: length of the period, in uptime
          type: number
      required:
        - seconds
        - bytes
        - journal_bytes
      type: object
    incident.Incident:
      description: Incident summarizes the events of one kind since the process started.
      properties:
        count:
          description: number of log messages, which may be rate-limited
          format: int64
          type: integer
        kind:
          $ref: '#/components/schemas/incident.Kind'
        seconds:
          description: age of the last message
          type: number
        text:
          description: the last message, with its attributes
          type: string
      required:
        - kind
        - count
        - text
        - seconds
      type: object
    incident.Kind:
      description: Kind classifies an event by what it means for an operator.
      type: string
      x-extensible-enum:
        - panic
        - disk_damage
        - torn_commit
        - duplicates
        - state_lost
        - messages_missed
        - upstream_loss
        - task_failed
    invariant.Rule:
      description: Rule names an assertion. It is used as a metric label, so it must never change.
      type: string
      x-extensible-enum:
        - replicated
        - freed
        - one_producer
        - cursor
    invariant.Violations:
      description: Violations counts the violations of one rule since the process started.
      properties:
        count:
          format: int64
          type: integer
        first:
          description: description of the first violation; later ones are often its consequences
          type: string
        rule:
          $ref: '#/components/schemas/invariant.Rule'
      required:
        - rule
        - count
        - first
      type: object
    metadata.Loss:
      description: Loss records that acknowledged records were, or may have been, lost. The site keeps it until an operator dismisses it or a gateway disproves it, so it outlives the disk and the gateway concerned.
      properties:
        gateway:
          type: string
        reason:
          $ref: '#/components/schemas/metadata.LossCause'
        records:
          description: '`records` is the number of lost records: a lower bound if the loss is certain, and an upper bound otherwise. It is 0 if unknown.'
          format: int64
          type: integer
        stream:
          description: for `"unclean_election"`
          type: string
      required:
        - reason
        - gateway
        - records
      type: object
    metadata.LossCause:
      description: LossCause is the reason for a Loss.
      type: string
      x-extensible-enum:
        - damaged
        - dropped
        - unclean_election
        - replaced
        - recovered
        - rolled_back
    metadata.PartitionID:
      description: PartitionID identifies one partition of one stream.
      properties:
        partition:
          format: int32
          type: integer
        stream:
          type: string
      type: object
    preflight.Finding:
      description: Finding is the result of one step of a check. Its text may quote the upstream, so it must be escaped before it is printed to a terminal.
      properties:
        fix:
          description: always set if `result` is Failed; commands are in backquotes
          type: string
        note:
          description: '`note` marks a Warning about a feature that no record and no device depends on. It is not a `result`, because earlier versions reject those that they don''t know.'
          type: boolean
        result:
          description: '"ok", "unknown", "warning" or "failed"'
          type: string
        subject:
          description: such as "`"TLS"`" or "topic mqtt"
          type: string
        text:
          type: string
      required:
        - result
        - subject
        - text
      type: object
    preflight.Report:
      description: Report is the result of a check.
      properties:
        advertised:
          description: '`advertised` has the addresses (host:port) at which Kafka tells its clients to reach its brokers.'
          items:
            type: string
          type: array
        findings:
          items:
            $ref: '#/components/schemas/preflight.Finding'
          type: array
        guarantee:
          description: '`guarantee` describes, in complete sentences, how records are delivered to this upstream.'
          type: string
      required:
        - guarantee
      type: object
    problem.Problem:
      description: Problem is a reason why a device cannot connect or why its messages are not being stored. `client_id`, `user` and `address` are empty if they are unknown, or if the entry covers several devices.
      properties:
        address:
          type: string
        client_id:
          type: string
        count:
          format: int64
          type: integer
        denied:
          description: the reason is an ACL
          type: boolean
        first:
          format: date-time
          type: string
        kind:
          type: string
        last:
          format: date-time
          type: string
        reason:
          type: string
        topic:
          description: topic of the last rejected message
          type: string
        user:
          type: string
      required:
        - kind
        - reason
      type: object
    sitestatus.Quorum:
      description: Quorum is the state of the site's Raft quorum.
      properties:
        has_quorum:
          description: a Raft leader can reach a majority of the voters
          type: boolean
        leader:
          description: the Raft leader; "" if this gateway knows of none
          type: string
        removed:
          description: this gateway was removed from the site; set by the agent
          type: boolean
        self:
          description: leader, voter, nonvoter
          type: string
        term:
          minimum: 0
          type: integer
        voters:
          items:
            type: string
          nullable: true
          type: array
      required:
        - leader
        - term
        - voters
        - self
        - has_quorum
      type: object
    sitestatus.VirtualIP:
      description: VirtualIP is the site's virtual IP as one gateway knows it.
      properties:
        address:
          description: as configured on the owner, or else on this gateway; without a prefix length
          type: string
        conflict:
          description: MAC address of a second host that responds for the address
          type: string
        failure:
          description: why this gateway has not acquired the unassigned address
          type: string
        owner:
          description: '"" if this gateway knows of none'
          type: string
        unassigned_seconds:
          description: since this gateway last knew of an owner, or since it started
          type: number
        unusable:
          description: why this gateway could not hold it, with a fix; set by the agent
          type: string
      required:
        - address
        - owner
      type: object
    status.BacklogGrowth:
      description: BacklogGrowth describes a partition whose backlog keeps growing. All values are averages over the period of growth.
      properties:
        awaiting_ack:
          description: Fractions of the drain's time, from 0 to 1. It was idle for the remainder.
          type: number
        failure:
          description: the last failure during that period
          type: string
        in_flight:
          description: records
          type: number
        in_per_second:
          description: records added to the backlog
          type: number
        out_per_second:
          description: records acknowledged by the upstream
          type: number
        paced:
          description: held back by the limiter
          type: number
        preparing:
          description: reading, merging and compressing records, and saving the cursor
          type: number
        retrying:
          description: backing off between attempts, or looking up the position
          type: number
      required:
        - in_per_second
        - out_per_second
        - in_flight
        - awaiting_ack
        - paced
        - preparing
        - retrying
      type: object
    status.BacklogMatches:
      description: BacklogMatches is the result of searching a backlog by topic and time. All counts are in records.
      properties:
        matching:
          $ref: '#/components/schemas/status.RecordSamples'
        others:
          $ref: '#/components/schemas/status.RecordSamples'
        ranges:
          description: '`ranges` contains the matching records, and no others that match the topic. A search ends early if it finds more ranges than a skip accepts.'
          items:
            $ref: '#/components/schemas/status.OffsetRange'
          type: array
        skipped:
          description: would match, but an earlier skip has selected them
          format: int64
          type: integer
        undated:
          description: match the topic, and have a timestamp from a clock that was not set
          format: int64
          type: integer
        unreadable:
          description: in neither group, because they could not be read
          format: int64
          type: integer
      required:
        - matching
        - others
        - skipped
        - unreadable
        - undated
      type: object
    status.Branch:
      description: Branch is the drained part of a leader epoch. The oldest branch of a Ledger may have started before `from`.
      properties:
        from:
          format: int64
          type: integer
        name:
          description: as in the header cistern.id
          type: string
        to:
          format: int64
          type: integer
      required:
        - name
        - to
      type: object
    status.BridgeInbound:
      description: BridgeInbound describes the messages that a bridge has received since it started on this gateway.
      properties:
        connected_since:
          format: date-time
          type: string
        dropped_qos0:
          description: QoS 0 messages that the gateway rejected
          format: int64
          type: integer
        in_window:
          description: unacknowledged messages
          format: int64
          type: integer
        last_rejected:
          type: string
        loop:
          description: set if the site's own records could come back unrecognized
          type: string
        looped_back:
          description: the site's own records, which are not stored again
          format: int64
          type: integer
        messages:
          format: int64
          type: integer
        protocol:
          description: used by the last connection
          type: string
        received:
          format: int64
          type: integer
        rejected:
          description: messages that can't be stored in their stream
          format: int64
          type: integer
        session_present:
          description: the broker still had the session when the gateway connected
          type: boolean
        sessions_lost:
          description: sessions that the broker lost, along with their queued messages
          format: int64
          type: integer
        skipped_retained:
          description: retained messages sent after SUBSCRIBE whose value the site already has
          format: int64
          type: integer
        subscriptions:
          items:
            $ref: '#/components/schemas/status.BridgeSubscription'
          nullable: true
          type: array
        unmatched:
          description: messages that no rule lets in
          format: int64
          type: integer
      required:
        - session_present
        - sessions_lost
        - subscriptions
        - received
        - messages
        - skipped_retained
        - unmatched
        - looped_back
        - rejected
        - dropped_qos0
        - in_window
      type: object
    status.BridgeOutbound:
      description: BridgeOutbound describes the messages that a bridge has sent since it started on this gateway.
      properties:
        denied:
          description: messages that the broker does not accept
          format: int64
          type: integer
        lag:
          description: records that the bridge has yet to pass, whether or not they match its rules
          format: int64
          type: integer
        limited:
          description: which limit in [uplink] keeps the bridge from sending
          type: string
        missed:
          description: records that were gone before the bridge could read them
          format: int64
          type: integer
        no_retain:
          description: the broker rejects retained messages, so they are sent without the flag
          type: boolean
        sent:
          format: int64
          type: integer
        stalled:
          description: why the next message has failed
          type: string
        unqueued:
          description: messages that had expired, or that don't wait during an outage
          format: int64
          type: integer
      required:
        - sent
        - lag
        - unqueued
        - denied
        - missed
      type: object
    status.BridgeSubscription:
      description: BridgeSubscription is one of a bridge's topic filters, with the broker's response to it.
      properties:
        error:
          description: set if the filter was rejected or granted only `qos` 0
          type: string
        filter:
          type: string
        granted:
          type: boolean
        qos:
          description: the granted `qos`
          format: int32
          type: integer
      required:
        - filter
        - granted
        - qos
      type: object
    status.Destination:
      description: Destination is a topic that may have received the records of a range, and how they were sent.
      properties:
        from:
          format: int64
          type: integer
        live_first:
          type: boolean
        to:
          description: 0 while it is in use
          format: int64
          type: integer
        topic:
          type: string
        without_ids:
          type: boolean
      required:
        - topic
      type: object
    status.Disconnect:
      description: Disconnect is the end of a connection.
      properties:
        reason:
          description: in plain words, such as "keep-alive timeout"; details may follow a colon
          type: string
        time:
          format: date-time
          type: string
      required:
        - time
        - reason
      type: object
    status.Downlink:
      description: Downlink is the state of the downlink, as shown by `cistern status --json`.
      properties:
        awaits_time:
          description: a command is blocked because the current time is unknown
          type: boolean
        delivered:
          description: Counts by final state, including commands that were not accepted.
          format: int64
          type: integer
        error:
          description: why it is not reading even though it is its turn
          type: string
        expired:
          format: int64
          type: integer
        failing_seconds:
          type: number
        held_back:
          description: the subset of `unknown` that the site could not prove to be new
          format: int64
          type: integer
        last_failure:
          allOf:
            - $ref: '#/components/schemas/status.DownlinkEvent'
          description: a command expired, or was sent but not acknowledged
        last_gap:
          $ref: '#/components/schemas/status.DownlinkEvent'
        last_held_back:
          allOf:
            - $ref: '#/components/schemas/status.DownlinkEvent'
          description: the site could not prove that some commands were new
        last_rejection:
          $ref: '#/components/schemas/status.DownlinkEvent'
        name_conflict:
          description: another site with the same name read commands in the last hour
          type: boolean
        pending:
          description: currently pending
          format: int64
          type: integer
        reading:
          type: boolean
        rejected:
          format: int64
          type: integer
        requests_only:
          description: it allows no commands for devices, only admin requests
          type: boolean
        stalled:
          description: the write that has been waiting longest, if any
          type: string
        stalled_seconds:
          type: number
        stored:
          description: accepted for a device, regardless of the outcome
          format: int64
          type: integer
        unknown:
          format: int64
          type: integer
      required:
        - reading
        - stored
        - pending
        - delivered
        - expired
        - rejected
        - unknown
        - held_back
      type: object
    status.DownlinkEvent:
      description: DownlinkEvent is a downlink event that the operator should know about.
      properties:
        age_seconds:
          type: number
        text:
          type: string
      required:
        - text
        - age_seconds
      type: object
    status.Fallback:
      description: Fallback is a degraded mode that the gateway uses because the upstream lacks a feature or denies access to it.
      properties:
        detail:
          description: human-readable cause and effect
          type: string
        name:
          description: one of the constants in package drain
          type: string
      required:
        - name
        - detail
      type: object
    status.Fingerprint:
      description: Fingerprint identifies a client's message in the logs, whose records do not name their publisher.
      properties:
        checksum:
          description: of the payload
          format: int64
          type: integer
        time:
          description: the record's timestamp
          format: date-time
          type: string
        topic:
          type: string
      required:
        - topic
        - time
        - checksum
      type: object
    status.FlowStatus:
      description: FlowStatus is the state of a flow.
      properties:
        end:
          description: offset after the last record; -1 if the flow is unbounded
          format: int64
          type: integer
        failed_at:
          description: '`failed_at` is the time of the last failure, or zero if records have been delivered since. While it is set, `reason` describes the failure, even during the next attempt.'
          format: date-time
          type: string
        in_doubt:
          description: '`in_doubt` is set if the upstream may already have records at or after `position`.'
          type: boolean
        kind:
          type: string
        position:
          format: int64
          type: integer
        reason:
          type: string
        records:
          description: records still to be sent
          format: int64
          type: integer
        state:
          type: string
      required:
        - kind
        - position
        - end
        - records
        - state
      type: object
    status.IgnoredTimes:
      description: IgnoredTimes describes the records of a stream that were sent with their time of arrival, because their payloads had no usable time.
      properties:
        example:
          allOf:
            - $ref: '#/components/schemas/status.TimeExample'
          description: that record; null for a client that may not read all topics
        pointer:
          description: the stream's option time
          type: string
        problem:
          description: what is wrong with the payload of a recent one, such as "has no such field"
          type: string
        records:
          format: int64
          type: integer
        stream:
          type: string
      required:
        - stream
        - pointer
        - records
        - problem
      type: object
    status.InDoubtList:
      description: InDoubtList lists the ranges that a gateway has sent without an exactly-once guarantee. It is emptied after a day of running time without a new one.
      properties:
        ranges:
          description: newest last
          items:
            $ref: '#/components/schemas/status.InDoubtRange'
          nullable: true
          type: array
        records_unlisted:
          description: '`records_unlisted` is the number of records in older ranges that no longer fit in the list.'
          format: int64
          type: integer
      required:
        - ranges
      type: object
    status.InDoubtRange:
      description: InDoubtRange is a range of records that may arrive upstream twice or out of order.
      properties:
        first:
          description: offsets in that log, both inclusive
          format: int64
          type: integer
        last:
          format: int64
          type: integer
        partition:
          format: int32
          type: integer
        reason:
          type: string
        stream:
          description: the log's name at the time; see metadata.Origin
          type: string
      required:
        - stream
        - partition
        - first
        - last
        - reason
      type: object
    status.Ledger:
      description: 'Ledger says which records of a log the upstream should have: all below `drained`, except for the `omissions`. All of its ranges are offsets in the log, from From up to but not including To.'
      properties:
        backdated:
          description: '`backdated` is true if some records have a device''s time as their timestamp, which precedes their arrival.'
          type: boolean
        branches:
          description: the last few below `drained`, newest first
          items:
            $ref: '#/components/schemas/status.Branch'
          type: array
        destinations:
          description: the last few, oldest first; they may overlap
          items:
            $ref: '#/components/schemas/status.Destination'
          type: array
        drained:
          format: int64
          type: integer
        last:
          description: the record before `drained` was stored by then; zero if unknown
          format: date-time
          type: string
        log:
          description: as in the header cistern.id
          type: string
        omissions:
          items:
            $ref: '#/components/schemas/status.Omission'
          type: array
        orphaned:
          type: boolean
        stale:
          description: another gateway drains the log, and has passed `drained`
          type: boolean
      required:
        - log
        - drained
      type: object
    status.LeftBehind:
      description: LeftBehind is the range of a log that was drained to earlier Kafka clusters. The present one lacks these records, unless somebody has copied them.
      properties:
        from:
          format: int64
          type: integer
        partition:
          description: such as "mqtt/0"
          type: string
        stored:
          description: the number of them that retention has not deleted yet
          format: int64
          type: integer
        to:
          format: int64
          type: integer
        unplanned:
          description: '`unplanned` means that a cluster was replaced although the config kept its address.'
          type: boolean
      required:
        - partition
        - from
        - to
        - stored
      type: object
    status.OffsetRange:
      description: OffsetRange is the half-open offset range [`from`, `to`).
      properties:
        from:
          format: int64
          type: integer
        to:
          format: int64
          type: integer
      type: object
    status.Omission:
      description: Omission is a range with records whose IDs the drain has not sent.
      properties:
        from:
          format: int64
          type: integer
        reason:
          $ref: '#/components/schemas/status.OmissionReason'
        records:
          description: may be fewer than the range holds
          format: int64
          type: integer
        to:
          format: int64
          type: integer
      required:
        - reason
        - from
        - to
        - records
      type: object
    status.OmissionReason:
      description: OmissionReason is the reason for an Omission.
      type: string
      x-extensible-enum:
        - skipped
        - dropped
        - site-only
        - lost
        - dead-lettered
        - without-id
    status.Pacing:
      description: Pacing is the state of a pace.Limiter.
      properties:
        bytes_per_second:
          description: the current rate cap; 0 means none
          format: int64
          type: integer
        bytes_today:
          description: counted against the daily budget
          format: int64
          type: integer
        classes:
          items:
            $ref: '#/components/schemas/status.PacingClass'
          type: array
        clock_unset:
          description: the schedule is ignored, and a day is 24 hours of uptime
          type: boolean
        daily_bytes:
          description: the daily budget; 0 means unlimited
          format: int64
          type: integer
        in_flight_bytes:
          format: int64
          type: integer
        max_backfill_in_flight_bytes:
          description: with LiveFirst, the limit on backfill in flight; 0 means one batch
          format: int64
          type: integer
        open:
          type: boolean
        ramping:
          description: the cap is ramping up after an outage
          type: boolean
        reason:
          description: pace.ClosedSchedule, ClosedBudget or ClosedRamp
          type: string
        schedule:
          description: windows in local time
          items:
            type: string
          type: array
        until:
          description: wall-clock time; zero if open or unknown
          format: date-time
          type: string
      required:
        - open
        - bytes_today
        - in_flight_bytes
      type: object
    status.PacingClass:
      description: PacingClass is the state of one of the limiter's traffic classes.
      properties:
        backfill:
          type: boolean
        in_flight_bytes:
          format: int64
          type: integer
        lane:
          type: string
        queued_bytes:
          format: int64
          type: integer
        sent_bytes:
          description: since this process started
          format: int64
          type: integer
      required:
        - lane
        - queued_bytes
        - in_flight_bytes
        - sent_bytes
      type: object
    status.RecordSample:
      description: RecordSample is an excerpt of a record for an operator to read.
      properties:
        payload:
          type: string
        time:
          format: date-time
          type: string
        topic:
          type: string
      required:
        - time
        - topic
        - payload
      type: object
    status.RecordSamples:
      description: RecordSamples is a number of records, with the first record of each of the first few topics.
      properties:
        records:
          format: int64
          type: integer
        samples:
          items:
            $ref: '#/components/schemas/status.RecordSample'
          type: array
      required:
        - records
      type: object
    status.ReplayableRange:
      description: ReplayableRange describes the time range that can be replayed from one or more logs. A time is zero if there is no such record, or if the record is unreadable or has no valid timestamp.
      properties:
        complete_from:
          description: '`complete_from` is the time since which no record has been deleted. It is zero if none has ever been deleted.'
          format: date-time
          type: string
        has_records:
          type: boolean
        newest:
          description: time of the last batch
          format: date-time
          type: string
        oldest:
          description: time of the first record
          format: date-time
          type: string
      required:
        - has_records
      type: object
    status.RestampedCounts:
      description: RestampedCounts counts the records that were sent with a new or uncorrected timestamp. It is reset after a day of running time without any.
      properties:
        records:
          format: int64
          type: integer
        streams:
          additionalProperties:
            format: int64
            type: integer
          description: '`streams` holds the counts for the first 20 affected streams.'
          nullable: true
          type: object
      required:
        - records
        - streams
      type: object
    status.Session:
      description: Session holds the subscriptions and the queue of a device.
      properties:
        in_flight:
          description: messages that were sent to the device, but not acknowledged
          format: int64
          type: integer
        incomplete:
          type: boolean
        queued:
          description: '`queued` counts the messages that have yet to be sent to the device, except retained messages and those of shared subscriptions. If `incomplete` is set, there may be more: the count stopped early, or a partition is unavailable.'
          format: int64
          type: integer
        subscriptions:
          description: sorted by filter
          items:
            $ref: '#/components/schemas/status.Subscription'
          nullable: true
          type: array
        unknown:
          description: the session can't be read right now, so the other fields are meaningless
          type: boolean
      required:
        - subscriptions
        - in_flight
        - queued
      type: object
    status.SkipFilter:
      description: SkipFilter selects records of one partition that the drain must not send. It holds offsets rather than times, because a record's timestamp can change once the clock is set.
      properties:
        ranges:
          description: the offsets to which it applies
          items:
            $ref: '#/components/schemas/status.OffsetRange'
          nullable: true
          type: array
        topic:
          description: 'an MQTT topic filter; "": all records in the ranges'
          type: string
      type: object
    status.Subscription:
      description: Subscription is one of a device's topic filters.
      properties:
        filter:
          type: string
        qos:
          format: int32
          type: integer
      required:
        - filter
        - qos
      type: object
    status.TimeExample:
      description: TimeExample is an excerpt of a message whose time could not be used. A device has chosen all of its texts.
      properties:
        payload:
          type: string
        topic:
          type: string
        value:
          description: the JSON value that the pointer leads to
          type: string
      required:
        - topic
        - payload
      type: object
    status.Uplink:
      description: Uplink is the state of the connection to the upstream, as shown by `cistern status --json`.
      properties:
        bottleneck:
          description: '`bottleneck` is a human-readable sentence that says what limits throughput and how to raise it. It is empty unless the sink itself knows the limit.'
          type: string
        brokers:
          items:
            type: string
          type: array
        bytes_drained:
          format: int64
          type: integer
        bytes_per_month:
          description: '`bytes_per_month` is the size of all IP packets in both directions in 30 days, at the rate of the last ten minutes. It is 0 shortly after a start, and unless the uplink is up. It is set by the agent.'
          format: int64
          type: integer
        bytes_per_second:
          type: number
        clock_ahead_seconds:
          description: '`clock_ahead_seconds` is the gateway''s time minus the upstream''s, or 0 if unknown.'
          format: int64
          type: integer
        cluster_id:
          type: string
        drops:
          description: '`drops` describes any records that the upstream is known to acknowledge without keeping them.'
          type: string
        error:
          type: string
        fallbacks:
          description: '`fallbacks` lists the fallbacks in use because the upstream lacks some feature.'
          items:
            $ref: '#/components/schemas/status.Fallback'
          type: array
        kind:
          description: kafka or mqtt; set by the agent
          type: string
        left_behind:
          description: '`left_behind` lists what earlier clusters have received, until an operator replays or dismisses it. It is set by the agent.'
          items:
            $ref: '#/components/schemas/status.LeftBehind'
          type: array
        misplaced_keys:
          description: '`misplaced_keys` has a sentence for each stream whose keys are not in the partitions that Kafka''s producers choose.'
          items:
            type: string
          type: array
        mode:
          description: '`mode` is the method that the sink uses to prevent duplicates, and `mode_reason` is why it was chosen. Both are empty if the sink has only one method or has not chosen yet.'
          type: string
        mode_reason:
          type: string
        pacing:
          allOf:
            - $ref: '#/components/schemas/status.Pacing'
          description: null if records are sent as fast as possible
        read_quota:
          description: '`read_quota` is a human-readable sentence that names the quotas to raise while Kafka throttles the gateway''s reads, which delays commands and the drain''s lookups. It is empty otherwise.'
          type: string
        records_drained:
          format: int64
          type: integer
        records_per_second:
          type: number
        records_reordered:
          format: int64
          type: integer
        records_resent:
          description: '`records_resent` counts the records that were resent even though an MQTT broker may already have had them. `records_reordered` counts those that the broker accepted ahead of an earlier record on the same topic. Both count from when the sink started.'
          format: int64
          type: integer
        round_trip_seconds:
          description: '`round_trip_seconds` is the latency of a small request, including any proxy, or 0 if unknown. It is set by the agent.'
          type: number
        saturated_bytes_per_second:
          description: '`saturated_bytes_per_second` is the throughput of a link that has had data queued for about 20 seconds, or 0 if the link is not saturated. It is set by the agent.'
          type: number
        since:
          description: when `state` was entered
          format: date-time
          type: string
        state:
          type: string
        too_old:
          description: '`too_old` names the requests that exactly-once delivery needs but the brokers do not support. It is empty if at_least_once is configured.'
          type: string
        topics_created:
          description: '`topics_created` lists the topics that this process has created.'
          items:
            type: string
          type: array
      required:
        - state
        - records_drained
        - bytes_drained
        - records_per_second
        - bytes_per_second
      type: object
    storestatus.Loss:
      description: 'Loss is a range of acknowledged records that are lost: the disk lost them, no other replica has them, and they were not drained.'
      properties:
        dismissed:
          description: see segstore.Store.DismissLosses
          type: boolean
        first:
          format: int64
          type: integer
        last:
          description: '`first`-1 if only `unknown_bytes` is lost'
          format: int64
          type: integer
        partition:
          format: int32
          type: integer
        records:
          description: number of lost records; the range may also contain intact ones
          format: int64
          type: integer
        seconds:
          description: since the loss was found, excluding the time that the store was closed
          type: number
        stream:
          type: string
        unknown_bytes:
          description: 'the log''s tail is lost too: at most as many records as fit in this many bytes'
          format: int64
          type: integer
      required:
        - stream
        - partition
        - first
        - last
        - records
        - seconds
      type: object
    storestatus.MissingRange:
      description: MissingRange is a range of records that no replica has, and that a follower is therefore stuck at.
      properties:
        first:
          format: int64
          type: integer
        last:
          format: int64
          type: integer
      required:
        - first
        - last
      type: object
    topics.History:
      description: History is one page of a topic's messages. A page ends when it is full or its search time is up, so it may be empty although there is a next one.
      properties:
        end:
          description: the cursor for newer messages; only on the first page
          type: string
        messages:
          description: newest first
          items:
            $ref: '#/components/schemas/topics.Message'
          nullable: true
          type: array
        next:
          description: the cursor for the next page; "" on the last one
          type: string
        problem:
          description: names the partitions that can't be read, whose messages are missing
          type: string
        reached:
          description: how far back the search has come, if there is a next page
          format: date-time
          type: string
        time:
          description: now, corrected like the times of the messages
          format: date-time
          type: string
        waiting:
          description: also covers the messages of earlier responses
          items:
            $ref: '#/components/schemas/topics.Waiting'
          type: array
      required:
        - time
        - messages
      type: object
    topics.Last:
      description: Last is a topic's last message.
      properties:
        age_seconds:
          type: number
        base64:
          format: byte
          type: string
        rate:
          description: of this topic alone
          type: number
        retained:
          description: the topic has a retained message, which may be an earlier one
          type: boolean
        size:
          description: of the whole payload, in bytes
          format: int64
          type: integer
        text:
          type: string
        time_uncertain:
          description: '`age_seconds` rests on a clock that was not set'
          type: boolean
        truncated:
          description: only the beginning is included
          type: boolean
      required:
        - age_seconds
        - rate
        - size
      type: object
    topics.Message:
      description: Message is one stored message.
      properties:
        base64:
          format: byte
          type: string
        log:
          description: differs between a partition and its orphaned logs
          type: string
        offset:
          format: int64
          type: integer
        partition:
          format: int32
          type: integer
        retain:
          description: it was published with the retain flag
          type: boolean
        size:
          description: of the whole payload, in bytes
          format: int64
          type: integer
        stream:
          type: string
        text:
          type: string
        time:
          description: when a gateway received it, in Unix milliseconds
          format: int64
          type: integer
        time_uncertain:
          description: '`time` is from a clock that was not set, and can''t be corrected'
          type: boolean
        truncated:
          description: only the beginning is included
          type: boolean
      required:
        - time
        - stream
        - partition
        - log
        - offset
        - size
      type: object
    topics.Node:
      description: Node is one level of a topic. It is a topic itself if it has `last`, and it may have topics below it.
      properties:
        age_seconds:
          description: of the newest message
          type: number
        children:
          items:
            allOf:
              - $ref: '#/components/schemas/topics.Node'
            nullable: true
          type: array
        expanded:
          type: boolean
        last:
          $ref: '#/components/schemas/topics.Last'
        more:
          description: topics below an expanded node that did not fit into `children`
          format: int64
          type: integer
        name:
          type: string
        path:
          description: the levels from the root, separated by slashes
          type: string
        rate:
          description: messages per second
          type: number
        topics:
          description: These include the node and all topics below it.
          format: int64
          type: integer
      required:
        - name
        - path
        - topics
        - rate
        - age_seconds
      type: object
    topics.Tree:
      description: Tree is the visible part of the topic tree. It counts only the topics that match the search and that the viewer may read.
      properties:
        age_seconds:
          description: of the newest message
          type: number
        children:
          items:
            allOf:
              - $ref: '#/components/schemas/topics.Node'
            nullable: true
          type: array
        expanded:
          type: boolean
        last:
          $ref: '#/components/schemas/topics.Last'
        more:
          description: topics below an expanded node that did not fit into `children`
          format: int64
          type: integer
        name:
          type: string
        omitted:
          description: there are too many topics, or some are too long
          type: boolean
        path:
          description: the levels from the root, separated by slashes
          type: string
        problem:
          description: names the partitions that can't be read
          type: string
        rate:
          description: messages per second
          type: number
        searching:
          description: older records are still being read; ask again for more
          type: boolean
        since:
          description: records before this time have not been read; zero if all have
          format: date-time
          type: string
        topics:
          description: These include the node and all topics below it.
          format: int64
          type: integer
      required:
        - name
        - path
        - topics
        - rate
        - age_seconds
      type: object
    topics.Waiting:
      description: 'Waiting is a range of records that the upstream has yet to acknowledge. It may be empty. Other records were not necessarily delivered: they may have been skipped or dead-lettered, or stay on site.'
      properties:
        from:
          description: the first offset
          format: int64
          type: integer
        log:
          type: string
        to:
          description: the offset after the last
          format: int64
          type: integer
        unknown:
          description: this gateway can't tell which of these records are waiting
          type: boolean
      required:
        - log
        - from
        - to
      type: object
    userlist.Change:
      description: Change sets the password of a user, or removes the user.
      properties:
        name:
          type: string
        value:
          description: '`value` is a hash in password file format, or `"removed"`. If the site has operators, it must be signed; see [List.Change].'
          type: string
      type: object
    userlist.Entry:
      description: Entry is a user in a List.
      properties:
        follows_file:
          description: changes to that file apply to the user
          type: boolean
        hash:
          description: as returned by users.Directory.Get
          type: string
        ignored:
          description: the user has no valid signature and cannot authenticate
          type: boolean
        in_file:
          description: the gateway's password file has a password for the user
          type: boolean
        name:
          type: string
        removed:
          type: boolean
        revision:
          description: revision of the signature; 0 if there is no valid one
          minimum: 0
          type: integer
        row:
          description: the value in the table, including its signature
          type: string
        topics:
          description: the user's own, see users.WithTopics
          items:
            type: string
          type: array
      required:
        - name
      type: object
    userlist.List:
      description: List is the contents of a user store, as returned by the admin API.
      properties:
        needs_signature:
          description: the site has operators
          type: boolean
        site:
          description: the site name, which signatures cover
          type: string
        site_key:
          description: its fingerprint; "" from a standalone gateway, or one of 0.10.0
          type: string
        stores_topics:
          description: false for 0.10.0, which rejects a user with topics
          type: boolean
        users:
          description: sorted by name
          items:
            $ref: '#/components/schemas/userlist.Entry'
          nullable: true
          type: array
      required:
        - site
        - site_key
        - needs_signature
        - stores_topics
        - users
      type: object
paths:
  /api/v1/auth:
    post:
      description: |-
        Returns the gateway's listeners that need no password, and the ACL rules of a user.

        Served on `socket`, `site-port`.
      operationId: GetAuthInfo
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/UserQuery'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/AuthInfo'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Returns the gateway's listeners that need no password, and the ACL rules of a user.
      tags:
        - auth
      x-listeners:
        - socket
        - site-port
  /api/v1/backup:
    post:
      description: |-
        Returns the site's configuration and users, with their secrets.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: GetBackup
      requestBody:
        content:
          application/json:
            schema:
              properties: {}
              type: object
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/Backup'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Returns the site's configuration and users, with their secrets.
      tags:
        - backup
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/bundle/{part}:
    get:
      description: |-
        Returns one file of a support bundle. Its text is meant for people, and may change.

        Served on `socket`, `site-port`.
      operationId: GetBundlePart
      parameters:
        - description: The name of the file.
          in: path
          name: part
          required: true
          schema:
            enum:
              - config.txt
              - files.txt
              - kernel.txt
              - log.txt
              - system.txt
            type: string
      responses:
        "200":
          content:
            text/plain:
              schema:
                type: string
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "500":
          $ref: '#/components/responses/InternalServerError'
      summary: Returns one file of a support bundle.
      tags:
        - bundle
      x-listeners:
        - socket
        - site-port
  /api/v1/clock:
    get:
      description: |-
        Tells another gateway of the site when this one booted, and a command what time it is there.

        Internal: this operation may change in any release.

        Served on `socket`, `site-port`.
      operationId: GetClock
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/ClockReading'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Tells another gateway of the site when this one booted, and a command what time it is there.
      tags:
        - clock
      x-internal: true
      x-listeners:
        - socket
        - site-port
  /api/v1/config:
    get:
      description: |-
        Returns the site's config documents, without the contents of their files, and the gateways' reports.

        Served on `socket`, `site-port`.
      operationId: GetSiteConfig
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/configdata.Site'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Returns the site's config documents, without the contents of their files, and the gateways' reports.
      tags:
        - config
      x-listeners:
        - socket
        - site-port
  /api/v1/config/cancel:
    post:
      description: |-
        Rolls a revision back.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: CancelSiteConfig
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/configdata.Cancellation'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                properties: {}
                type: object
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Rolls a revision back.
      tags:
        - config
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/config/commit:
    post:
      description: |-
        Commits the proposed document if it passes the health check. The request is the same document, marked as committed and signed in that form.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: CommitSiteConfig
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/configdata.Document'
        description: At most 4096 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                properties: {}
                type: object
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Commits the proposed document if it passes the health check.
      tags:
        - config
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/config/health:
    get:
      description: |-
        Runs the health check for the proposed document.

        Served on `socket`, `site-port`.
      operationId: CheckRollout
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/RolloutHealth'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Runs the health check for the proposed document.
      tags:
        - config
      x-listeners:
        - socket
        - site-port
  /api/v1/config/layers:
    get:
      description: |-
        Returns the inputs from which the gateway computed its configuration.

        Served on `socket`, `site-port`.
      operationId: GetConfigLayers
      parameters:
        - description: Another gateway of the site, to which the request is forwarded.
          in: query
          name: gateway
          schema:
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/configdata.Layers'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Returns the inputs from which the gateway computed its configuration.
      tags:
        - config
      x-listeners:
        - socket
        - site-port
  /api/v1/config/propose:
    post:
      description: |-
        Starts rolling out a document to all gateways. The contents of files that the site already has may be omitted.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: ProposeSiteConfig
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/Proposal'
        description: At most 4096 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                properties: {}
                type: object
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Starts rolling out a document to all gateways.
      tags:
        - config
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/config/validate:
    post:
      description: |-
        Checks the configuration that this gateway would have with a document. It changes nothing.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: ValidateSiteConfig
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/configdata.Document'
        description: At most 4096 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/Validation'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Checks the configuration that this gateway would have with a document.
      tags:
        - config
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/devices:
    get:
      description: |-
        Returns the MQTT clients that are connected, rejected or offline.

        Served on `socket`, `site-port`, `tcp-loopback`, `tcp-https`. On the TCP address, it needs a login if MQTT does, and only a user whom the ACL allows to read all topics (topic read #) may see this.
      operationId: ListDevices
      parameters:
        - description: Part of the client ID, user, address or rejection reason. Ignores case.
          in: query
          name: filter
          schema:
            type: string
        - description: A whole client ID. The response then includes the device's subscriptions and queue.
          in: query
          name: client
          schema:
            type: string
        - description: Whether to include the latest message on each of the device's topics. Needs `client`.
          in: query
          name: values
          schema:
            default: false
            type: boolean
        - description: Whether to include the devices of all gateways of the site.
          in: query
          name: site
          schema:
            default: false
            type: boolean
        - description: Another gateway of the site, to which the request is forwarded.
          in: query
          name: gateway
          schema:
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/DeviceList'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Returns the MQTT clients that are connected, rejected or offline.
      tags:
        - devices
      x-listeners:
        - socket
        - site-port
        - tcp-loopback
        - tcp-https
  /api/v1/devices/forget:
    post:
      description: |-
        Releases a client id on all gateways in the site.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: ForgetDevice
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/DeviceRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                properties: {}
                type: object
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Releases a client id on all gateways in the site.
      tags:
        - devices
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/devices/roster:
    post:
      description: |-
        Returns a gateway's roster to another gateway of its site, which sends the version that it already has. The request is a roster.Version and the response a roster.Snapshot, both as JSON. They travel as bytes, so that Client does not escape the control characters in a client id.

        Internal: this operation may change in any release.

        Served on `socket`, `site-port`.
      operationId: GetRoster
      requestBody:
        content:
          application/json:
            schema:
              format: byte
              nullable: true
              type: string
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                format: byte
                nullable: true
                type: string
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Returns a gateway's roster to another gateway of its site, which sends the version that it already has.
      tags:
        - devices
      x-internal: true
      x-listeners:
        - socket
        - site-port
  /api/v1/dismiss:
    post:
      description: |-
        Clears the warnings about records that were lost, or may have been lost, and about devices that have stopped.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: Dismiss
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/DismissRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/DismissResponse'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Clears the warnings about records that were lost, or may have been lost, and about devices that have stopped.
      tags:
        - dismiss
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/dismiss/local:
    post:
      description: |-
        Clears the warnings about losses on the gateway's own disk. Dismiss sends it to the site's other gateways.

        Internal: this operation may change in any release.

        Served on `socket`, `site-port`.
      operationId: DismissLocal
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/DismissRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/DismissResponse'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Clears the warnings about losses on the gateway's own disk.
      tags:
        - dismiss
      x-internal: true
      x-listeners:
        - socket
        - site-port
  /api/v1/drain/pause:
    post:
      description: |-
        Pauses or resumes the drain of partitions, including those that other gateways in the site drain.

        Served on `socket`, `site-port`, `tcp-loopback`, `tcp-https`. On the TCP address, it needs a login if MQTT does, and only a user with `topic readwrite #` under its own name in the ACL (acl_file), and no deny rule, may do this.
      operationId: PauseDrain
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/PauseRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/PauseResponse'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Pauses or resumes the drain of partitions, including those that other gateways in the site drain.
      tags:
        - drain
      x-listeners:
        - socket
        - site-port
        - tcp-loopback
        - tcp-https
  /api/v1/drain/replay:
    post:
      description: |-
        Sends stored records upstream again. The response streams the progress, one line every 500ms. The last line is `{}` if the replay has finished, or has an error. Closing the connection cancels the replay.

        Served on `socket`, `site-port`.
      operationId: Replay
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/ReplayRequest'
        required: true
      responses:
        "200":
          content:
            application/x-ndjson:
              schema:
                $ref: '#/components/schemas/ReplayLine'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Sends stored records upstream again.
      tags:
        - drain
      x-listeners:
        - socket
        - site-port
  /api/v1/drain/replayable:
    post:
      description: |-
        Returns the partitions that a gateway drains, with the time range that each has stored.

        Served on `socket`, `site-port`.
      operationId: ListReplayable
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/ReplayableQuery'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                items:
                  $ref: '#/components/schemas/Replayable'
                nullable: true
                type: array
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Returns the partitions that a gateway drains, with the time range that each has stored.
      tags:
        - drain
      x-listeners:
        - socket
        - site-port
  /api/v1/drain/retry:
    post:
      description: |-
        Sends dead-lettered records upstream again, and the rejected messages that are allowed now.

        Served on `socket`, `site-port`.
      operationId: RetryDrain
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/RetryRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/RetryResponse'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Sends dead-lettered records upstream again, and the rejected messages that are allowed now.
      tags:
        - drain
      x-listeners:
        - socket
        - site-port
  /api/v1/drain/search:
    post:
      description: |-
        Finds records in the backlogs of the site by topic and time, one page at a time. It changes nothing.

        Served on `socket`, `site-port`.
      operationId: SearchBacklog
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/BacklogQuery'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/BacklogPage'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Finds records in the backlogs of the site by topic and time, one page at a time.
      tags:
        - drain
      x-listeners:
        - socket
        - site-port
  /api/v1/drain/skip:
    post:
      description: |-
        Makes the drain of a partition skip records.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: SkipDrain
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/SkipRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/SkipResponse'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Makes the drain of a partition skip records.
      tags:
        - drain
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/drain/skip-matching:
    post:
      description: |-
        Makes the drain of a partition skip selected records, whichever gateway of the site drains it.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: SkipMatching
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/SkipMatchingRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/SkipMatchingResponse'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Makes the drain of a partition skip selected records, whichever gateway of the site drains it.
      tags:
        - drain
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/drain/skip-matching/local:
    post:
      description: |-
        Is how a gateway passes such a request to the one that drains the partition.

        Internal: this operation may change in any release.

        Served on `socket`, `site-port`.
      operationId: SkipMatchingLocal
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/SkipMatchingRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/SkipMatchingResponse'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Is how a gateway passes such a request to the one that drains the partition.
      tags:
        - drain
      x-internal: true
      x-listeners:
        - socket
        - site-port
  /api/v1/fleet:
    get:
      description: |-
        Returns the health of the site and its gateways. `cistern fleet --serve` serves it too, for all sites.

        Internal: this operation may change in any release.

        Served on `tcp-loopback`, `tcp-https`.
      operationId: GetFleet
      parameters:
        - description: The name of a site; all sites if omitted.
          in: query
          name: site
          schema:
            type: string
        - description: Limits the response to this many sites, and to what the web UI displays.
          in: query
          name: rows
          schema:
            format: int64
            minimum: 0
            type: integer
        - description: 'With `rows`: text that a site''s name or state must contain. Ignores case.'
          in: query
          name: filter
          schema:
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/fleet.View'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Returns the health of the site and its gateways.
      tags:
        - fleet
      x-internal: true
      x-listeners:
        - tcp-loopback
        - tcp-https
  /api/v1/fleet/history:
    get:
      description: |-
        Returns the last day's history of the site. `cistern fleet --serve` serves it too, for all sites.

        Internal: this operation may change in any release.

        Served on `tcp-loopback`, `tcp-https`.
      operationId: GetFleetHistory
      parameters:
        - description: The name of a site; all sites if omitted.
          in: query
          name: site
          schema:
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/fleet.History'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Returns the last day's history of the site.
      tags:
        - fleet
      x-internal: true
      x-listeners:
        - tcp-loopback
        - tcp-https
  /api/v1/report:
    get:
      description: |-
        Returns the short form of the status that the gateway sends upstream.

        Served on `socket`, `site-port`, `tcp-loopback`, `tcp-https`.
      operationId: GetReport
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/Report'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Returns the short form of the status that the gateway sends upstream.
      tags:
        - report
      x-listeners:
        - socket
        - site-port
        - tcp-loopback
        - tcp-https
  /api/v1/restore/prepare:
    post:
      description: |-
        Returns the same as GetBackup, in order to compare the site with a backup. It has its own name so that the audit log shows the difference.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: PrepareRestore
      requestBody:
        content:
          application/json:
            schema:
              properties: {}
              type: object
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/Backup'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Returns the same as GetBackup, in order to compare the site with a backup.
      tags:
        - restore
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/site/elect:
    post:
      description: |-
        Makes another gateway the leader of a partition.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: Elect
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/ElectRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/ElectResponse'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Makes another gateway the leader of a partition.
      tags:
        - site
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/site/evacuate:
    post:
      description: |-
        Moves partition leadership away from the named gateway. If `on` is false, the gateway may lead again.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: Evacuate
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/MemberRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                properties: {}
                type: object
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Moves partition leadership away from the named gateway.
      tags:
        - site
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/site/invite:
    post:
      description: |-
        Opens an invitation, whose code lets a new gateway join the site.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: Invite
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/Invitation'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/Invitation'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Opens an invitation, whose code lets a new gateway join the site.
      tags:
        - site
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/site/promote:
    post:
      description: |-
        Makes a standby the primary of its site, in place of the named gateway, which must be down. Records that only that gateway has are missing until it returns. The standby restarts after it has responded.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: Promote
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/MemberRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                properties: {}
                type: object
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Makes a standby the primary of its site, in place of the named gateway, which must be down.
      tags:
        - site
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/site/remove:
    post:
      description: |-
        Permanently removes a gateway from the site. Its replicas move to other gateways.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: RemoveMember
      requestBody:
        content:
          application/json:
            schema:
              $ref: '#/components/schemas/MemberRequest'
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                properties: {}
                type: object
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Permanently removes a gateway from the site.
      tags:
        - site
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/status:
    get:
      description: |-
        Returns the gateway's complete state, like `cistern status --json`. A client of the TCP address that may not see devices gets it without their names.

        Served on `socket`, `site-port`, `tcp-loopback`, `tcp-https`.
      operationId: GetStatus
      parameters:
        - description: Another gateway of the site, to which the request is forwarded.
          in: query
          name: gateway
          schema:
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/Document'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Returns the gateway's complete state, like `cistern status --json`.
      tags:
        - status
      x-listeners:
        - socket
        - site-port
        - tcp-loopback
        - tcp-https
  /api/v1/tail:
    get:
      description: |-
        Streams committed records, in order per partition. It starts with the next new record, unless `from`, `since` or `last` selects an earlier one. Each line is a record. If the tail fails after it has started, the last line is an error. With the request header `Cistern-Gaps: true`, a tail that follows also sends a JSON line wherever it skips records that are gone.

        Served on `socket`, `site-port`, `tcp-loopback`, `tcp-https`. On the TCP address, it needs a login if MQTT does, and the ACL applies to each topic.
      operationId: Tail
      parameters:
        - description: An MQTT topic filter.
          in: query
          name: filter
          schema:
            default: '#'
            type: string
        - description: One stream instead of all. Internal streams are only included by name, and never on the TCP address.
          in: query
          name: stream
          schema:
            type: string
        - description: '`beginning` starts at the oldest stored record.'
          in: query
          name: from
          schema:
            default: end
            enum:
              - beginning
              - end
            type: string
        - description: Starts with the stored records that have this timestamp or a later one.
          in: query
          name: since
          schema:
            format: date-time
            type: string
        - description: Omits the records with a later timestamp, and implies `follow=false`.
          in: query
          name: until
          schema:
            format: date-time
            type: string
        - description: Starts with this many of the newest stored records.
          in: query
          name: last
          schema:
            format: int64
            minimum: 0
            type: integer
        - description: Stops after this many records; 0 for no limit.
          in: query
          name: limit
          schema:
            format: int64
            minimum: 0
            type: integer
        - description: Whether to wait for new records at the end.
          in: query
          name: follow
          schema:
            default: true
            type: boolean
        - description: '`csv` returns `text/csv`, like `cistern tail --csv`.'
          in: query
          name: format
          schema:
            default: json
            enum:
              - json
              - csv
            type: string
      responses:
        "200":
          content:
            application/x-ndjson:
              schema:
                oneOf:
                  - $ref: '#/components/schemas/TailRecord'
                  - $ref: '#/components/schemas/GapLine'
                  - $ref: '#/components/schemas/ErrorLine'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Streams committed records, in order per partition.
      tags:
        - tail
      x-listeners:
        - socket
        - site-port
        - tcp-loopback
        - tcp-https
  /api/v1/topics:
    get:
      description: |-
        Returns the visible part of the topic tree, with each topic's last message.

        Internal: this operation may change in any release.

        Served on `tcp-loopback`, `tcp-https`. On the TCP address, it needs a login if MQTT does, and the ACL applies to each topic.
      operationId: GetTopicTree
      parameters:
        - description: A topic filter with a wildcard, or text that the topic must contain. Text ignores case.
          in: query
          name: search
          schema:
            type: string
        - description: The number of levels that are expanded.
          in: query
          name: depth
          schema:
            format: int64
            minimum: 0
            type: integer
        - description: Nodes to expand regardless of `depth`, by their path.
          in: query
          name: expand
          schema:
            items:
              type: string
            type: array
        - description: Nodes to collapse regardless of `depth`, by their path.
          in: query
          name: collapse
          schema:
            items:
              type: string
            type: array
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/topics.Tree'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Returns the visible part of the topic tree, with each topic's last message.
      tags:
        - topics
      x-internal: true
      x-listeners:
        - tcp-loopback
        - tcp-https
  /api/v1/topics/messages:
    get:
      description: |-
        Returns a page of a topic's stored messages.

        Internal: this operation may change in any release.

        Served on `tcp-loopback`, `tcp-https`. On the TCP address, it needs a login if MQTT does, and the ACL applies to each topic.
      operationId: GetTopicMessages
      parameters:
        - description: One MQTT topic, without wildcards.
          in: query
          name: topic
          required: true
          schema:
            type: string
        - description: The earliest timestamp, in RFC 3339 format or as an age such as `15m`.
          in: query
          name: since
          schema:
            type: string
        - description: The latest timestamp.
          in: query
          name: until
          schema:
            format: date-time
            type: string
        - description: 'The `end` of a response: only messages that were committed after it.'
          in: query
          name: after
          schema:
            type: string
        - description: 'The `next` of a response: continues it, if the other parameters are the same.'
          in: query
          name: before
          schema:
            type: string
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/topics.History'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Returns a page of a topic's stored messages.
      tags:
        - topics
      x-internal: true
      x-listeners:
        - tcp-loopback
        - tcp-https
  /api/v1/uplink/check:
    post:
      description: |-
        Tests each step of a new connection from the gateway to its upstream. It writes nothing there.

        Served on `socket`, `site-port`.
      operationId: CheckUpstream
      requestBody:
        content:
          application/json:
            schema:
              properties: {}
              type: object
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/preflight.Report'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Tests each step of a new connection from the gateway to its upstream.
      tags:
        - uplink
      x-listeners:
        - socket
        - site-port
  /api/v1/users:
    get:
      description: |-
        Returns the users without their hashes.

        Served on `socket`, `site-port`.
      operationId: GetUsers
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/userlist.List'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Returns the users without their hashes.
      tags:
        - users
      x-listeners:
        - socket
        - site-port
    post:
      description: |-
        Adds, changes or removes users on all gateways in the site.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: PutUsers
      requestBody:
        content:
          application/json:
            schema:
              items:
                $ref: '#/components/schemas/userlist.Change'
              nullable: true
              type: array
        description: At most 1024 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                properties: {}
                type: object
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Adds, changes or removes users on all gateways in the site.
      tags:
        - users
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/users/export:
    post:
      description: |-
        Returns the users with their hashes.

        Served on `socket`, `site-port`. On the site port, it needs an operator key.
      operationId: ExportUsers
      requestBody:
        content:
          application/json:
            schema:
              properties: {}
              type: object
        description: At most 4 KiB.
        required: true
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/userlist.List'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          $ref: '#/components/responses/NotFound'
        "409":
          $ref: '#/components/responses/Conflict'
        "500":
          $ref: '#/components/responses/InternalServerError'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      summary: Returns the users with their hashes.
      tags:
        - users
      x-listeners:
        - socket
        - site-port
      x-operator-key: true
  /api/v1/viewer:
    get:
      description: |-
        Returns what the client may see and do. It rejects wrong credentials, so it also serves to log in.

        Internal: this operation may change in any release.

        Served on `tcp-loopback`, `tcp-https`.
      operationId: GetViewer
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/admin.viewerResponse'
          description: Success.
        "400":
          $ref: '#/components/responses/BadRequest'
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Returns what the client may see and do.
      tags:
        - viewer
      x-internal: true
      x-listeners:
        - tcp-loopback
        - tcp-https
  /debug/pprof/{profile}:
    get:
      description: |-
        Returns a profile for `go tool pprof`. See https://pkg.go.dev/net/http/pprof for the profiles and all of their parameters.

        Served on `socket`, `site-port`, `tcp-loopback`, `tcp-https`. On the TCP address, it needs a login if MQTT does, and only a user with `topic readwrite #` under its own name in the ACL (acl_file), and no deny rule, may do this.
      operationId: GetProfile
      parameters:
        - description: Such as `heap`, `goroutine` or `profile`.
          in: path
          name: profile
          required: true
          schema:
            type: string
        - description: 1 for text instead of the binary format.
          in: query
          name: debug
          schema:
            format: int64
            minimum: 0
            type: integer
      responses:
        "200":
          content:
            '*/*':
              schema:
                format: binary
                type: string
          description: Success.
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "404":
          content:
            '*/*':
              schema:
                format: binary
                type: string
          description: There is no such profile.
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Returns a profile for `go tool pprof`.
      tags:
        - monitoring
      x-listeners:
        - socket
        - site-port
        - tcp-loopback
        - tcp-https
  /health:
    get:
      description: |-
        Returns the active warnings. The status is 503 if one of them has the severity `error`.

        Served on `socket`, `site-port`, `tcp-loopback`, `tcp-https`.
      operationId: GetHealth
      responses:
        "200":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/HealthResponse'
          description: Success.
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "503":
          content:
            application/json:
              schema:
                $ref: '#/components/schemas/HealthResponse'
          description: A warning has the severity `error`.
      security:
        - {}
        - basic: []
      summary: Returns the active warnings.
      tags:
        - monitoring
      x-listeners:
        - socket
        - site-port
        - tcp-loopback
        - tcp-https
  /metrics:
    get:
      description: |-
        Returns the metrics in the Prometheus text format. See metrics.md.

        Served on `socket`, `site-port`, `tcp-loopback`, `tcp-https`.
      operationId: GetMetrics
      responses:
        "200":
          content:
            text/plain:
              schema:
                type: string
          description: Success.
        "401":
          $ref: '#/components/responses/Unauthorized'
        "403":
          $ref: '#/components/responses/Forbidden'
        "429":
          $ref: '#/components/responses/TooManyRequests'
        "503":
          $ref: '#/components/responses/ServiceUnavailable'
      security:
        - {}
        - basic: []
      summary: Returns the metrics in the Prometheus text format.
      tags:
        - monitoring
      x-listeners:
        - socket
        - site-port
        - tcp-loopback
        - tcp-https
