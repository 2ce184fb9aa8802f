package api

import (
	"slices"

	"cistern/bridge/problem"
)

// Severity is the urgency of a warning.
type Severity string

// Severities.
const (
	Info    Severity = "info"    // nothing has to be done
	Warn    Severity = "warning" // the gateway works, but an operator should act
	Failing Severity = "error"   // records are not accepted, or not drained although the centre answers; /health answers 503
)

// Code identifies a warning. It never changes, so that scripts and alerts can rely on it.
type Code string

// Warning describes a fault that a gateway can detect. Title is the fault in a few words, since it may be the first line of the
// page. Advice is its cure. If the advice ends with a colon and a command, the page offers to copy that command. There NAME stands
// for the gateway with the fault, and USER for Subject.User.
type Warning struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	Title    string   `json:"title"`
	Hint     string   `json:"hint"`
}

// Warnings has all warnings, worst first. That is the order of their definitions below.
var Warnings []Warning

func define(code Code, severity Severity, title, advice string) Code {
	Warnings = append(Warnings, Warning{code, severity, title, advice})
	return code
}

// Warning returns the warning with the code c, which has to be known.
func (c Code) Warning() Warning { return Warnings[c.Rank()] }

// Rank returns the index of c in Warnings, or -1 for a code of another version.
func (c Code) Rank() int {
	return slices.IndexFunc(Warnings, func(w Warning) bool { return w.Code == c })
}

// IsDismissible reports whether the warning is about a past event, and stays until an operator dismisses it.
func (c Code) IsDismissible() bool {
	return slices.Contains([]Code{RecordsDiscarded, RecordsLost, RecordsDropped, JournalIncomplete, DiskDamaged, PossibleDuplicates, DuplicateCheckFailed,
		TimestampsReplaced}, c)
}

