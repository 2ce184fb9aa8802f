// Package part runs the long-running parts of an agent, and defines the order in which they shut down.
//
// A shutdown first cancels the parts that bring in new work, without waiting for them. It then stops one [Stage] after
// another. Within a stage, parts stop one at a time, in the reverse order of their start.
package part

import "context"

// Stage is a step of the shutdown.
type Stage int

// The stages, in shutdown order.
const (
	// Servers are the parts that accept records, and those that serve their clients. The last commit follows
	// them, except after a power failure: then it comes first, so that a slow client cannot delay it.
	Servers Stage = iota + 1
	// Uplink is the drain. After it has stopped, the agent writes the last drain positions to the site.
	Uplink
	// Membership keeps the gateway registered with its site. After it has stopped, the agent hands over the partitions
	// that it leads.
	Membership
	// Storage is the journal, and the remaining parts that must stop before it is closed.
	Storage
	// Final parts stop after the journal is closed, and have the normal time limit even after a power failure.
	Final
)

// The parts, in shutdown order.
var (
	Bridges       = ID{name: "bridges", stage: Servers, cancelEarly: true}
	Routes        = ID{name: "routes", stage: Servers, cancelEarly: true}
	MQTT          = ID{name: "mqtt", stage: Servers, cancelEarly: true}
	VirtualIP     = ID{name: "virtual IP", stage: Servers}
	Users         = ID{name: "users", stage: Servers}
	Kept          = ID{name: "kept records", stage: Servers, cancelEarly: true}
	AuditLog      = ID{name: "audit log", stage: Servers}
	Sessions      = ID{name: "sessions", stage: Servers}
	Commands      = ID{name: "commands", stage: Servers}
	CommandReader = ID{name: "command reader", stage: Servers, cancelEarly: true}
	Kafka         = ID{name: "kafka", stage: Servers, cancelEarly: true}
	Reports       = ID{name: "reports", stage: Servers, cancelEarly: true}
	Roster        = ID{name: "roster", stage: Servers, cancelEarly: true}
	Retries       = ID{name: "retries", stage: Servers, cancelEarly: true}
	Relay         = ID{name: "relay", stage: Servers}
	Interest      = ID{name: "interest", stage: Servers}
	Retained      = ID{name: "retained messages", stage: Servers}

	DrainAssignments = ID{name: "drain assignments", stage: Uplink}
	Drain            = ID{name: "drain", stage: Uplink}

	Site = ID{name: "site", stage: Membership}

	JournalCheck = ID{name: "journal check", stage: Storage}
	DeviceList   = ID{name: "device list", stage: Storage}
	Watch        = ID{name: "watch", stage: Storage}
	Board        = ID{name: "board", stage: Storage}
	SiteConfig   = ID{name: "site config", stage: Storage, cancelEarly: true}
	Clock        = ID{name: "clock", stage: Storage}
	Tables       = ID{name: "tables", stage: Storage}
	Forwarder    = ID{name: "forwarder", stage: Storage}
	PeerServer   = ID{name: "peer server", stage: Storage}
	Replicas     = ID{name: "replicas", stage: Storage}
	Journal      = ID{name: "journal", stage: Storage}

	Status            = ID{name: "status", stage: Final, cancelEarly: true}
	OrphanedLogs      = ID{name: "orphaned logs", stage: Final}
	ForwardedRequests = ID{name: "forwarded requests", stage: Final}
	ConsumerGroups    = ID{name: "consumer groups", stage: Final}
	DiskQuotas        = ID{name: "disk quotas", stage: Final}
	Losses            = ID{name: "losses", stage: Final}
	Links             = ID{name: "links", stage: Final}
	DiskStalls        = ID{name: "disk stalls", stage: Final}
	Addresses         = ID{name: "addresses", stage: Final}
	Peers             = ID{name: "peers", stage: Final}
	Keeper            = ID{name: "keeper", stage: Final}
	Gossip            = ID{name: "gossip", stage: Final}
	Quorum            = ID{name: "quorum", stage: Final}
	SitePort          = ID{name: "site port", stage: Final}
)

// ID identifies a part, and holds its place in the shutdown.
type ID struct {
	name        string
	stage       Stage
	cancelEarly bool // as soon as the shutdown begins, ahead of its stage
}

// String returns the part's name for logs and errors.
func (id ID) String() string { return id.name }

// StartFunc starts a part. run must not return before its context is canceled, unless the part has failed.
type StartFunc func(id ID, run func(context.Context) error)
