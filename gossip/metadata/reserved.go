package metadata

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// ReservedPrefix starts the names of internal streams, and may not be used for configured ones. Internal
// streams are local to each gateway, except for tables and the audit log, which belong to the site.
const ReservedPrefix = "cistern."

// Names and name prefixes of internal streams. A prefix is followed by the name of the stream or table
// concerned.
const (
	// OrphanPrefix marks an orphaned stream, whose logs no longer belong to the stream that they were
	// written for, because the gateway joined or left a site or because the site continued without them. See
	// OrphanName and AdoptedName.
	OrphanPrefix = ReservedPrefix + "orphan."
	// TablePrefix marks the stream behind a table; see segstore/table. It has a replica on every gateway of
	// the site and never leaves the site.
	TablePrefix = ReservedPrefix + "table."

	// keptPrefix marks the streams of records that wait for an operator; see agent/kept. They are stored like tables,
	// because 0.10.0 replicates those without draining or expiring them, and allows no other new internal stream.
	keptPrefix = TablePrefix + "kept."
	// KeptMessagesStream holds the messages that the site has rejected. New ones go to partition 0.
	KeptMessagesStream = keptPrefix + "rejected"
	// DeadLettersStream holds the records that the upstream has rejected.
	DeadLettersStream = keptPrefix + "dlq"

	// RejectedStream is the name by which operators know KeptMessagesStream. In 0.10.0 each gateway had such a stream.
	RejectedStream = ReservedPrefix + "rejected"
	// DLQStream is the name by which operators know DeadLettersStream, the dead-letter queue.
	DLQStream = ReservedPrefix + "dlq"
	// StatusStream holds the last day of status reports from a site's gateways. Each gateway has its own,
	// which is never drained. The upstream topic of the same name holds the latest report from each gateway;
	// see agent/api.Report.
	StatusStream = ReservedPrefix + "status"
	// AuditStream is the audit log; see agent/admin/audit. It belongs to the site, and is the only internal
	// stream that may be declared in the configuration.
	AuditStream = ReservedPrefix + "audit"

	orphanDigits = 8
	retryMark    = "retry-" // follows OrphanPrefix; see RetryName
	// reservedExtraBytes is the number of bytes by which a reserved name may exceed MaxStreamNameBytes.
	reservedExtraBytes = len(OrphanPrefix) + 2*(orphanDigits+1)
)

// The downlink streams, with one partition each. They are ordinary streams of the site, but only gateways
// write to them.
const (
	CommandsStream = "cistern-commands" // commands from the upstream to devices; never drained
	ReceiptsStream = "cistern-receipts" // delivery receipts for the senders of those commands
)

// AuditStreamConfig returns the default configuration of AuditStream. It is not drained, because on most
// upstreams a topic that nobody has set up would stall the drain.
func AuditStreamConfig() StreamConfig {
	c := DefaultStreamConfig(AuditStream)
	c.SiteOnly = true
	c.RetentionTime = 365 * 24 * time.Hour
	c.RetentionBytes = 16 << 20
	return c
}

// IsDownlink reports whether name is CommandsStream or ReceiptsStream.
func IsDownlink(name string) bool { return name == CommandsStream || name == ReceiptsStream }

// IsReserved reports whether name belongs to an internal stream.
func IsReserved(name string) bool { return strings.HasPrefix(name, ReservedPrefix) }

// IsGatewayLocal reports whether a stream belongs to a single gateway rather than to the site.
func IsGatewayLocal(name string) bool {
	isOwnOrphan := IsOrphan(name) && !IsAdopted(name)
	return isOwnOrphan || name == RejectedStream || name == StatusStream
}

// IsOrphan reports whether name belongs to an orphaned stream.
func IsOrphan(name string) bool { return strings.HasPrefix(name, OrphanPrefix) }

// OrphanName returns the name of a gateway-local orphaned stream: OrphanPrefix, number as eight hex digits,
// a dot, and the stream's previous name. A gateway gives later orphans higher numbers, so the names sort by
// age.
func OrphanName(number uint32, previous string) string {
	return fmt.Sprintf("%s%08x.%s", OrphanPrefix, number, previous)
}

// AdoptedName returns the name under which a site replicates an orphaned stream; see Adopt. It is like
// OrphanName, but the number is followed by a dash and id as eight hex digits. id must be random, because
// other gateways use the same numbers.
func AdoptedName(number, id uint32, previous string) string {
	return fmt.Sprintf("%s%08x-%08x.%s", OrphanPrefix, number, id, previous)
}

// ParseOrphanName returns the number and previous name from a result of OrphanName or AdoptedName. ok is
// false for any other name.
func ParseOrphanName(name string) (number uint32, previous string, ok bool) {
	rest, isOrphan := strings.CutPrefix(name, OrphanPrefix)
	ids, previous, _ := strings.Cut(rest, ".")
	digits, _, _ := strings.Cut(ids, "-")
	n, err := strconv.ParseUint(digits, 16, 32)
	return uint32(n), previous, isOrphan && err == nil
}

// IsAdopted reports whether name is a result of AdoptedName.
func IsAdopted(name string) bool {
	rest, isOrphan := strings.CutPrefix(name, OrphanPrefix)
	return isOrphan && strings.IndexAny(rest, "-.") == orphanDigits && rest[orphanDigits] == '-'
}

// RetryName returns the name under which the drain resends dead letters of the stream origin. id identifies the retry,
// and has no dot. No store contains a stream with this name, but a drain cursor is saved under it.
func RetryName(id, origin string) string { return OrphanPrefix + retryMark + id + "." + origin }

// IsRetry reports whether name refers to records that the upstream rejected and that are being resent.
func IsRetry(name string) bool { return strings.HasPrefix(name, OrphanPrefix+retryMark) }

// Origin returns the original name of an orphaned stream, under which its records are sent upstream.
// It returns any other name unchanged.
func Origin(name string) string {
	if rest, ok := strings.CutPrefix(name, OrphanPrefix); ok {
		_, name, _ = strings.Cut(rest, ".")
	}
	return name
}

// IsTable reports whether a stream holds the records of a table, even if it is orphaned.
func IsTable(name string) bool { return strings.HasPrefix(Origin(name), TablePrefix) }

// IsKept reports whether a stream holds records that wait for an operator, even if it is orphaned.
func IsKept(name string) bool { return strings.HasPrefix(Origin(name), keptPrefix) }
