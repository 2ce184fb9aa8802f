package api

import (
	"slices"

	"cistern/bridge/problem"
)

// Severity is the urgency of a warning.
type Severity string

// Severities.
const (
	Info    Severity = "info"    // no action is needed
	Warn    Severity = "warning" // the gateway works, but an operator should act
	Failing Severity = "error"   // records are not accepted, or not drained although the upstream is reachable; /health returns 503
)

// Code identifies a warning. It never changes, so that scripts and alerts can rely on it.
type Code string

// Warning describes a problem that a gateway can detect. Title states it in a few words, because it may be
// the headline of the web UI. Hint says how to fix it. If the hint ends with a colon and a command, the web
// UI offers to copy the command. In that command, NAME stands for the affected gateway and USER for
// Subject.User.
type Warning struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	Title    string   `json:"title"`
	Hint     string   `json:"hint"`
}

// Warnings lists all warnings in the order of their definitions below, most severe first.
var Warnings []Warning

func define(code Code, severity Severity, title, hint string) Code {
	Warnings = append(Warnings, Warning{code, severity, title, hint})
	return code
}

// Warning returns the definition of c, which must be a known code.
func (c Code) Warning() Warning { return Warnings[c.Rank()] }

// Rank returns the index of c in Warnings, or -1 if this version does not know the code.
func (c Code) Rank() int {
	return slices.IndexFunc(Warnings, func(w Warning) bool { return w.Code == c })
}

// IsDismissible reports whether the warning is about an event that an operator can acknowledge, which clears it.
func (c Code) IsDismissible() bool {
	return slices.Contains([]Code{RecordsDiscarded, RecordsLost, RecordsDropped, JournalIncomplete, DiskDamaged, PossibleDuplicates, DuplicateCheckFailed,
		TimestampsReplaced, DevicesOffline, DevicesSilent}, c)
}

