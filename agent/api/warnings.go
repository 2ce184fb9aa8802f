package api

import "slices"

// This file is the catalog of warnings. It has their texts and properties, and package health/warn has their
// conditions. Much else is derived from it, so a change reaches further than it seems:
//
//   - Codes travel in reports, to gateways and workstations of other versions. A reader replaces the texts of a code
//     that it knows with its own. So a text can be reworded at any time, but a code must keep its meaning.
//   - The order of Definitions is the order in which warnings are shown, and a report that is too long drops the last
//     ones. Codes about lost records must stay above AssertionFailed, from which package fleet concludes that a
//     truncated report hides no loss.
//   - Severity and Area select the alert in docs/monitoring/alerts.yml. TestRulesAreComplete checks that each error and
//     warning has exactly one.
//   - Effect decides what the health summary says about the safety of messages.
//   - Commands in the texts are adapted to their reader: see agent/fleet/commands.go.
//   - Private keeps a detail from viewers who may not see devices. Set it when a new condition names one.
//
// `make docs` regenerates docs/reference/warnings.md, the list of codes in openapi.yaml, and
// agent/fleet/testdata/messages.txt, which shows each text as an operator reads it.

// Severity is the urgency of a warning.
type Severity string

// Severities. Warn and Failing describe the present, or a loss. Anything else that is over or in doubt is a note.
const (
	Info    Severity = "info"    // a note: the site counts as healthy
	Warn    Severity = "warning" // the gateway works, but an operator should act
	Failing Severity = "error"   // records are not accepted, or not drained although the upstream is reachable; /health returns 503
)

// Code identifies one thing that an operator has to do. Scripts and alerts can rely on it.
type Code string

// Warning is the text of a code.
type Warning struct {
	Code     Code     `json:"code"`
	Severity Severity `json:"severity"`
	Title    string   `json:"title"`             // what is wrong, in a few words
	Hint     string   `json:"hint"`              // what to do; it ends with a colon if there is a command
	Command  string   `json:"command,omitempty"` // USER in it stands for Subject.User
}

// Area is the part of the system that a warning is about. It selects the alert, the LED pattern and the stage of the
// message pipeline.
type Area string

// Areas.
const (
	AreaRecords Area = "records"
	AreaDisk    Area = "disk"
	AreaSite    Area = "site"
	AreaGateway Area = "gateway"
	AreaUplink  Area = "uplink"
	AreaDevices Area = "devices"
	AreaFleet   Area = "fleet"
)

// Effect is what a warning means for messages. It is zero if they are at most delayed. Losses are counted from doubts instead.
type Effect int

// Effects.
const (
	EffectMaybeLost   Effect = iota + 1 // acknowledged messages may be lost
	EffectRejects                       // this gateway does not accept messages; the others may
	EffectUnavailable                   // acknowledged messages can't be read at present
	EffectUnknown                       // it may hide any other effect
)

// Definition is all that is known about a code. Package health/warn has the conditions under which it is raised.
type Definition struct {
	Warning
	// One and Many replace the title if the subject is known. Their %s is a device in AreaDevices, else a gateway.
	One, Many string
	Area      Area
	Effect    Effect
	// Causes lists the warnings that explain this one if the site has them too, the likeliest first. They have no
	// causes themselves.
	Causes      []Code
	Private     bool // its detail may name a client ID, a user or a topic
	Dismissible bool // `cistern dismiss` clears it
}

// Definition returns the definition of c, which is zero if this version does not know the code.
//
//go:noinline // keeps the binary small
func (c Code) Definition() Definition {
	if i := c.Rank(); i >= 0 {
		return Definitions[i]
	}
	return Definition{}
}

// Warning returns the text of c.
func (c Code) Warning() Warning { return c.Definition().Warning }

// Rank returns the index of c in Definitions, or -1 if this version does not know the code.
//
//go:noinline // keeps the binary small
func (c Code) Rank() int {
	return slices.IndexFunc(Definitions, func(d Definition) bool { return d.Code == c })
}