// Codes of all warnings.
var (
	StoreFailed = define("STORE_FAILED", Failing, "a write to the card has failed",
		"Replace the card if this lasts or comes again; the kernel's log has the errors. No record is confirmed until the end of the journal can be read back, which the gateway tries every few seconds.")
	DiskFull = define("DISK_FULL", Failing, "the card is full",
		"Bring the uplink back, or raise max_bytes in [storage] if the card has room; devices send their messages again. Leave the card in: it has the waiting records.")
	MessagesUnacked = define("MESSAGES_UNACKED", Failing, "devices get no confirmation",
		"Bring back the gateways that are named, or correct the reason. Until then the messages wait in memory, and devices send them again.")
	PartitionOpenFailed = define("PARTITION_OPEN_FAILED", Failing, "a partition can't be opened, and accepts no records",
		"Fix the error that is shown; the gateway retries by itself. After I/O errors, check the disk's contacts and power.")
	SiteNoQuorum = define("SITE_NO_QUORUM", Failing, "the site has no majority",
		"Bring gateways back, or the network between them: until then, the site may confirm and send nothing. If they are gone for good, run `cistern site remove` with their names.")
	DrainStopped = define("DRAIN_STOPPED", Failing, "the drain of a partition has stopped",
		"Correct the reason that is named: the drain then goes on by itself. Until then the records are waiting on flash, and other partitions go on.")
	PartitionLeaderless = define("PARTITION_LEADERLESS", Failing, "a partition has no leader",
		"Bring back the gateway or disk that is named: it may have records that no other gateway has. If it is gone for good, or its log was orphaned, run: `cistern partitions elect --unclean`.")
	RepairPending = define("REPAIR_PENDING", Failing, "a card lost records, which are not restored yet",
		"The drain of these partitions waits for the records. To drain without them: `cistern drain skip STREAM/PARTITION --to OFFSET`, with the offset after the last lost record.")
	SiteForming = define("SITE_FORMING", Failing, "the site is not formed yet",
		"Correct the reason, if one is named. A new site forms when bootstrap_expect gateways are in touch: start them with the same cistern.toml and key, or add them with `cistern site invite` here.")
	NameConflict = define("NAME_CONFLICT", Failing, "two gateways have the same name",
		"Give one of them another name, and restart it: `sudo hostnamectl set-hostname gateway-2`, then `sudo systemctl restart --no-block cistern`. Or set name in [gateway] of its gateway.toml.")
	GatewayRemoved = define("GATEWAY_REMOVED", Failing, "a gateway was removed from the site",
		"Switch it off, or let it join again with its records: stop it, run `cistern site remove` on it, and start it. Until then its devices have to use another gateway.")
	CertificateUnusable = define(problem.CertificateUnusable, Failing, "the certificate for devices can't be used",
		"Replace the files that cert_file and key_file name by a valid certificate and its key. The gateway uses them at once.")
	AssertionFailed = define("ASSERTION_FAILED", Warn, "Cistern found a fault in itself",
		"Records may be lost, or arrive twice; the warning ends with a restart. Send a bug report with a file from each gateway of the site: `cistern bundle`.")
	DataInMemory = define("DATA_IN_MEMORY", Warn, "the data folder is in memory",
		"A power cut deletes its records: put it on a card or disk, with data in [gateway]. On a Raspberry Pi, switch the overlay off and reboot: `sudo raspi-config nonint disable_overlayfs`.")
	DataInContainer = define("DATA_IN_CONTAINER", Warn, "the data folder is in a container",
		"It is deleted with the container: start that with a volume, such as `-v cistern:/data`. Remove this container only when `cistern status` shows that no records are waiting.")
	GatewayDown = define("GATEWAY_DOWN", Warn, "a gateway is down",
		"Check its power, its card and its network; its devices have to use the other gateways. If it is broken, start a new one under its name, with a code from: `cistern site invite`.")
	LinkBroken = define("LINK_BROKEN", Warn, "gateways can't connect to each other",
		"Allow TCP to the address that is named, in both directions. If large packets vanish, correct the MTU of the tunnel or router, and let ICMP pass.")
	LargePacketsLost = define("LARGE_PACKETS_LOST", Warn, "large packets vanish between gateways",
		"Correct the MTU of the tunnel or router between them, and let ICMP pass. Until then the gateways send small packets, which is slower.")
	VIPUnassigned = define("VIP_UNASSIGNED", Warn, "no gateway holds the site's address",
		"Correct the reason that is named. The address needs more than half of the voters, in touch by UDP, and no other machine may have it.")
	VIPConflict = define("VIP_CONFLICT", Warn, "another machine uses the site's virtual IP",
		"Find the machine with this hardware address, and turn it off or give it another IP address. Until then devices may send their messages to it instead of the site.")
	VIPUnusable = define("VIP_UNUSABLE", Warn, "a gateway can't hold the site's address",
		"Correct the reason that is named. Until then only the other gateways can hold it: see docs/devices.md.")
	LinkSlow = define("LINK_SLOW", Warn, "gateways are too far apart for one site",
		"Check whether other traffic fills this link, or give each place a site of its own. With round trips above 0.5 s replicas fall out of sync, and devices wait long or get no confirmation.")
	UDPBlocked = define("UDP_BLOCKED", Warn, "UDP does not pass between gateways",
		"Allow UDP to the port of gossip in [site], in both directions. Until then the gateways use TCP instead, which takes more packets and notices a failure later.")
	DiskFailing = define("DISK_FAILING", Warn, "the card is worn out or refuses writes",
		"Replace it now: stop the gateway and copy its data folder to a new card. On a site, remove the gateway instead, and let it join again with an empty card.")
	DiskUnreadable = define("DISK_UNREADABLE", Warn, "the disk fails to read records",
		"Check the disk's contacts and power; readers wait and retry. If a sector stays bad, copy the disk with ddrescue, or drain without its records: `cistern drain skip STREAM/PARTITION --to OFFSET`.")
	RecordsDiscarded = define("RECORDS_DISCARDED", Warn, "the site continued without a gateway's disk",
		"If a missing disk still works, start a gateway with it but without [site]: that drains its records. This warning stays until you dismiss it: `cistern dismiss`.")
	RecordsLost = define("RECORDS_LOST", Warn, "a card lost confirmed records",
		"No other gateway has these records; replace the disk, which may lose more. This warning stays until you dismiss it: `cistern dismiss`.")
	RecordsRepaired = define("RECORDS_REPAIRED", Warn, "a card lost records, which were restored",
		"No record is missing, but replace the card if `cistern check` shows more damage. The warning ends with a restart.")
	RecordsDropped = define("RECORDS_DROPPED", Warn, "records were dropped to make room",
		"Raise max_bytes in [storage], or bring the uplink back sooner. This warning stays until you dismiss it: `cistern dismiss`.")
	JournalIncomplete = define("JOURNAL_INCOMPLETE", Warn, "the journal may be incomplete",
		"No missing record is known; unless files were deleted or restored by hand, replace the disk. This warning stays until you dismiss it: `cistern dismiss`.")
	DiskDamaged = define("DISK_DAMAGED", Warn, "a disk lost data that it had flushed",
		"The gateway fetches missing records from the other replicas. Unless files were deleted or restored by hand, replace the disk; the warning ends after a day.")
	DuplicateCheckFailed = define("DUPLICATE_CHECK_FAILED", Warn, "a check for duplicates has failed, so records may arrive twice",
		"Fix the error that is shown, and check whether consumers got records of that time twice. This warning stays until you dismiss it: `cistern dismiss`.")
	StateLost = define("STATE_LOST", Warn, "sessions, users, retained messages or offsets may be missing",
		"Check what is named, and create or publish it again. If the disk has lost it, replace the disk; the warning ends after a day.")
	MessagesMissed = define("MESSAGES_MISSED", Warn, "messages have not reached a subscriber or this gateway",
		"Fix the reason that is shown. If retention deleted records before subscribers got them, give the stream a longer one, or the disk more room; the warning ends after a day.")
	TaskFailed = define("TASK_FAILED", Warn, "a background task has failed",
		"Fix the error that is shown, and restart the gateway. Otherwise the warning ends a day after the last failure.")
	PossibleDuplicates = define("POSSIBLE_DUPLICATES", Warn, "records may have arrived twice or out of order",
		"Tell the consumers of these streams, if that matters to them; docs/guarantees.md has the causes. This warning stays until you dismiss it: `cistern dismiss`.")
	DeadLettersQueued = define("DEAD_LETTERS", Warn, "records are in quarantine",
		"`cistern tail --stream cistern.dlq --from beginning` shows them; `cistern drain skip cistern.dlq --to end` deletes them. Correct the reason, and send them again: `cistern drain retry`.")
	TimeLimitNear = define("TIME_LIMIT_NEAR", Warn, "waiting records are almost too old for the centre",
		"Bring the uplink back, or let the topic take older records. Records that are too old get a newer timestamp, and keep their own in the header cistern.time.")
	TimestampsReplaced = define("TIMESTAMPS_REPLACED", Warn, "records have arrived with new timestamps",
		"Their own are in the header cistern.time; `cistern check` shows which topic setting to change, unless the clock was wrong. This warning stays until you dismiss it: `cistern dismiss`.")
	GatewayBehind = define("GATEWAY_BEHIND", Warn, "a gateway's data about the site is out of date",
		"Correct the reason that is named. Until then this gateway does not count towards the site's majority.")
	SiteKeyMismatch = define("SITE_KEY_MISMATCH", Warn, "a gateway has another site key",
		"Copy the key file of one gateway to all of its site, and restart those that had another key. A gateway that is not yours may have a stolen card: see docs/secure.md.")
	SiteConflict = define("SITE_CONFLICT", Warn, "two sites have the same key",
		"Move the gateways of one site to the other: stop them, run `cistern site remove` on each, and start them. Or give one site a key of its own.")
	OrphansUndrained = define("ORPHANS_UNDRAINED", Warn, "records of an earlier site have no uplink to the centre",
		"Configure an [uplink] here, or move the records into the site: `cistern export --move --stream NAME --out DIR` with the long name that is shown, then `cistern import DIR`.")
	DiskSlow = define("DISK_SLOW", Warn, "a card needs seconds for a flush",
		"Replace the card if this lasts, and check that nothing else writes much to it. On a site, stop its gateway until then: devices use the others.")
	GatewayUnregistered = define("GATEWAY_UNREGISTERED", Warn, "a gateway is not registered with the site",
		"Correct the reason that is named. Until the gateway is registered, it keeps no replicas and leads no partition.")
	GatewayFenced = define("GATEWAY_FENCED", Warn, "the site takes a running gateway for dead",
		"If this lasts, check the network between the gateways: UDP and TCP to gossip in [site], TCP to listen. While this lasts, the gateway leads no partition.")
	RecordsParked = define("RECORDS_PARKED", Warn, "records are waiting for another gateway",
		"Bring back the gateways that are named: then the leader gets the records in order. They are confirmed, and on flash.")
	OrphansUnreplicated = define("ORPHANS_UNREPLICATED", Warn, "orphaned records have only one copy",
		"Keep this disk until its records from before it joined the site, or from before an election, are replicated or drained. If this lasts, check that the other gateways are up and have free space.")
	UnderReplicated = define("UNDER_REPLICATED", Warn, "replicas are out of sync",
		"Bring back the gateways that are named. If one more fails until then, devices may get no confirmation, and records may be lost.")
	ReplicaStopped = define("REPLICA_STOPPED", Warn, "a replica has stopped",
		"Restart this gateway. If the replica stops again, move the data folder away and start: the gateway fetches its replicas from the others.")
	ReplicaMissingRecords = define("REPLICA_MISSING_RECORDS", Warn, "no gateway has the records that a replica needs",
		"Bring an uplink back: the replica goes on when the drain has passed these offsets. Skipping them also skips all earlier records: `cistern drain skip STREAM/PARTITION --to OFFSET`.")
	ConfigMismatch = define("CONFIG_MISMATCH", Warn, "a gateway's streams differ from the site's",
		"Until they agree, it deletes records only if both allow it. Correct the gateway's file and restart it, or change the site's options: `cistern config set stream.NAME.OPTION=VALUE`.")
	SiteConfigRejected = define("SITE_CONFIG_REJECTED", Warn, "a gateway can't use the site's settings",
		"Correct the reason with `cistern config set`, or in this gateway's file or environment and restart it. Until then it runs with its former settings and ACL.")
	SiteConfigInherited = define("SITE_CONFIG_INHERITED", Warn, "a gateway has a site config that the others lack",
		"It is from before this gateway's site. Run `cistern config edit` at this gateway, and save: that gives the result to all gateways.")
	OptionsIgnored = define("OPTIONS_IGNORED", Warn, "the site config has options that this version does not know",
		"They have no effect. Remove each with `cistern config unset OPTION`, or with `cistern config edit` if it is in a list.")
	AuditIncomplete = define("AUDIT_INCOMPLETE", Warn, "the audit log lacks records",
		"Fix the error that is shown; the gateway keeps the records and retries by itself. Its log has them too.")
	RepackFailing = define("REPACK_FAILING", Warn, "repacking fails, so the disk holds a much shorter backlog",
		"Fix the error that is shown: free up space on the file system, correct the data directory's permissions, or replace the disk after I/O errors. The gateway retries by itself.")
	DiskNearlyFull = define("DISK_NEARLY_FULL", Warn, "the disk is running out of space",
		"Bring the uplink back, or raise max_bytes in [storage]. Otherwise records will be refused or dropped, depending on each stream's when_full.")
	UnderVoltage = define("UNDER_VOLTAGE", Warn, "the board's supply voltage is too low",
		"Use a power supply made for this board and a short cable, and unplug USB devices that need much power. A card that is written at low voltage can lose its data.")
	DiskWorn = define("DISK_WORN", Warn, "the card is almost worn out",
		"Order a new one, an industrial one if this one was not; a longer commit_window makes it last. docs/limits.md shows how long cards last.")
	DiskWritesHigh = define("DISK_WRITES_HIGH", Warn, "more is written to the card than its daily budget",
		"Give streams a longer commit_window or fewer replicas, and check which other programs write to the card. docs/limits.md helps to choose daily_write_budget.")
	BoardHot = define("BOARD_HOT", Warn, "the board is too hot",
		"Give it air or a heat sink, or move it out of the sun. A hot board is slower, and its flash ages faster.")
	BoardHardwareFailed = define("BOARD_HARDWARE_FAILED", Warn, "a part of the board does not work",
		"Compare [board] in the configuration with the output of `cistern board`, and check that the gateway may open the device. The gateway runs without that part.")
	UplinkDown = define("UPLINK_DOWN", Warn, "the centre can't be reached",
		"Check the line to the centre, and that the centre runs. If it has never worked, check the address, certificates and password in the section that is named.")
	FallingBehind = define("FALLING_BEHIND", Warn, "the backlog keeps growing",
		"Records arrive faster than they are sent: remove the bottleneck that is named, or publish less. Otherwise they arrive later and later, until the disk is full.")
	DailyBytesExhausted = define("DAILY_BYTES_EXHAUSTED", Warn, "the daily budget of the uplink is used up",
		"Records are waiting until the day ends, by local time. If this happens every day, raise daily_bytes in [uplink], or send less.")
	ScheduleClosed = define("SCHEDULE_CLOSED", Warn, "the uplink's schedule is too short",
		"Give schedule in [uplink] longer hours, or check that the uplink works during them.")
	DrainPaused = define("DRAIN_PAUSED", Warn, "the drain is paused",
		"Records are waiting on flash. To send them: `cistern drain resume`.")
	DevicesRejected = define(problem.DevicesRejected, Warn, "devices are refused",
		"Correct the device's login or TLS settings; the warning ends when it connects, or after ten minutes. If its password is lost, a new one locks out all that use the old one: `cistern user add USER`.")
	AccessRevoked = define(problem.AccessRevoked, Warn, "devices lost their login",
		"Unless you have locked them out, give them the new password or certificate. The warning ends after ten minutes.")
	UsersIgnored = define("USERS_IGNORED", Warn, "users can't log in: no operator has signed them",
		"Check that these users are yours: somebody may have added them with a stolen card. If they are, `cistern user sign NAME` signs them; otherwise change the site's key.")
	UsersUnsigned = define("USERS_UNSIGNED", Warn, "users are not signed by an operator yet",
		"They are older than the site's operators, and can't log in at a new gateway. Sign them once: `cistern user sign`.")
	DevicesLimited = define(problem.DevicesLimited, Warn, "devices can't connect: a limit is reached",
		"Correct the reason that is named. If an address is named, check what runs there.")
	QuotaExceeded = define(problem.QuotaExceeded, Warn, "a device takes more than its share",
		"Check the devices that are named; other users and addresses are not affected. docs/limits.md has each limit and its cure.")
	ClientIDShared = define(problem.ClientIDShared, Warn, "two devices have the same client id",
		"Give each device a client id of its own, or they disconnect each other or miss commands. If a device has changed its user, run `cistern devices forget ID`.")
	SessionsNotStored = define("SESSIONS_NOT_STORED", Warn, "sessions of devices are not kept",
		"These devices may miss messages while they are away: bring missing gateways back. If there are too many sessions, let clients that use a new id at each start connect with clean start.")
	RetainedNotStored = define("RETAINED_NOT_STORED", Warn, "there is no room for retained messages",
		"Delete retained messages that nobody needs (`mosquitto_pub -r -n -t TOPIC`), and let the device publish again. The warning ends a day after the last message without room.")
	MessagesRejected = define(problem.MessagesRejected, Warn, "messages of devices are refused",
		"Correct the reason that is named; other messages are stored. To see the latest refused messages: `cistern tail --stream cistern.rejected --from beginning`.")
	SubscriptionsRejected = define(problem.SubscriptionsRejected, Warn, "subscriptions of devices are refused",
		"Allow the device to read these topics in the file of access rules, which is read again within seconds. Or correct its subscription.")
	KafkaRequestRejected = define(problem.KafkaRequestRejected, Warn, "a Kafka client sends an unsupported request",
		"Set the client to Kafka 2.8: in Telegraf kafka_version = \"2.8.0\". If the request is not supported in any version, switch off the feature that sends it.")
	FileInvalid = define(problem.FileInvalid, Warn, "a file of rules, certificates or passwords has errors",
		"Correct the file, which is read again within seconds. Until then the last valid ACL, certificate or password stays in use.")
	CertificateExpiring = define(problem.CertificateExpiring, Warn, "a listener's certificate expires soon",
		"Replace the files by the new certificate and its key. New connections use it at once, and open ones stay.")
	CommandsNotRead = define("COMMANDS_NOT_READ", Warn, "commands are not read from Kafka",
		"Correct the reason that is named. Until then the commands wait in Kafka, and may expire.")
	CommandsStalled = define("COMMANDS_STALLED", Warn, "commands or their receipts are held up",
		"Commands need a majority of the gateways, and receipts need room on disk. Correct the other warnings about these; until then commands may expire.")
	CommandsAwaitTime = define("COMMANDS_AWAIT_TIME", Warn, "commands wait, since the time is not known",
		"They may have expired, so no device gets them. Bring the uplink back, or set the clock: `sudo timedatectl set-ntp true`.")
	CommandsShared = define("COMMANDS_SHARED", Warn, "another site has the same name, and gets the same commands",
		"Give each site its own name with site in [gateway], or join the gateways into one site. `cistern fleet` lists them; the warning ends after an hour.")
	CommandsMissing = define("COMMANDS_MISSING", Warn, "commands may be missing",
		"Check the devices of commands that have no final receipt, and send these again if they are still needed. The warning ends after a day.")
	CommandsHeldBack = define("COMMANDS_HELD_BACK", Warn, "commands are held back, since they may not be new",
		"That is expected at a new site, or with a new or restored disk; otherwise another site has this name. Check the devices, and send again what is still needed; the warning ends after a day.")
	CommandsRejected = define("COMMANDS_REJECTED", Warn, "commands are rejected",
		"Correct the sender, the device's subscription, or allow in [downlink]: see docs/commands.md. The warning ends after an hour.")
	CommandsUndelivered = define("COMMANDS_UNDELIVERED", Warn, "commands have expired, or were not acknowledged",
		"Check the device and the uplink. A command in the state unknown may have been carried out; the warning ends after an hour.")
	SourceDown = define("SOURCE_DOWN", Warn, "nothing is read from an external MQTT broker",
		"Check [[mqtt.source]] or the bridge, and the broker. It keeps messages for this gateway up to its own limits.")
	SourceLoop = define("SOURCE_LOOP", Warn, "records may come back from an external MQTT broker",
		"Set prefix in [uplink.mqtt] to topics that no [[mqtt.source]] reads, or name only the topics of commands in topics.")
	BridgeLoop = define(problem.BridgeLoop, Warn, "a bridge is refused: its messages would circle",
		"Remove the [[mqtt.source]] or the bridge, or give them topics that do not overlap. The warning ends ten minutes after the last attempt.")
	AnonymousListener = define("ANONYMOUS_LISTENER", Warn, "anybody on the network may publish",
		"Remove anonymous = true when each device has a user. To add one: `cistern user add USER`.")
	ClockUnset = define("CLOCK_UNSET", Warn, "the clock was never set",
		"Check with `timedatectl` that a time service runs; a clock with a battery helps, too. When the clock is set, records that are still here get their right times.")
	ClockSkew = define("CLOCK_SKEW", Warn, "the clock differs from that of the centre",
		"Records that a topic refuses for their time get the centre's time, and their own in the header cistern.time. Set the clock: `sudo timedatectl set-ntp true`.")
	TimeZoneUnknown = define("TIME_ZONE_UNKNOWN", Warn, "the time zone is not known",
		"Set TZ in the gateway's environment to a name from `timedatectl list-timezones`, and restart the gateway.")
	UplinkLosesLarge = define("UPLINK_LOSES_LARGE_PACKETS", Warn, "large packets vanish on the way to the centre",
		"Lower the MTU of the modem's interface, or use `sysctl net.ipv4.tcp_mtu_probing=1`. Until then the gateway sends small packets, and tests large ones once a day.")
	UpgradeRolledBack = define("UPGRADE_ROLLED_BACK", Warn, "the last update failed and was rolled back",
		"Correct the reason that is named, and apply the update again or another one. The gateway runs its former version without faults.")
	WriteBudgetExhausted = define("WRITE_BUDGET_EXHAUSTED", Info, "confirmations wait for the write budget",
		"This makes the card last: more records share a commit. For more speed, let devices send several messages at once, or raise daily_write_budget in [storage] (docs/limits.md).")
	UpgradeInProgress = define("UPGRADE_IN_PROGRESS", Info, "an update is on trial",
		"There is nothing to do. The update stays if the gateway is back in its site in time; otherwise the gateway returns to its former version by itself.")
	SiteConfigRollingOut = define("SITE_CONFIG_ROLLING_OUT", Info, "new settings are on trial",
		"There is nothing to do. They stay if the command that has changed them, or the site itself, can confirm them in time; otherwise the gateway returns to its former settings by itself.")
	SiteConfigRolledBack = define("SITE_CONFIG_ROLLED_BACK", Info, "the last change of the site's settings was taken back",
		"The gateways run with their former settings. Correct the reason that is named; this note ends with the next change.")
	GatewayEvacuated = define("GATEWAY_EVACUATED", Info, "a gateway is evacuated: it leads no partition",
		"It still keeps its replicas, and takes records for the other gateways. To let it lead again: `cistern site evacuate NAME --undo`.")
	MDNSFailing = define("MDNS_FAILING", Info, "mDNS can't search for gateways",
		"Gateways that have been in touch remember each other, and `cistern site join` needs no mDNS. This note ends with join, or with mdns = false in [site].")
	NoOperators = define("NO_OPERATORS", Info, "this site has no operators, so the thief of a card could operate it",
		"Make your key, and add the line that is printed to the configuration of each gateway: `cistern operator`.")
	LastCommitDiscarded = define("LAST_COMMIT_DISCARDED", Info, "the journal's last commit was unreadable at startup",
		"This is normal after a power cut: its messages were not acknowledged. Without one, replace the disk, which may have lost acknowledged records; the note ends after a day.")
	UnderVoltageOnce = define("UNDER_VOLTAGE_ONCE", Info, "the board's supply voltage was too low at times",
		"Use a stronger power supply or a shorter cable. The note ends with a restart of the gateway.")
	ClockUnsynced = define("CLOCK_UNSYNCED", Info, "the clock is not synchronised",
		"Check with `timedatectl` that a time service runs. If the time is wrong, records that are still here get their right times when the clock is set.")
	NoUplinkConfigured = define("NO_UPLINK_CONFIGURED", Info, "no centre is configured",
		"Set the address of the centre in [uplink.kafka] or [uplink.mqtt]: see docs/upstream.md. By default records are waiting until then, and new messages are refused when flash is full.")
	ReportsRejected = define("REPORTS_REJECTED", Info, "the centre does not take the gateway's reports",
		"Allow them as shown, so that `cistern fleet` has this gateway; or set report = \"0s\" in [status]. Records are drained as usual.")
	TimestampsNotPreserved = define("TIMESTAMPS_NOT_PRESERVED", Info, "a topic at the centre does not keep the timestamps of all records",
		"After a longer outage, records get a newer timestamp there, and keep their own in the header cistern.time. The command that is shown changes that.")
	TopicsCreated = define("TOPICS_CREATED", Info, "topics were created at the centre",
		"Topics for records keep them without a time limit, so that old ones keep their timestamps: set retention.bytes or retention.ms before the brokers' disks fill up. The note ends with a restart.")
	UpstreamTooOld = define("UPSTREAM_TOO_OLD", Info, "the upstream Kafka lacks a feature that exactly-once needs",
		"Upgrade to Kafka 2.8 or later if you can. Or set mode = \"at_least_once\" in [uplink.kafka], and let consumers drop duplicates by the header cistern.id.")
	UpstreamLimited = define("UPSTREAM_LIMITED", Info, "the upstream lacks features, so the gateway uses fallbacks",
		"This is usual with hosted services: see docs/hosted.md. To see the cause and the effect of each fallback: `cistern drain`.")
	UpstreamMayDrop = define("UPSTREAM_MAY_DROP", Info, "the central broker may drop records that it has confirmed",
		"Check that its access list allows this gateway all topics below the prefix. Let readers subscribe with persistent sessions.")
)