// Codes of all warnings.
var (
	StoreFailed = define("STORE_FAILED", Failing, "a write to the disk has failed",
		"Replace the disk if this persists or recurs; the kernel log has the errors. No records are acknowledged until the journal's tail can be read back, which the gateway retries every few seconds.")
	DiskFull = define("DISK_FULL", Failing, "the disk is full",
		"Restore the uplink, or raise max_bytes in [storage] if the disk has free space; devices will resend their messages. Do not remove the disk: it holds the backlog.")
	MessagesUnacked = define("MESSAGES_UNACKED", Failing, "messages are not being acknowledged",
		"Bring the listed gateways back online, or fix the reported cause. Until then, messages wait in memory and devices resend them.")
	PartitionOpenFailed = define("PARTITION_OPEN_FAILED", Failing, "a partition can't be opened and accepts no records",
		"Fix the reported error; the gateway retries automatically. After I/O errors, check the disk's contacts and power supply.")
	SiteNoQuorum = define("SITE_NO_QUORUM", Failing, "the site has no quorum",
		"Restore the missing gateways or the network between them; until then, the site may not acknowledge or send anything. If they are permanently gone, run `cistern site remove` with their names.")
	DrainStopped = define("DRAIN_STOPPED", Failing, "a partition has stopped draining",
		"Fix the reported cause, and the drain resumes automatically. Until then, its records stay on disk and other partitions keep draining.")
	PartitionLeaderless = define("PARTITION_LEADERLESS", Failing, "a partition has no leader",
		"Bring back the listed gateway or disk: it may hold records that no other gateway has. If it is permanently gone or its log was orphaned, run: `cistern partitions elect --unclean`.")
	RepairPending = define("REPAIR_PENDING", Failing, "a disk lost records that are not repaired yet",
		"These partitions do not drain until the records are repaired. To drain without them: `cistern drain skip STREAM/PARTITION --to OFFSET`, with the offset after the last lost record.")
	SiteForming = define("SITE_FORMING", Failing, "the site has not formed yet",
		"Fix the reported cause, if any. A new site forms once bootstrap_expect gateways are connected: start them with the same cistern.toml and key, or add them from here with `cistern site invite`.")
	NameConflict = define("NAME_CONFLICT", Failing, "two gateways have the same name",
		"Rename one of them and restart it: `sudo hostnamectl set-hostname gateway-2`, then `sudo systemctl restart --no-block cistern`. Or set name in [gateway] of its gateway.toml.")
	GatewayRemoved = define("GATEWAY_REMOVED", Failing, "a gateway was removed from the site",
		"Turn it off, or have it rejoin with its records: stop it, run `cistern site remove` on it, and start it. Until then, its devices must use another gateway.")
	SiteConfigRejected = define("SITE_CONFIG_REJECTED", Failing, "a gateway without the site config admits no clients",
		"Fix the reported cause in the site config, or in this gateway's local config or environment and restart it. Until then it keeps replicating, but devices must use another gateway.")
	CertificateUnusable = define(problem.CertificateUnusable, Failing, "the certificate for devices can't be used",
		"Put a valid certificate and its key in the files that cert_file and key_file point to. The gateway picks them up immediately.")
	AssertionFailed = define("ASSERTION_FAILED", Warn, "Cistern detected an internal error",
		"Records may be lost or duplicated; the warning clears on restart. File a bug report and attach a bundle from each gateway in the site: `cistern bundle`.")
	DataInMemory = define("DATA_IN_MEMORY", Warn, "the data directory is in memory",
		"A power cut erases its records: move it to a disk by setting data in [gateway]. On a Raspberry Pi, disable the overlay and reboot: `sudo raspi-config nonint disable_overlayfs`.")
	DataInContainer = define("DATA_IN_CONTAINER", Warn, "the data directory is inside a container",
		"It will be deleted with the container, so mount a volume, such as `-v cistern:/data`. Do not remove this container until `cistern status` shows an empty backlog.")
	GatewayDown = define("GATEWAY_DOWN", Warn, "a gateway is down",
		"Check its power, disk and network; its devices must use the other gateways. If it is broken, start a replacement under the same name, with a code from: `cistern site invite`.")
	LinkBroken = define("LINK_BROKEN", Warn, "gateways can't connect to each other",
		"Allow TCP to the listed address in both directions. If large packets are dropped, fix the MTU of the tunnel or router and allow ICMP.")
	LargePacketsLost = define("LARGE_PACKETS_LOST", Warn, "large packets are dropped between gateways",
		"Fix the MTU of the tunnel or router between them, and allow ICMP. Until then, the gateways send small packets, which is slower.")
	VIPUnassigned = define("VIP_UNASSIGNED", Warn, "no gateway holds the virtual IP",
		"Fix the reported cause. The virtual IP requires a majority of the voters to be reachable over UDP, and no other host may be using it.")
	VIPConflict = define("VIP_CONFLICT", Warn, "another host is using the site's virtual IP",
		"Find the host with this MAC address, and turn it off or change its IP address. Until then, devices may send their messages to it instead of the site.")
	VIPUnusable = define("VIP_UNUSABLE", Warn, "a gateway can't hold the virtual IP",
		"Fix the reported cause. Until then, only the other gateways can hold it: see docs/guides/devices.md.")
	LinkSlow = define("LINK_SLOW", Warn, "gateways are too far apart for one site",
		"Check whether other traffic saturates this link, or make each location its own site. With round trips above 0.5 s, replicas fall out of sync and acknowledgments arrive late or not at all.")
	UDPBlocked = define("UDP_BLOCKED", Warn, "UDP is blocked between gateways",
		"Allow UDP to the gossip port in [site], in both directions. Until then, the gateways fall back to TCP, which needs more packets and detects failures later.")
	DiskFailing = define("DISK_FAILING", Warn, "the disk is worn out or rejects writes",
		"Replace it now: stop the gateway and copy its data directory to a new disk. In a site, remove the gateway instead, and have it rejoin with an empty disk.")
	DiskUnreadable = define("DISK_UNREADABLE", Warn, "records can't be read from the disk",
		"Check the disk's contacts and power; readers wait and retry. If a sector stays bad, copy the disk with ddrescue, or drain without its records: `cistern drain skip STREAM/PARTITION --to OFFSET`.")
	RecordsDiscarded = define("RECORDS_DISCARDED", Warn, "the site continued without a gateway's disk",
		"If a missing disk still works, start a gateway with it to drain its records (without [site] if it can't rejoin). Repeat recent changes to users and ACLs, then dismiss this: `cistern dismiss`.")
	RecordsLost = define("RECORDS_LOST", Warn, "a disk lost acknowledged records",
		"No other gateway has these records; replace the disk before it loses more. This warning stays until you dismiss it: `cistern dismiss`.")
	RecordsRepaired = define("RECORDS_REPAIRED", Warn, "a disk lost records, which were repaired",
		"No records are missing, but replace the disk if `cistern check` finds more damage. The warning clears on restart.")
	RecordsDropped = define("RECORDS_DROPPED", Warn, "records were dropped by a size or age limit",
		"Raise max_bytes in [storage] or the stream's retention, or restore the uplink sooner. This warning stays until you dismiss it: `cistern dismiss`.")
	JournalIncomplete = define("JOURNAL_INCOMPLETE", Warn, "the journal may be incomplete",
		"No records are known to be missing; unless files were deleted or restored by hand, replace the disk. This warning stays until you dismiss it: `cistern dismiss`.")
	DiskDamaged = define("DISK_DAMAGED", Warn, "a disk lost data that it had flushed",
		"The gateway fetches missing records from the other replicas. Unless files were deleted or restored by hand, replace the disk; the warning clears after a day.")
	DuplicateCheckFailed = define("DUPLICATE_CHECK_FAILED", Warn, "a duplicate check failed, so records may arrive twice",
		"Fix the reported error, and check whether consumers received duplicates from that period. This warning stays until you dismiss it: `cistern dismiss`.")
	StateLost = define("STATE_LOST", Warn, "sessions, users, retained messages or offsets may be missing",
		"Check the listed items, and recreate or republish them. If the disk lost them, replace it, and check that no removed user is back; the warning clears after a day.")
	MessagesMissed = define("MESSAGES_MISSED", Warn, "messages have not reached a subscriber or this gateway",
		"Fix the reported cause. If retention deleted records before subscribers received them, increase the stream's retention or the disk space; the warning clears after a day.")
	TaskFailed = define("TASK_FAILED", Warn, "a background task has failed",
		"Fix the reported error and restart the gateway. Otherwise the warning clears a day after the last failure.")
	PossibleDuplicates = define("POSSIBLE_DUPLICATES", Warn, "records may have arrived twice or out of order",
		"Notify the consumers of these streams if it matters to them; docs/guarantees.md lists the causes. This warning stays until you dismiss it: `cistern dismiss`.")
	DeadLettersQueued = define("DEAD_LETTERS", Warn, "records are in the dead-letter queue",
		"`cistern tail --stream cistern.dlq --from beginning` shows them; `cistern drain skip cistern.dlq --to end` deletes them. Fix the cause, then resend them: `cistern drain retry`.")
	TimeLimitNear = define("TIME_LIMIT_NEAR", Warn, "the backlog is almost too old for the upstream",
		"Restore the uplink, or configure the topic to accept older records. Records that are too old get a newer timestamp and keep the original in the cistern.time header.")
	TimestampsReplaced = define("TIMESTAMPS_REPLACED", Warn, "records were delivered with new or uncorrected timestamps",
		"See their headers: cistern.time has the original, and `cistern check` shows the fix; cistern.uncorrected means that the clock was not set. This warning stays until you dismiss it: `cistern dismiss`.")
	GatewayBehind = define("GATEWAY_BEHIND", Warn, "a gateway's site metadata is out of date",
		"Fix the reported cause. Until then, this gateway does not count toward the site's quorum.")
	SiteKeyMismatch = define("SITE_KEY_MISMATCH", Warn, "a gateway has a different site key",
		"Copy one gateway's key file to all others in the site, and restart those whose key changed. A gateway that you don't recognize may be using a stolen disk: see docs/guides/secure.md.")
	SiteConflict = define("SITE_CONFLICT", Warn, "two sites have the same key",
		"Move the gateways of one site to the other: stop them, run `cistern site remove` on each, and start them. Or give one site its own key.")
	OrphansUndrained = define("ORPHANS_UNDRAINED", Warn, "records from a previous site have no uplink",
		"Configure an [uplink] here, or drain a copy of the data directory elsewhere: see docs/guides/carry.md.")
	DiskSlow = define("DISK_SLOW", Warn, "a disk takes seconds to flush",
		"If this persists, replace the disk and check that nothing else writes heavily to it. In a site, stop that gateway until then; devices will use the others.")
	GatewayUnregistered = define("GATEWAY_UNREGISTERED", Warn, "a gateway is not registered with the site",
		"Fix the reported cause. Until the gateway is registered, it holds no replicas and leads no partitions.")
	GatewayFenced = define("GATEWAY_FENCED", Warn, "the site considers a running gateway dead",
		"If this persists, check the network between the gateways: UDP and TCP to the gossip port in [site], and TCP to the listen port. Meanwhile, the gateway leads no partitions.")
	OrphansUnreplicated = define("ORPHANS_UNREPLICATED", Warn, "orphaned records have only one copy",
		"Keep this disk until its records from before it joined the site, or from before an election, are replicated or drained. If this persists, check that the other gateways are up and have free space.")
	UnderReplicated = define("UNDER_REPLICATED", Warn, "replicas are out of sync",
		"Bring the listed gateways back online. If another one fails first, messages may not be acknowledged and records may be lost.")
	ReplicaStopped = define("REPLICA_STOPPED", Warn, "a replica has stopped",
		"Restart this gateway. If the replica stops again, move the data directory aside and start the gateway: it will fetch its replicas from the others.")
	ReplicaMissingRecords = define("REPLICA_MISSING_RECORDS", Warn, "no gateway has the records that a replica needs",
		"Restore an uplink: the replica resumes once the drain has passed these offsets. Skipping them also skips all earlier records: `cistern drain skip STREAM/PARTITION --to OFFSET`.")
	ConfigMismatch = define("CONFIG_MISMATCH", Warn, "a gateway's streams differ from the site's",
		"Until they agree, it deletes records only if both allow it. Fix the gateway's local config and restart it, or change the site config: `cistern config set stream.NAME.OPTION=VALUE`.")
	SiteConfigInherited = define("SITE_CONFIG_INHERITED", Warn, "a gateway has a site config that the others lack",
		"It predates this gateway's site, so it applies only here, and new gateways admit no clients. Run `cistern config edit` against this gateway and save, which applies it to all.")
	OptionsIgnored = define("OPTIONS_IGNORED", Warn, "the site config has options that this version does not know",
		"They have no effect. Remove each with `cistern config unset OPTION`, or with `cistern config edit` if it is in a list.")
	AuditIncomplete = define("AUDIT_INCOMPLETE", Warn, "the audit log is missing records",
		"Fix the reported error; the gateway keeps the records and retries automatically. They also appear in its regular log.")
	RepackFailing = define("REPACK_FAILING", Warn, "repacking is failing, so the disk holds a much smaller backlog",
		"Fix the reported error: free up space on the file system, correct the data directory's permissions, or replace the disk after I/O errors. The gateway retries automatically.")
	DiskNearlyFull = define("DISK_NEARLY_FULL", Warn, "the disk is running out of space",
		"Restore the uplink, or raise max_bytes in [storage]. Otherwise records will be rejected or dropped, depending on each stream's when_full.")
	UnderVoltage = define("UNDER_VOLTAGE", Warn, "the board's supply voltage is too low",
		"Use a power supply made for this board and a short cable, and unplug power-hungry USB devices. An SD card can lose data if it is written at low voltage.")
	DiskWorn = define("DISK_WORN", Warn, "the disk is almost worn out",
		"Order a replacement, preferably industrial grade; a longer commit_window reduces wear. docs/reference/limits.md shows how long SD cards last.")
	DiskWritesHigh = define("DISK_WRITES_HIGH", Warn, "disk writes exceed the daily budget",
		"Give streams a longer commit_window or fewer replicas, and check which other processes write to the disk. docs/reference/limits.md explains how to choose daily_write_budget.")
	BoardHot = define("BOARD_HOT", Warn, "the board is too hot",
		"Improve its ventilation, add a heat sink, or move it out of the sun. A hot board runs slower, and its flash wears faster.")
	BoardHardwareFailed = define("BOARD_HARDWARE_FAILED", Warn, "a board component is not working",
		"Compare [board] in the local config with the output of `cistern board`, and check that the gateway has permission to open the device. The gateway keeps running without the component.")
	UplinkDown = define("UPLINK_DOWN", Warn, "the upstream is unreachable",
		"Check the network link, and that the upstream is running. If it has never worked, check the address, certificates and password in the config section shown.")
	FallingBehind = define("FALLING_BEHIND", Warn, "the backlog keeps growing",
		"Records arrive faster than they are sent: remove the reported bottleneck, or publish less. Otherwise their latency keeps rising until the disk is full.")
	DailyBytesExhausted = define("DAILY_BYTES_EXHAUSTED", Warn, "the uplink's daily budget is used up",
		"Records stay in the backlog until midnight, local time. If this happens every day, raise daily_bytes in [uplink], or send less.")
	ScheduleClosed = define("SCHEDULE_CLOSED", Warn, "the uplink's schedule is too short",
		"Extend the hours of schedule in [uplink], or check that the uplink works during them.")
	DrainPaused = define("DRAIN_PAUSED", Warn, "the drain is paused",
		"Records are accumulating on disk. To send them: `cistern drain resume`.")
	DevicesRejected = define(problem.DevicesRejected, Warn, "devices are rejected",
		"Fix the device's credentials or TLS setup; the warning clears when it connects, or in ten minutes. If its password is lost, a new one locks out all who use the old one: `cistern user add USER`.")
	DevicesOffline = define("DEVICES_OFFLINE", Warn, "devices are offline",
		"Check their power and network; the warning clears when they reconnect, or after a week. If they are retired: `cistern dismiss`.")
	DevicesSilent = define("DEVICES_SILENT", Warn, "no messages are arriving",
		"Check that the devices are running and can reach the gateways; the warning clears with the next message. If they were stopped on purpose: `cistern dismiss`.")
	AccessRevoked = define(problem.AccessRevoked, Warn, "device credentials are no longer valid",
		"Unless you meant to lock these devices out, give them the new password or certificate. The warning clears after ten minutes.")
	UsersIgnored = define("USERS_IGNORED", Warn, "users can't log in: no operator has signed them",
		"Check that you know these users: a revoked operator or a disk thief may have changed them. If you do, sign them with `cistern user sign NAME`; otherwise rotate the site key.")
	UsersUnsigned = define("USERS_UNSIGNED", Warn, "users are not signed by an operator yet",
		"They predate the site's operators and can't log in at a new gateway. Sign them once: `cistern user sign`.")
	DevicesLimited = define(problem.DevicesLimited, Warn, "devices can't connect: a limit was reached",
		"Fix the reported cause. If an address is shown, check what is running there.")
	QuotaExceeded = define(problem.QuotaExceeded, Warn, "a device exceeds its quota",
		"Check the listed devices; other users and addresses are not affected. docs/reference/limits.md describes each limit and what to do about it.")
	ClientIDShared = define(problem.ClientIDShared, Warn, "two devices have the same client id",
		"Give each device a unique client id, or they will disconnect each other or miss commands. If a device has changed its user, run `cistern devices forget ID`.")
	SessionsNotStored = define("SESSIONS_NOT_STORED", Warn, "device sessions are not being stored",
		"These devices may miss messages while offline: bring any missing gateways back. If there are too many sessions, have clients that pick a new id on every start connect with clean start.")
	RetainedNotStored = define("RETAINED_NOT_STORED", Warn, "there is no space for retained messages",
		"Delete retained messages that are no longer needed (`mosquitto_pub -r -n -t TOPIC`), and have the device publish again. The warning clears a day after the last message that did not fit.")
	MessagesRejected = define(problem.MessagesRejected, Warn, "device messages are rejected",
		"Fix the reported cause; other messages are stored as usual. To see the latest rejected messages: `cistern tail --stream cistern.rejected --from beginning`.")
	SubscriptionsRejected = define(problem.SubscriptionsRejected, Warn, "device subscriptions are rejected",
		"Allow the device to read these topics in the ACL file, which is reloaded within seconds. Or fix its subscription.")
	KafkaRequestRejected = define(problem.KafkaRequestRejected, Warn, "a Kafka client sends an unsupported request",
		"Configure the client for Kafka 2.8 (in Telegraf, kafka_version = \"2.8.0\"). If the request is not supported in any version, disable the feature that sends it.")
	FileInvalid = define(problem.FileInvalid, Warn, "an ACL, certificate or password file has errors",
		"Fix the file, which is reloaded within seconds. Until then, the last valid ACL, certificate or password stays in use.")
	CertificateExpiring = define(problem.CertificateExpiring, Warn, "a listener's certificate expires soon",
		"Replace the files with the new certificate and its key. New connections use it immediately, and existing ones stay open.")
	CommandsNotRead = define("COMMANDS_NOT_READ", Warn, "commands are not being read from Kafka",
		"Fix the reported cause. Until then, the commands stay in Kafka and may expire.")
	CommandsStalled = define("COMMANDS_STALLED", Warn, "commands or their delivery receipts are stalled",
		"Commands need a majority of the gateways, and receipts need disk space. Resolve the warnings about those first; until then, commands may expire.")
	CommandsAwaitTime = define("COMMANDS_AWAIT_TIME", Warn, "commands are on hold because the time is unknown",
		"They may have expired, so they are not delivered. Restore the uplink, or set the clock: `sudo timedatectl set-ntp true`.")
	CommandsShared = define("COMMANDS_SHARED", Warn, "another site has the same name and receives the same commands",
		"Give each site a unique name with site in [gateway], or join the gateways into one site. `cistern fleet` lists them; the warning clears after an hour.")
	CommandsMissing = define("COMMANDS_MISSING", Warn, "commands may be missing",
		"Check the devices whose commands have no final receipt, and resend those commands if they are still needed. The warning clears after a day.")
	CommandsHeldBack = define("COMMANDS_HELD_BACK", Warn, "commands are held back because they may not be new",
		"This is expected for a new site, or a new or restored disk; otherwise another site has this name. Check the devices and resend what is still needed; the warning clears after a day.")
	CommandsRejected = define("COMMANDS_REJECTED", Warn, "commands are rejected",
		"Fix the sender, the device's subscription, or allow in [downlink]: see docs/guides/commands.md. The warning clears after an hour.")
	CommandsUndelivered = define("COMMANDS_UNDELIVERED", Warn, "commands expired or were not acknowledged",
		"Check the device and the uplink. A command whose state is unknown may have been executed; the warning clears after an hour.")
	SourceDown = define("SOURCE_DOWN", Warn, "nothing is being read from an external MQTT broker",
		"Check [[mqtt.source]] or the bridge, and the broker. The broker queues messages for this gateway up to its own limits.")
	SourceLoop = define("SOURCE_LOOP", Warn, "records may loop back from an external MQTT broker",
		"Set prefix in [uplink.mqtt] to topics that no [[mqtt.source]] reads, or list only command topics in topics.")
	BridgeLoop = define(problem.BridgeLoop, Warn, "a bridge is rejected: its messages would loop",
		"Remove the [[mqtt.source]] or the bridge, or give them topics that do not overlap. The warning clears ten minutes after the last attempt.")
	AnonymousListener = define("ANONYMOUS_LISTENER", Warn, "anyone on the network can publish",
		"Remove anonymous = true once every device has a user. To add one: `cistern user add USER`.")
	ClockUnset = define("CLOCK_UNSET", Warn, "the clock was never set",
		"Check with `timedatectl` that a time service is running; a battery-backed clock also helps. Once the clock is set, the timestamps of records that are still here are corrected.")
	ClockSkew = define("CLOCK_SKEW", Warn, "the clock differs from the upstream's",
		"Records that a topic rejects for their timestamp get the upstream's time, and keep the original in the cistern.time header. Set the clock: `sudo timedatectl set-ntp true`.")
	TimeZoneUnknown = define("TIME_ZONE_UNKNOWN", Warn, "the time zone is unknown",
		"Set TZ in the gateway's environment to a name from `timedatectl list-timezones`, and restart the gateway.")
	UplinkLosesLarge = define("UPLINK_LOSES_LARGE_PACKETS", Warn, "large packets are dropped on the uplink",
		"Lower the MTU of the modem's interface, or run `sysctl net.ipv4.tcp_mtu_probing=1`. Until then, the gateway sends small packets and tests large ones once a day.")
	WriteBudgetExhausted = define("WRITE_BUDGET_EXHAUSTED", Info, "acknowledgments are throttled by the write budget",
		"This reduces flash wear, because more records share a commit. For more throughput, have devices send several messages at a time, or raise daily_write_budget in [storage] (docs/reference/limits.md).")
	SiteConfigRollingOut = define("SITE_CONFIG_ROLLING_OUT", Info, "a new site config is being rolled out",
		"No action is needed. The change stays if the command that made it, or the site itself, commits it in time; otherwise the gateway rolls back to its previous config automatically.")
	SiteConfigRolledBack = define("SITE_CONFIG_ROLLED_BACK", Info, "the last site config change was rolled back",
		"The gateways are running with their previous config. Fix the reported cause; this note clears with the next change.")
	GatewayEvacuated = define("GATEWAY_EVACUATED", Info, "a gateway is evacuated: it leads no partitions",
		"It still holds its replicas and accepts records for the other gateways. To let it lead again: `cistern site evacuate NAME --undo`.")
	MDNSFailing = define("MDNS_FAILING", Info, "mDNS can't discover gateways",
		"Gateways that have connected before remember each other, and `cistern site join` does not need mDNS. To clear this note, set join or mdns = false in [site].")
	NoOperators = define("NO_OPERATORS", Info, "this site has no operators, so a stolen disk gives control of it",
		"Create your key on your workstation, and add the printed line to each gateway's local config: `cistern operator`.")
	LastCommitDiscarded = define("LAST_COMMIT_DISCARDED", Info, "the journal's last commit was unreadable at startup",
		"This is normal after a power cut: its messages were not acknowledged. Otherwise replace the disk, which may have lost acknowledged records; the note clears after a day.")
	UnderVoltageOnce = define("UNDER_VOLTAGE_ONCE", Info, "the board's supply voltage was too low at times",
		"Use a stronger power supply or a shorter cable. The note clears when the gateway restarts.")
	ClockUnsynced = define("CLOCK_UNSYNCED", Info, "the clock is not synchronized",
		"Check with `timedatectl` that a time service is running. If the time is wrong, the timestamps of records that are still here are corrected once the time is known.")
	NoUplinkConfigured = define("NO_UPLINK_CONFIGURED", Info, "no upstream is configured",
		"Set the upstream's address in [uplink.kafka] or [uplink.mqtt]: see docs/guides/upstream.md. By default, records are buffered until then, and new messages are rejected once the disk is full.")
	WebUIUnavailable = define("WEB_UI_UNAVAILABLE", Info, "the web UI is off because its port is taken",
		"Set http in [status] to another address, or to \"\" if you need neither the web UI nor /metrics, and restart the gateway. Messages are stored and drained as usual.")
	ReportsRejected = define("REPORTS_REJECTED", Info, "the upstream rejects the gateway's reports",
		"Allow them as shown so that `cistern fleet` lists this gateway, or set report = \"0s\" in [status]. Records are drained as usual.")
	TimestampsNotPreserved = define("TIMESTAMPS_NOT_PRESERVED", Info, "an upstream topic does not preserve all record timestamps",
		"After a long outage, records get a newer timestamp there and keep the original in the cistern.time header. The command shown prevents this.")
	TopicsCreated = define("TOPICS_CREATED", Info, "topics were created upstream",
		"Data topics have no time limit, so that old records keep their timestamps: set retention.bytes or retention.ms before the brokers' disks fill up. The note clears on restart.")
	UpstreamTooOld = define("UPSTREAM_TOO_OLD", Info, "the upstream Kafka lacks a feature that exactly-once needs",
		"Upgrade to Kafka 2.8 or later if you can. Or set mode = \"at_least_once\" in [uplink.kafka], and have consumers deduplicate by the cistern.id header.")
	UpstreamLimited = define("UPSTREAM_LIMITED", Info, "the upstream lacks features, so the gateway uses fallbacks",
		"This is usual with hosted services: see docs/guides/hosted.md. To see the cause and the effect of each fallback: `cistern drain`.")
	UpstreamMayDrop = define("UPSTREAM_MAY_DROP", Info, "the upstream broker may drop records that it has acknowledged",
		"Check that its ACL grants this gateway all topics under the prefix. Have subscribers use persistent sessions.")
)