// Codes of all warnings.
const (
	StoreFailed          Code = "STORE_FAILED"
	DiskFull             Code = "DISK_FULL"
	SiteNoQuorum         Code = "SITE_NO_QUORUM"
	PartitionLeaderless  Code = "PARTITION_LEADERLESS"
	MessagesUnacked      Code = "MESSAGES_UNACKED"
	RecordsUnreadable    Code = "RECORDS_UNREADABLE"
	DrainStopped         Code = "DRAIN_STOPPED"
	SiteForming          Code = "SITE_FORMING"
	ListenerDown         Code = "LISTENER_DOWN"
	GatewayUnresponsive  Code = "GATEWAY_UNRESPONSIVE"
	RecordsLost          Code = "RECORDS_LOST"
	RecordsMaybeLost     Code = "RECORDS_MAYBE_LOST"
	DiskMissing          Code = "DISK_MISSING"
	DataVolatile         Code = "DATA_VOLATILE"
	AssertionFailed      Code = "ASSERTION_FAILED"
	ReportsUnread        Code = "REPORTS_UNREAD"
	GatewayDown          Code = "GATEWAY_DOWN"
	UplinkDown           Code = "UPLINK_DOWN"
	DiskFailing          Code = "DISK_FAILING"
	DiskNearlyFull       Code = "DISK_NEARLY_FULL"
	LinkFaulty           Code = "LINK_FAULTY"
	VIPFaulty            Code = "VIP_FAULTY"
	SiteConflict         Code = "SITE_CONFLICT"
	GatewayInactive      Code = "GATEWAY_INACTIVE"
	UnderReplicated      Code = "UNDER_REPLICATED"
	TaskFailed           Code = "TASK_FAILED"
	DeadLettersQueued    Code = "DEAD_LETTERS"
	ClusterSwitched      Code = "CLUSTER_SWITCHED"
	FallingBehind        Code = "FALLING_BEHIND"
	DrainPaused          Code = "DRAIN_PAUSED"
	HardwareStressed     Code = "HARDWARE_STRESSED"
	ConfigInvalid        Code = "CONFIG_INVALID"
	CertificateExpiring  Code = "CERTIFICATE_EXPIRING"
	DevicesRejected      Code = "DEVICES_REJECTED"
	RequestsRejected     Code = "REQUESTS_REJECTED"
	QuotaExceeded        Code = "QUOTA_EXCEEDED"
	ClientIDShared       Code = "CLIENT_ID_SHARED"
	BridgeDown           Code = "BRIDGE_DOWN"
	DevicesOffline       Code = "DEVICES_OFFLINE"
	StateLost            Code = "STATE_LOST"
	CommandsStalled      Code = "COMMANDS_STALLED"
	CommandsUndelivered  Code = "COMMANDS_UNDELIVERED"
	AnonymousListener    Code = "ANONYMOUS_LISTENER"
	ClockWrong           Code = "CLOCK_WRONG"
	GatewayStopped       Code = "GATEWAY_STOPPED"
	PossibleDuplicates   Code = "POSSIBLE_DUPLICATES"
	TimestampsReplaced   Code = "TIMESTAMPS_REPLACED"
	DeviceTimeIgnored    Code = "DEVICE_TIME_IGNORED"
	DiskDamaged          Code = "DISK_DAMAGED"
	RecentFault          Code = "RECENT_FAULT"
	Maintenance          Code = "MAINTENANCE"
	NoUplinkConfigured   Code = "NO_UPLINK_CONFIGURED"
	WriteBudgetExhausted Code = "WRITE_BUDGET_EXHAUSTED"
	ClockUnsynced        Code = "CLOCK_UNSYNCED"
	UpstreamAdvice       Code = "UPSTREAM_ADVICE"
	SetupAdvice          Code = "SETUP_ADVICE"
)

// WrongPassword is the text of DevicesRejected if Subject.WrongPassword is set. For any other cause, its command would
// only lock more devices out.
var WrongPassword = Warning{DevicesRejected, Warn, "devices are rejected",
	"If the device belongs here, correct its user and password. If you have lost the password, set a new one, which locks out all who use the old one:", "cistern user add USER"}