// Warnings by their effect on messages.
var (
	// LossCodes: confirmed messages are lost.
	LossCodes = []Code{RecordsLost, RecordsDropped}
	// RiskCodes: confirmed messages may be lost.
	RiskCodes = []Code{RecordsDiscarded, RepairPending, AssertionFailed, DataInMemory, DataInContainer, DiskUnreadable, JournalIncomplete}
	// RejectionCodes: a gateway confirms no messages.
	RejectionCodes = []Code{PartitionOpenFailed, StoreFailed, DiskFull, MessagesUnacked, SiteForming, GatewayRemoved, CertificateUnusable}
	// OutOfReachCodes: confirmed messages may be only on gateways that are away.
	OutOfReachCodes = []Code{SiteNoQuorum, PartitionLeaderless, ReplicaMissingRecords}
	// IntakeCodes: some devices can't deliver or receive their messages.
	IntakeCodes = append([]Code{SourceDown, MessagesMissed, VIPUnassigned, VIPConflict}, DeviceCodes...)
	// UplinkCodes: records are held up on their way to the centre.
	UplinkCodes = []Code{DrainStopped, DeadLettersQueued, OrphansUndrained, UplinkDown, FallingBehind, DailyBytesExhausted, ScheduleClosed, DrainPaused}
)

// DeviceCodes are the kinds of problem.Problem that name devices.
var DeviceCodes = []Code{DevicesRejected, AccessRevoked, DevicesLimited, QuotaExceeded, ClientIDShared, MessagesRejected, SubscriptionsRejected, BridgeLoop, KafkaRequestRejected}