// Warning codes grouped by their effect on messages.
var (
	// LossCodes mean that acknowledged messages were lost.
	LossCodes = []Code{RecordsLost, RecordsDropped}
	// RiskCodes mean that acknowledged messages may be lost.
	RiskCodes = []Code{RecordsDiscarded, RepairPending, AssertionFailed, DataInMemory, DataInContainer, DiskUnreadable, JournalIncomplete}
	// RejectionCodes mean that a gateway does not acknowledge messages.
	RejectionCodes = []Code{PartitionOpenFailed, StoreFailed, DiskFull, MessagesUnacked, SiteForming, GatewayRemoved, CertificateUnusable}
	// UnavailableCodes mean that acknowledged messages may exist only on gateways that are offline.
	UnavailableCodes = []Code{SiteNoQuorum, PartitionLeaderless, ReplicaMissingRecords}
	// IntakeCodes mean that some devices can't publish or receive messages.
	IntakeCodes = slices.Concat([]Code{SourceDown, MessagesMissed, VIPUnassigned, VIPConflict}, AbsenceCodes, DeviceCodes)
	// AbsenceCodes mean that devices have stopped. They describe the whole site, whichever gateway reports them.
	AbsenceCodes = []Code{DevicesOffline, DevicesSilent}
	// UplinkCodes mean that records are delayed on their way upstream.
	UplinkCodes = []Code{DrainStopped, DeadLettersQueued, OrphansUndrained, UplinkDown, FallingBehind, DailyBytesExhausted, ScheduleClosed, DrainPaused}
)

// DeviceCodes are the kinds of problem.Problem that name devices.
var DeviceCodes = []Code{DevicesRejected, AccessRevoked, DevicesLimited, QuotaExceeded, ClientIDShared, MessagesRejected, SubscriptionsRejected, BridgeLoop, KafkaRequestRejected}
