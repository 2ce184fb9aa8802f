package metadata

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// ReservedPrefix begins the names of internal streams, which no configuration may use. Each gateway
// has its own, except for tables and the audit log, which belong to the site.
const ReservedPrefix = "cistern."

// Streams that belong to another stream, whose name follows the prefix.
const (
	// ParkedPrefix begins the stream of batches that wait for a partition's leader.
	ParkedPrefix = ReservedPrefix + "parked."
	// ForeignPrefix begins an orphaned stream: its logs no longer belong to the stream that they were written for,
	// because the gateway joined or left a site, or because the site continued without them. See OrphanName and AdoptedName.
	ForeignPrefix = ReservedPrefix + "foreign."
	// RetryPrefix begins the name under which the drain has records that the centre refused, and that
	// are sent again. Hex digits and a dot follow. No store has such a stream.
	RetryPrefix = ForeignPrefix + "retry-"
	// TablePrefix begins the stream of a table: see segstore/table. It has a replica on every
	// gateway of the site, and never leaves the site.
	TablePrefix = ReservedPrefix + "table."

	// RefusedStream has the messages of devices that can never be stored elsewhere, with the reasons. Each
	// gateway has its own, which is small and never drained.
	RefusedStream = ReservedPrefix + "refused"
	// QuarantineStream has the records that the centre refuses for good, with the reasons. Each gateway has its own,
	// beside its journal. It is drained only on an operator's order.
	QuarantineStream = ReservedPrefix + "quarantine"
	// StatusStream has the reports of the gateways of a site in the last day. Each gateway has its own, which is never
	// drained. At the centre, the topic with this name has the latest report of each gateway: see agent/api.Report.
	StatusStream = ReservedPrefix + "status"
	// AuditStream is the audit log: see agent/admin/audit. It belongs to the site, and is the only internal stream that a configuration may
	// declare.
	AuditStream = ReservedPrefix + "audit"

	foreignDigits = 8
	// reservedRoom is the number of bytes by which a reserved name may exceed StreamNameMax.
	reservedRoom = len(ForeignPrefix) + 2*(foreignDigits+1) + len(ParkedPrefix)
)

// Streams of the downlink, with one partition each. They are ordinary streams of the site, but only gateways write to them.
const (
	OrdersStream   = "cistern-orders"   // messages from the centre for devices; never drained
	ReceiptsStream = "cistern-receipts" // answers to their senders
)

// AuditStreamConfig returns the defaults of AuditStream. It is not drained, since a topic that nobody has asked for would stop the
// drain at most upstreams.
func AuditStreamConfig() StreamConfig {
	c := DefaultStreamConfig(AuditStream)
	c.SiteOnly, c.RetentionTime, c.RetentionBytes = true, 365*24*time.Hour, 16<<20
	return c
}

// IsOfDownlink reports whether name is OrdersStream or ReceiptsStream.
func IsOfDownlink(name string) bool { return name == OrdersStream || name == ReceiptsStream }

// IsReserved reports whether name is that of an internal stream.
func IsReserved(name string) bool { return strings.HasPrefix(name, ReservedPrefix) }

// IsOfGateway reports whether a stream belongs to one gateway, and not to its site.
func IsOfGateway(name string) bool {
	isOwnOrphan := IsForeign(name) && !IsAdopted(name)
	return isOwnOrphan || name == RefusedStream || name == StatusStream
}

// IsForeign reports whether name is that of a stream that was set aside.
func IsForeign(name string) bool { return strings.HasPrefix(name, ForeignPrefix) }

// OrphanName returns the name of an orphaned stream that belongs to one gateway: ForeignPrefix, number in eight hex digits, a
// dot, and the stream's previous name. A gateway gives later orphans higher numbers, so their names sort by age.
func OrphanName(number uint32, previous string) string {
	return fmt.Sprintf("%s%08x.%s", ForeignPrefix, number, previous)
}

// AdoptedName returns the name under which a site replicates an orphaned stream: see Adopt. It is like OrphanName, with a dash
// and id in eight hex digits after the number. id must be random, because other gateways use the same numbers.
func AdoptedName(number, id uint32, previous string) string {
	return fmt.Sprintf("%s%08x-%08x.%s", ForeignPrefix, number, id, previous)
}

// ParseOrphanName returns the arguments of OrphanName or AdoptedName. ok is false for any other name.
func ParseOrphanName(name string) (number uint32, previous string, ok bool) {
	rest, isOrphan := strings.CutPrefix(name, ForeignPrefix)
	ids, previous, _ := strings.Cut(rest, ".")
	digits, _, _ := strings.Cut(ids, "-")
	n, err := strconv.ParseUint(digits, 16, 32)
	return uint32(n), previous, isOrphan && err == nil
}

// IsAdopted reports whether name is an AdoptedName.
func IsAdopted(name string) bool {
	rest, isOrphan := strings.CutPrefix(name, ForeignPrefix)
	return isOrphan && strings.IndexAny(rest, "-.") == foreignDigits && rest[foreignDigits] == '-'
}

// IsRetry reports whether name is that of records that the centre refused, and that are sent again.
func IsRetry(name string) bool { return strings.HasPrefix(name, RetryPrefix) }

// Origin returns the original name of a parked or foreign stream, under which its records are
// sent to the centre. It returns any other name unchanged.
func Origin(name string) string {
	if rest, ok := strings.CutPrefix(name, ForeignPrefix); ok {
		_, name, _ = strings.Cut(rest, ".")
	}
	return strings.TrimPrefix(name, ParkedPrefix)
}

// IsTable reports whether a stream has the records of a table, even if it is parked or foreign.
func IsTable(name string) bool { return strings.HasPrefix(Origin(name), TablePrefix) }