// Definitions lists all warnings, the most urgent first.
var Definitions = []Definition{
	{Warning: Warning{StoreFailed, Failing, "a disk has failed",
		"Check the kernel log, and replace the disk if this persists or recurs. Keep the old one if it holds a backlog: see docs/guides/replace.md.", ""},
		Area: AreaDisk, Effect: EffectRejects, One: "the disk of %s has failed"},
	{Warning: Warning{DiskFull, Failing, "the disk is full",
		"Restore the uplink, free up space on the file system, or raise max_bytes in [storage]. Don't remove the disk: it holds the backlog.", ""},
		Area: AreaDisk, Effect: EffectRejects, One: "the disk of %s is full"},
	{Warning: Warning{SiteNoQuorum, Failing, "the site has no quorum",
		"Bring the missing gateways back, or repair the network between them. Only if they are permanently gone, follow docs/guides/replace.md.", ""},
		Area: AreaSite, Causes: []Code{GatewayDown, GatewayStopped, LinkFaulty, StoreFailed}, One: "%s has no quorum"},
	{Warning: Warning{PartitionLeaderless, Failing, "a partition has no leader",
		"Bring the missing gateway or disk back: it may have records that no other has. Only if it is permanently gone, run `cistern partitions elect --unclean`.", ""},
		Area: AreaSite, Effect: EffectUnavailable, Causes: []Code{GatewayDown, GatewayStopped, LinkFaulty}},
	{Warning: Warning{MessagesUnacked, Failing, "replication has stalled",
		"Bring the missing gateways back, or fix the reported cause. Until then, devices resend their messages.", ""},
		Area: AreaSite, Effect: EffectRejects, Causes: []Code{StoreFailed, DiskFull, GatewayDown, GatewayStopped, LinkFaulty}, One: "replication has stalled at %s"},
	{Warning: Warning{RecordsUnreadable, Failing, "stored records can't be read",
		"The gateway keeps trying. To discard these records and all earlier ones in the backlog, run `cistern drain skip STREAM/PARTITION --to OFFSET`.", ""},
		Area: AreaDisk, Effect: EffectUnavailable, Causes: []Code{StoreFailed}, One: "%s can't read some records"},
	{Warning: Warning{DrainStopped, Failing, "a partition has stopped draining",
		"Fix the reported cause, and the drain resumes. Until then, the records stay on disk.", ""},
		Area: AreaUplink},
	{Warning: Warning{SiteForming, Failing, "the site has not formed yet",
		"A new site forms once bootstrap_expect gateways are connected. Start them with the same cistern.toml and key, or add them with `cistern site invite`.", ""},
		Area: AreaSite, Effect: EffectRejects, One: "%s has not joined the site yet"},
	{Warning: Warning{ListenerDown, Failing, "some devices can't connect",
		"Fix the reported cause. Until then, devices need another gateway or listener.", ""},
		Area: AreaGateway, Private: true, One: "devices can't connect to %s"},
	{Warning: Warning{GatewayUnresponsive, Failing, "a gateway is not reporting",
		"Check the power, the network and the uplink. Keep the disk, which may hold a backlog.", ""},
		Area: AreaSite, Effect: EffectUnknown, One: "%s is not reporting", Many: "%s are not reporting"},
	{Warning: Warning{RecordsLost, Warn, "records are missing from the backlog",
		"`cistern verify` lists them, on a gateway or with --brokers. Replace a disk that has lost any. To accept the loss, and let the site count as complete:", "cistern dismiss"},
		Area: AreaRecords, Dismissible: true},
	{Warning: Warning{RecordsMaybeLost, Warn, "some stored data is unaccounted for",
		"Recover what you can first: see docs/guides/replace.md. If a disk is missing, start a gateway with it, or else repeat recent changes to users and ACLs. To accept what remains missing:", "cistern dismiss"},
		Area: AreaRecords, Dismissible: true},
	{Warning: Warning{DiskMissing, Warn, "a previous disk may hold a backlog",
		"If the disk can still be read, drain it: see docs/guides/replace.md, which also says how to accept the loss. If this is another gateway, give it its own name.", ""},
		Area: AreaRecords, Effect: EffectMaybeLost},
	{Warning: Warning{DataVolatile, Warn, "the data directory is temporary",
		"Set data in [gateway] to a directory on a disk or a volume. Wait until the backlog is empty before you restart.", ""},
		Area: AreaRecords, Effect: EffectMaybeLost, One: "the data directory of %s is temporary"},
	{Warning: Warning{AssertionFailed, Warn, "Cistern has found a bug in itself",
		"Report it with the output of `cistern bundle` from each gateway. Then restart the gateway, and check the records, on a gateway or with --brokers:", "cistern verify"},
		Area: AreaRecords, Effect: EffectUnknown, Private: true},
	{Warning: Warning{ReportsUnread, Warn, "not all reports were read",
		"The affected gateways may have any problem. To see it:", "cistern status"},
		Area: AreaFleet, Effect: EffectUnknown},
	{Warning: Warning{GatewayDown, Warn, "a gateway is down",
		"Check the power and the network. To replace a broken gateway:", "cistern site invite"},
		Area: AreaSite, One: "%s is down", Many: "%s are down"},
	{Warning: Warning{UplinkDown, Warn, "the upstream is unreachable",
		"The backlog is sent when the link returns. To test each step:", "cistern check"},
		Area: AreaUplink},
	{Warning: Warning{DiskFailing, Warn, "a disk is slow or failing",
		"If this persists, replace the disk: see docs/guides/replace.md.", ""},
		Area: AreaDisk, One: "the disk of %s is slow or failing"},
	{Warning: Warning{DiskNearlyFull, Warn, "the disk is nearly full",
		"Restore the uplink, free up space on the file system, or raise max_bytes in [storage]. Otherwise records will be rejected or dropped, depending on each stream's when_full.", ""},
		Area: AreaDisk, One: "the disk of %s is nearly full"},
	{Warning: Warning{LinkFaulty, Warn, "the site's network has a fault",
		"Check the switches, tunnels and firewalls between the gateways. They need UDP and TCP to the gossip port in [site], TCP to the listen port, and ICMP.", ""},
		Area: AreaSite},
	{Warning: Warning{VIPFaulty, Warn, "the virtual IP is not reliable",
		"Fix the reported cause: see docs/reference/virtual-ip.md. Until then, devices may not reach the site at this address.", ""},
		Area: AreaSite, Causes: []Code{GatewayDown, GatewayStopped, LinkFaulty}},
	{Warning: Warning{SiteConflict, Warn, "gateways have conflicting names or keys",
		"Each gateway needs its own name, and each site its own name and key. Restart a gateway after changing them.", ""},
		Area: AreaSite},
	{Warning: Warning{GatewayInactive, Warn, "gateways are not taking part in the site",
		"Fix the reported cause. Until then, the site has less redundancy.", ""},
		Area: AreaSite, Causes: []Code{StoreFailed, DiskFull, GatewayDown, GatewayStopped, LinkFaulty}, One: "%s is not taking part in the site"},
	{Warning: Warning{UnderReplicated, Warn, "replicas are out of sync",
		"They catch up automatically. If this persists, check that all gateways are running and have free space.", ""},
		Area: AreaSite, Causes: []Code{StoreFailed, DiskFull, GatewayDown, GatewayStopped, LinkFaulty, DiskFailing}},
	{Warning: Warning{TaskFailed, Warn, "a background task is failing",
		"Fix the reported error. If the warning outlasts it, restart the gateway.", ""},
		Area: AreaGateway, Causes: []Code{StoreFailed, DiskFull}, Private: true, One: "a background task of %s is failing"},
	{Warning: Warning{DeadLettersQueued, Warn, "the upstream has rejected records",
		"`cistern tail --stream cistern.dlq --from beginning` shows them, and `cistern drain skip cistern.dlq --to end` deletes them. Once the cause is fixed, resend them:", "cistern drain retry cistern.dlq"},
		Area: AreaUplink, Private: true},
	{Warning: Warning{ClusterSwitched, Warn, "earlier records went to another cluster",
		"Replay them if consumers of the new cluster need them. Otherwise, to let the site count as complete:", "cistern dismiss"},
		Area: AreaRecords, Dismissible: true},
	{Warning: Warning{FallingBehind, Warn, "the uplink is not keeping up",
		"Raise the reported limit, or publish less. Otherwise the backlog grows until the disk is full.", ""},
		Area: AreaUplink},
	{Warning: Warning{DrainPaused, Warn, "the drain is paused",
		"To send the backlog:", "cistern drain resume"},
		Area: AreaUplink},
	{Warning: Warning{HardwareStressed, Warn, "the hardware is under stress",
		"Low voltage, heat and heavy writing shorten the life of an SD card.", ""},
		Area: AreaGateway, One: "the hardware of %s is under stress"},
	{Warning: Warning{ConfigInvalid, Warn, "the configuration needs a correction",
		"Make the reported correction. ACL, certificate and password files are reloaded within seconds, but the local config needs a reload or a restart.", ""},
		Area: AreaGateway, Private: true},
	{Warning: Warning{CertificateExpiring, Warn, "a certificate expires soon",
		"Replace the files with the new certificate and its key. New connections use it immediately, and existing ones stay open.", ""},
		Area: AreaGateway},
	{Warning: Warning{DevicesRejected, Warn, "devices are rejected",
		"Fix the reported cause, on the device or in the listener's config: see docs/troubleshooting.md.", ""},
		Area: AreaDevices, Private: true, One: "%s is rejected"},
	{Warning: Warning{RequestsRejected, Warn, "messages or subscriptions are denied",
		"Correct the device, the ACL or the route, or give its user the topic: see docs/guides/devices.md.", ""},
		Area: AreaDevices, Private: true},
	{Warning: Warning{QuotaExceeded, Warn, "devices have reached a limit",
		"See docs/reference/limits.md for each limit, and what to do about it.", ""},
		Area: AreaDevices, Causes: []Code{DiskFull}, Private: true},
	{Warning: Warning{ClientIDShared, Warn, "two devices have the same client ID",
		"Give each its own ID, or they will disconnect each other or miss commands. If a device has changed its user, run `cistern devices forget ID`.", ""},
		Area: AreaDevices, Private: true},
	{Warning: Warning{BridgeDown, Warn, "a bridge is not working",
		"Check the broker, and its [[bridge]]. Messages wait for a limited time, and with QoS 0 not at all.", ""},
		Area: AreaDevices, Private: true},
	{Warning: Warning{DevicesOffline, Warn, "devices have stopped sending",
		"Check the power and the network. If this is intended:", "cistern dismiss"},
		Area: AreaDevices, Causes: []Code{DiskFull, BridgeDown}, Private: true, Dismissible: true, One: "%s is offline", Many: "%s are offline"},
	{Warning: Warning{StateLost, Warn, "clients may be missing data",
		"Recreate or republish what is missing, and check that no removed user is back. This warning stays for a day, or until you run:", "cistern dismiss"},
		Area: AreaDevices, Dismissible: true},
	{Warning: Warning{CommandsStalled, Warn, "commands are delayed",
		"Fix the reported cause before they expire. Commands need a majority of the gateways, and their receipts need disk space.", ""},
		Area: AreaDevices},
	{Warning: Warning{CommandsUndelivered, Warn, "commands may not have arrived",
		"Check the devices, and resend what is still needed: see docs/guides/commands.md. A command whose state is unknown may have been executed.", ""},
		Area: AreaDevices, Private: true},
	{Warning: Warning{AnonymousListener, Warn, "anyone on the network can publish",
		"Remove anonymous = true once every device has a user. To add one:", "cistern user add USER"},
		Area: AreaGateway},
	{Warning: Warning{ClockWrong, Warn, "the clock is wrong",
		"Timestamps in the backlog are corrected once the time is known. To set the clock:", "sudo timedatectl set-ntp true"},
		Area: AreaGateway, One: "the clock of %s is wrong"},
	{Warning: Warning{GatewayStopped, Info, "a gateway is stopped",
		"Start the service again. To replace a gateway, see docs/guides/replace.md.", ""},
		Area: AreaSite, One: "%s is stopped", Many: "%s are stopped"},
	{Warning: Warning{PossibleDuplicates, Info, "records may have arrived twice",
		"This note clears after a day. To find out whether they did, on a gateway or with --brokers:", "cistern verify"},
		Area: AreaRecords},
	{Warning: Warning{TimestampsReplaced, Info, "records have arrived with inexact timestamps",
		"The header cistern.time has the original, and cistern.uncorrected means that the clock was not set. This note clears after a day.", ""},
		Area: AreaRecords},
	{Warning: Warning{DeviceTimeIgnored, Info, "some payloads have no usable time",
		"Their records have the time of arrival. Correct the device or time in [[stream]], or route such messages to another stream. This note clears within a day.", ""},
		Area: AreaDevices},
	{Warning: Warning{DiskDamaged, Info, "a disk has returned damaged data",
		"Unless files were deleted or restored by hand, replace the disk before it loses records. This note clears after a day.", ""},
		Area: AreaDisk, One: "the disk of %s has returned damaged data"},
	{Warning: Warning{RecentFault, Info, "there was a fault earlier",
		"No action is needed unless it recurs.", ""},
		Area: AreaGateway, Private: true},
	{Warning: Warning{Maintenance, Info, "maintenance is in progress",
		"This note clears when it is over.", ""},
		Area: AreaGateway},
	{Warning: Warning{NoUplinkConfigured, Info, "no upstream is configured",
		"Set its address in [uplink.kafka] or [uplink.mqtt]: see docs/guides/upstream.md. Records are buffered until the disk is full, unless their stream has drain = false.", ""},
		Area: AreaUplink},
	{Warning: Warning{WriteBudgetExhausted, Info, "acknowledgments are throttled to spare the disk",
		"For more throughput, have devices send several messages at a time, or raise daily_write_budget in [storage].", ""},
		Area: AreaDisk},
	{Warning: Warning{ClockUnsynced, Info, "the clock may be wrong",
		"Check with `timedatectl` on that host that a time service is running.", ""},
		Area: AreaGateway},
	{Warning: Warning{UpstreamAdvice, Info, "the upstream's setup deserves a review",
		"See docs/guides/upstream.md.", ""},
		Area: AreaUplink},
	{Warning: Warning{SetupAdvice, Info, "the gateway's setup is incomplete",
		"This does not affect messages.", ""},
		Area: AreaGateway},
}
