package status

import (
	"slices"

	"cistern/bridge/mqtt"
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

// Warning describes a fault that a gateway can detect. Title is the fault, Advice its cure.
type Warning struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	Title    string   `json:"title"`
	Advice   string   `json:"advice"`
}

// Warnings has all warnings, worst first. That is the order of their definitions below.
var Warnings []Warning

func define(code Code, severity Severity, title, advice string) Code {
	Warnings = append(Warnings, Warning{code, severity, title, advice})
	return code
}

// Warning returns the warning with the code c.
func (c Code) Warning() Warning {
	return Warnings[slices.IndexFunc(Warnings, func(w Warning) bool { return w.Code == c })]
}

// Codes of all warnings.
var (
	StoreLatched = define("STORE_LATCHED", Failing, "the journal stopped after a failed write",
		"Replace the card if this lasts or comes again; the kernel's log has the errors. No record is confirmed until the end of the journal can be read back, which the gateway tries every few seconds.")
	DiskFullRefusing = define("DISK_FULL_REFUSING", Failing, "flash is full and records are refused",
		"Bring the uplink back, raise max_bytes in [storage], or set when_full = \"drop_oldest\" on streams that may lose old records. Devices send their messages again meanwhile.")
	MessagesUnconfirmed = define("MESSAGES_UNCONFIRMED", Failing, "devices get no confirmation for their messages",
		"Bring back the gateways that are named, or correct the reason. Until then the messages wait in memory, and devices send them again.")
	SiteNoQuorum = define("SITE_NO_QUORUM", Failing, "the site has no majority",
		"Bring gateways back, or the network between them; if a majority is gone for good, run `cistern site recover`. Until then, streams may confirm and drain nothing.")
	DrainStopped = define("DRAIN_STOPPED", Failing, "records don't reach the centre, although it answers",
		"Correct the reason that is named: the drain then goes on by itself. Until then the records stay on flash, and other partitions are drained.")
	PartitionLeaderless = define("PARTITION_LEADERLESS", Failing, "a partition has no leader",
		"Bring back the gateway or card that is named: it may have records that no other gateway has. If it is gone for good, `cistern partitions elect --unclean` gives these records up.")
	MendingWaits = define("MENDING_WAITS", Failing, "flash lost records, and they are not restored yet",
		"The drain of these partitions waits for the records. To drain without them: `cistern drain skip STREAM/PARTITION --to OFFSET`, with the offset after the last lost record.")
	SiteForming = define("SITE_FORMING", Failing, "this gateway waits for its site: devices can't connect",
		"Correct the reason, if one is named. A new site forms when bootstrap_expect gateways are in touch: start them with the same cistern.toml and key, or add them with `cistern site invite` here.")
	NameConflict = define("NAME_CONFLICT", Failing, "another gateway of the site has this gateway's name",
		"Give one of them another name, and restart it: `sudo hostnamectl set-hostname gateway-2`, then `sudo systemctl restart --no-block cistern`. Or set name in [gateway] of its gateway.toml.")
	GatewayRemoved = define("GATEWAY_REMOVED", Failing, "this gateway was removed from the site",
		"Switch it off, or let it join again with its records: stop it, run `cistern site forget` and start it. Until then devices can't connect to it, and have to use another gateway.")
	CertificateUnusable = define(mqtt.CertificateUnusable, Failing, "devices can't connect with TLS: a listener's certificate can't be used",
		"Replace the files that cert_file and key_file name by a valid certificate and its key. The gateway uses them at once.")
	AssertionFailed = define("ASSERTION_FAILED", Warn, "Cistern found a fault in itself: records may be lost, or arrive twice",
		"Run `cistern bundle` on each gateway of the site, and send the files with a bug report: docs/monitor.md. The warning ends with a restart.")
	DataInMemory = define("DATA_IN_MEMORY", Warn, "the data folder is in memory, and a power cut deletes its records",
		"Put the data folder on a card or disk: mount one there, or change data in [gateway]. On a Raspberry Pi, switch the overlay file system off: `sudo raspi-config nonint disable_overlayfs`, and reboot.")
	DataInContainer = define("DATA_IN_CONTAINER", Warn, "the data folder is in a container, and is deleted with it",
		"Start the container with a volume for the data folder, such as `-v cistern:/data`. Wait until `cistern status` shows no backlog before you remove this container.")
	GatewayDead = define("GATEWAY_DEAD", Warn, "a gateway is dead: the others of its site can't reach it",
		"Check its power, its card and its network. Its devices have to use the other gateways until then.")
	LinkBroken = define("LINK_BROKEN", Warn, "a gateway is alive, but others can't connect to its site port",
		"Allow TCP to the address that is named, in both directions. If large packets vanish, correct the MTU of the tunnel or router, and let ICMP pass.")
	LargePacketsLost = define("LARGE_PACKETS_LOST", Warn, "large packets vanish between gateways",
		"Correct the MTU of the tunnel or router between them, and let ICMP pass. Until then the gateways send small packets, which is slower.")
	LinkSlow = define("LINK_SLOW", Warn, "gateways are too far apart for one site",
		"Check whether other traffic fills this link, or give each place a site of its own. With round trips above 0.5 s replicas fall out of sync, and devices wait long or get no confirmation.")
	UDPBlocked = define("UDP_BLOCKED", Warn, "UDP does not pass between gateways",
		"Allow UDP to the port of gossip in [site], in both directions. Until then the gateways use TCP instead, which takes more packets and notices a failure later.")
	CardFailing = define("CARD_FAILING", Warn, "the card is worn out or refuses writes",
		"Replace it now: stop the gateway and copy its data folder to a new card. On a site, remove the gateway instead, and let it join again with an empty card.")
	RecordsGivenUp = define("RECORDS_GIVEN_UP", Warn, "confirmed records were given up",
		"They reach the centre only if a gateway that still has them comes back. To avoid this, drain a gateway before it leaves a site, and elect only leaders that are in sync.")
	RecordsLost = define("RECORDS_LOST", Warn, "flash lost confirmed records",
		"Replace the card, which may lose more. No other gateway has these records; the warning ends when the gateway has run for eight days.")
	RecordsMended = define("RECORDS_MENDED", Warn, "flash lost records, and they were restored from another replica",
		"No record is missing, but replace the card if `cistern check` shows more damage. The warning ends with a restart.")
	RecordsDropped = define("RECORDS_DROPPED", Warn, "records were dropped to make room",
		"Raise max_bytes in [storage], or bring the uplink back sooner. The warning ends when the gateway has run for eight days.")
	Quarantined = define("QUARANTINED", Warn, "records are set aside in quarantine, not at the centre",
		"Correct the reason, then `cistern drain retry` sends them again. `cistern tail --stream cistern.quarantine --from beginning` shows them; `cistern drain skip cistern.quarantine --to end` deletes them.")
	TimeLimitNear = define("TIME_LIMIT_NEAR", Warn, "waiting records are almost too old for the centre",
		"Bring the uplink back, or let the topic take older records. Records that are too old get a newer timestamp, and keep their own in the header cistern.time.")
	GatewayBehind = define("GATEWAY_BEHIND", Warn, "this gateway's data about the site is out of date",
		"Correct the reason that is named. Until then this gateway does not count towards the site's majority.")
	SiteKeyDiffers = define("SITE_KEY_DIFFERS", Warn, "a gateway has another site key",
		"Copy the key file of one gateway to all of its site, and restart those that had another key. A gateway that is not yours may have a stolen card: see docs/secure.md.")
	SiteConflict = define("SITE_CONFLICT", Warn, "two sites have the same key",
		"Move the gateways of one site to the other: stop them, run `cistern site forget` on each, and start them. Or give one site a key of its own.")
	RecordsStranded = define("RECORDS_STRANDED", Warn, "records of an earlier site have no uplink to the centre",
		"Configure an [uplink] here, or move the records into the site: `cistern export --move --stream NAME --out DIR` with the long name that is shown, then `cistern import DIR`.")
	CardSlow = define("CARD_SLOW", Warn, "a card needs seconds for a flush",
		"Replace the card if this lasts, and check that nothing else writes much to it. On a site, stop its gateway until then: devices use the others.")
	GatewayUnregistered = define("GATEWAY_UNREGISTERED", Warn, "a gateway is not registered with the site",
		"Correct the reason that is named. Until the gateway is registered, it keeps no replicas and leads no partition.")
	GatewayFenced = define("GATEWAY_FENCED", Warn, "the site treats this gateway as dead",
		"If this lasts, check the network between the gateways: UDP and TCP to gossip in [site], TCP to listen. While this lasts, the gateway leads no partition.")
	RecordsParked = define("RECORDS_PARKED", Warn, "records wait here for other gateways",
		"Bring back the gateways that are named: then the leader gets the records in order. They are confirmed, and on the flash of this gateway.")
	UnderReplicated = define("UNDER_REPLICATED", Warn, "partitions have fewer replicas than they should",
		"Bring back the gateways that are named; after replace_after, others take over their replicas. If one more fails until then, devices may get no confirmation, and records may be lost.")
	ReplicaStopped = define("REPLICA_STOPPED", Warn, "a replica on this gateway has stopped",
		"Restart this gateway. If the replica stops again, move the data folder away and start: the gateway fetches its replicas from the others.")
	ReplicaStarved = define("REPLICA_STARVED", Warn, "a replica can't go on: no gateway has the records that it needs next",
		"Bring an uplink back: the replica goes on when the drain has passed these offsets. To skip them: `cistern drain skip STREAM/PARTITION --to OFFSET`, with the offset after the last of them.")
	ConfigDiffers = define("CONFIG_DIFFERS", Warn, "the stream settings of this gateway differ from the site's",
		"If this gateway's file is right, run `cistern site apply` here; if the site is, correct the file and restart. Until then, this gateway deletes records only if both allow it.")
	SettingsRefused = define("SETTINGS_REFUSED", Warn, "this gateway can't use the site's settings",
		"Correct the reason that is named, in this gateway's file or with `cistern config set`. Until then it runs with its former settings.")
	DiskNearlyFull = define("DISK_NEARLY_FULL", Warn, "flash is nearly full",
		"Bring the uplink back, or raise max_bytes in [storage]. Otherwise records will be refused or dropped, depending on each stream's when_full.")
	UnderVoltage = define("UNDER_VOLTAGE", Warn, "the board's supply voltage is too low",
		"Use a power supply made for this board and a short cable, and unplug USB devices that need much power. A card that is written at low voltage can lose its data.")
	CardWorn = define("CARD_WORN", Warn, "the card is almost worn out",
		"Order a new one, an industrial one if this one was not; a longer commit_window makes it last. docs/limits.md shows how long cards last.")
	CardWritesHigh = define("CARD_WRITES_HIGH", Warn, "more is written to the card than its daily budget",
		"Give streams a longer commit_window or fewer replicas, and check which other programs write to the card. docs/limits.md helps to choose daily_write_budget.")
	BoardHot = define("BOARD_HOT", Warn, "the board is too hot",
		"Give it air or a heat sink, or move it out of the sun. A hot board is slower, and its flash ages faster.")
	BoardPart = define("BOARD_PART", Warn, "a part of the board does not work",
		"Compare [board] in the configuration with the output of `cistern board`, and check that the gateway may open the device. The gateway runs without that part.")
	UplinkDown = define("UPLINK_DOWN", Warn, "the centre can't be reached",
		"Check that the centre runs and can be reached from here, then the address, certificates and password in the section that is named. Stored records are drained when it is back.")
	BudgetSpent = define("DAILY_BYTES_SPENT", Warn, "the daily budget of the uplink is used up",
		"Records are stored until the day ends, by local time. If this happens every day, raise daily_bytes in [uplink], or send less.")
	ScheduleClosed = define("SCHEDULE_CLOSED", Warn, "records wait for more than a day: the uplink's schedule is too short",
		"Give schedule in [uplink] longer hours, or check that the uplink works during them.")
	DrainPaused = define("DRAIN_PAUSED", Warn, "the drain of a partition is paused",
		"`cistern drain resume` starts it again.")
	DevicesRefused = define(mqtt.DevicesRefused, Warn, "devices are refused",
		"`cistern user add NAME` adds a user or changes its password; `cistern user list` shows who can log in. The warning ends when the device connects, or ten minutes after its last attempt.")
	AccessEnded = define(mqtt.AccessEnded, Warn, "clients were disconnected: their login is no longer valid",
		"Unless you have locked them out, give them the new password or certificate. The warning ends after ten minutes.")
	UsersIgnored = define("USERS_IGNORED", Warn, "users of the site can't log in: no operator has signed them",
		"Check that these users are yours: somebody may have added them with a stolen card. If they are, `cistern user sign NAME` signs them; otherwise change the site's key.")
	UsersUnsigned = define("USERS_UNSIGNED", Warn, "users of the site are older than its operators, and not signed yet",
		"Run `cistern user sign` once. These users can log in at this gateway, but not at a new one.")
	DevicesLimited = define(mqtt.DevicesLimited, Warn, "devices can't connect: a limit is reached",
		"Correct the reason that is named. If an address is named, check what runs there.")
	ShareUsedUp = define(mqtt.ShareUsedUp, Warn, "a limit is reached, and the user or address with the most gives way",
		"Check the devices that are named; other users and addresses are not affected. docs/limits.md has each limit and its cure.")
	ClientIDShared = define(mqtt.ClientIDShared, Warn, "devices with the same client id disconnect each other",
		"Give each device a client id of its own: only one connection can have it. If a device has changed its user, run `cistern devices forget ID`.")
	SessionsNotKept = define("SESSIONS_NOT_KEPT", Warn, "sessions of devices are not kept",
		"These devices may miss messages while they are away: bring missing gateways back. If there are too many sessions, let clients that use a new id at each start connect with clean start.")
	RetainedNotKept = define("RETAINED_NOT_KEPT", Warn, "retained messages are not kept: there is no room for them",
		"Delete retained messages that nobody needs (`mosquitto_pub -r -n -t TOPIC`), and let the device publish again. The warning ends a day after the last message without room.")
	MessagesRefused = define(mqtt.MessagesRefused, Warn, "messages of devices are refused",
		"Correct the reason that is named; other messages are stored. `cistern tail --stream cistern.refused --from beginning` shows the latest refused messages.")
	SubscriptionsRefused = define(mqtt.SubscriptionsRefused, Warn, "subscriptions of devices are refused",
		"Allow the device to read these topics in the file of access rules, which is read again within seconds. Or correct its subscription.")
	KafkaRequestRefused = define(mqtt.KafkaRequestRefused, Warn, "Kafka clients are disconnected: a request is not supported",
		"Set the client to Kafka 2.8: in Telegraf kafka_version = \"2.8.0\". If the request is not supported in any version, switch off the feature that sends it.")
	FileWrong = define(mqtt.FileWrong, Warn, "a file of access rules, certificates or passwords has errors",
		"Correct the file, which is read again within seconds. Until then wrong lines are ignored, and the former certificate or password stays in use.")
	CertificateExpires = define(mqtt.CertificateExpires, Warn, "a listener's certificate expires soon",
		"Replace the files by the new certificate and its key. New connections use it at once, and open ones stay.")
	SourceDown = define("SOURCE_DOWN", Warn, "nothing is read from an external MQTT broker",
		"Check [[mqtt.source]] and the broker. It keeps messages for this gateway up to its own limits.")
	SourceLoop = define("SOURCE_LOOP", Warn, "the site's own records may come back from an external MQTT broker",
		"Set prefix in [uplink.mqtt] to topics that no [[mqtt.source]] reads, or name only the topics of commands in topics.")
	BridgeLoop = define(mqtt.BridgeLoop, Warn, "a bridge is refused: messages would circle between it and the gateway",
		"Remove the [[mqtt.source]] or the bridge, or give them topics that do not overlap. The warning ends ten minutes after the last attempt.")
	AnonymousListener = define("ANONYMOUS_LISTENER", Warn, "anybody on the network may publish",
		"Add users with `cistern user add NAME`, and remove anonymous = true. Without a site, also set password_file in [mqtt], as that command shows.")
	ClockUnset = define("CLOCK_UNSET", Warn, "the clock was never set",
		"Check with `timedatectl` that a time service runs; a clock with a battery helps, too. When the clock is set, records that are still here get their right times.")
	ClockWrong = define("CLOCK_WRONG", Warn, "the clock differs from that of the centre",
		"Set the clock: `timedatectl set-ntp true`. Records that a topic refuses (limit: message.timestamp.after.max.ms or before.max.ms) get the centre's time, and their own in the header cistern.time.")
	TimeZoneUnknown = define("TIME_ZONE_UNKNOWN", Warn, "the time zone is not known",
		"Set TZ in the gateway's environment to a name from `timedatectl list-timezones`, and restart the gateway.")
	UplinkLosesLarge = define("UPLINK_LOSES_LARGE_PACKETS", Warn, "large packets vanish on the way to the centre",
		"Lower the MTU of the modem's interface, or use `sysctl net.ipv4.tcp_mtu_probing=1`. Until then the gateway sends small packets, and tests large ones once a day.")
	UpdateRolledBack = define("UPDATE_ROLLED_BACK", Warn, "the last update failed and was rolled back",
		"Correct the reason that is named, and apply the update again or another one. The gateway runs its former version without faults.")
	WriteBudgetSpent = define("WRITE_BUDGET_SPENT", Info, "confirmations wait for the write budget",
		"This makes the card last: more records share a commit. For more speed, let devices send several messages at once, or raise daily_write_budget in [storage] (docs/limits.md).")
	UpdateOnTrial = define("UPDATE_ON_TRIAL", Info, "an update is on trial",
		"There is nothing to do. The update stays if the gateway is back in its site in time; otherwise the gateway returns to its former version by itself.")
	SettingsOnTrial = define("SETTINGS_ON_TRIAL", Info, "new settings are on trial",
		"There is nothing to do. They stay if the command that has changed them can confirm them in time; otherwise the gateway returns to its former settings by itself.")
	SettingsTakenBack = define("SETTINGS_TAKEN_BACK", Info, "the last change of the site's settings was taken back",
		"The gateways run with their former settings. Correct the reason that is named; this note ends with the next change.")
	GatewayEvacuated = define("GATEWAY_EVACUATED", Info, "this gateway is evacuated: it leads no partition",
		"`cistern site evacuate NAME --undo` lets it lead again. It still keeps its replicas, and takes records for the other gateways.")
	MDNSFails = define("MDNS_FAILS", Info, "mDNS can't search for gateways",
		"Gateways that have been in touch remember each other, and `cistern site join` needs no mDNS. This note ends with join, or with mdns = false in [site].")
	NoOperators = define("NO_OPERATORS", Info, "this site has no operators, so the thief of a card could operate it",
		"`cistern operator init` makes your key, and prints the line for the configuration of each gateway.")
	UnderVoltageOnce = define("UNDER_VOLTAGE_ONCE", Info, "the board's supply voltage was too low at times",
		"Use a stronger power supply or a shorter cable. The note ends with a restart of the gateway.")
	ClockUnsynced = define("CLOCK_UNSYNCED", Info, "the clock is not synchronised",
		"Check with `timedatectl` that a time service runs. If the time is wrong, records that are still here get their right times when the clock is set.")
	NoUplinkConfigured = define("NO_UPLINK_CONFIGURED", Info, "no uplink: buffering",
		"Set the address of the centre in [uplink.kafka] or [uplink.mqtt]: see docs/centre.md. By default records are kept until they are drained, and new messages are refused when flash is full.")
	ReportsRefused = define("REPORTS_REFUSED", Info, "the centre does not take the reports of this gateway's state",
		"Allow them as shown, so that `cistern fleet` has this gateway; or set report = \"0s\" in [status]. Records are drained as usual.")
	TimesNotKept = define("TIMES_NOT_KEPT", Info, "a topic at the centre does not keep the timestamps of all records",
		"After a longer outage, records get a newer timestamp there, and keep their own in the header cistern.time. The command that is shown changes that.")
	TopicsCreated = define("TOPICS_CREATED", Info, "topics were created at the centre",
		"They have the centre's defaults for replicas and retention, which are enough for a trial. The note ends with a restart.")
	CentreTooOld = define("CENTRE_TOO_OLD", Info, "the central Kafka is too old for exactly once",
		"Update it to Kafka 2.8 or later. Or set mode = \"at_least_once\" in [uplink.kafka], and let consumers drop repeated records by the header cistern.id.")
	CentreDrops = define("CENTRE_DROPS", Info, "the central broker may drop records that it has confirmed",
		"Check that its access list allows this gateway all topics below the prefix. Let readers subscribe with persistent sessions.")
)

// Codes of the warnings that a summary names, by their effect on messages.
var (
	// UnsafeCodes: messages are not confirmed, or confirmed ones were lost or are not on flash.
	UnsafeCodes = []Code{
		StoreLatched, DiskFullRefusing, MessagesUnconfirmed, GatewayRemoved, RecordsGivenUp,
		RecordsLost, RecordsDropped, AssertionFailed, DataInMemory, DataInContainer,
	}
	// DelayCodes: records can't be drained now.
	DelayCodes = []Code{
		SiteNoQuorum, DrainStopped, PartitionLeaderless, MendingWaits, RecordsParked, RecordsStranded,
		UplinkDown, BudgetSpent, ScheduleClosed, DrainPaused,
	}
	// IntakeCodes: messages don't reach the gateway.
	IntakeCodes = []Code{CertificateUnusable, SourceDown, BridgeLoop, DevicesRefused, DevicesLimited, ClientIDShared}
)
