package config

import (
	"errors"
	"slices"
	"time"

	"cistern/bridge/kafka/broker"
	"cistern/bridge/mqtt"
	"cistern/bridge/record"
	"cistern/firmware/board"
	"cistern/firmware/card"
	"cistern/gossip/metadata"
)

// Config is a gateway's configuration. The options are documented in sample.toml.
type Config struct {
	Gateway  Gateway                 `toml:"gateway"`
	Site     Site                    `toml:"site"`
	Storage  Storage                 `toml:"storage"`
	Streams  []metadata.StreamConfig `toml:"stream"`
	MQTT     MQTT                    `toml:"mqtt"`
	Bridges  []Bridge                `toml:"bridge"`
	Kafka    broker.Listener         `toml:"kafka"`
	Uplink   Uplink                  `toml:"uplink"`
	Downlink Downlink                `toml:"downlink"`
	Status   Status                  `toml:"status"`
	Log      Log                     `toml:"log"`
	Board    board.Config            `toml:"board"`
	Machine  card.Machine            `toml:"machine"`

	Internal Internal `toml:"internal"`

	stamps  map[string]string // file size and mtime by option; see namedFile.isStamped
	from    Sources
	layers  *Layers
	ignored []string // see Ignored
}

// Sources returns the local config that c was loaded from.
func (c *Config) Sources() Sources { return c.from }

// Gateway holds the gateway's name, its site's name and its data directory.
type Gateway struct {
	Name string `toml:"name"` // "" for the host name
	Site string `toml:"site"`
	Data string `toml:"data"`
}

// Storage limits the journal's disk usage.
type Storage struct {
	MaxBytes         int64 `toml:"max_bytes"`
	DailyWriteBudget int64 `toml:"daily_write_budget"` // in bytes; 0 for no budget, or BudgetAuto
}

// BudgetAuto is daily_write_budget = "auto": the budget depends on the disk.
const BudgetAuto = int64(metadata.WindowAuto) // a keyword has the same value in every option

// minSegments is the number of segments a lane needs: the active one, the next one, and two for stored
// records.
const minSegments = 4

// MQTT configures the MQTT server and message routing.
type MQTT struct {
	mqtt.Limits
	PasswordFile string          `toml:"password_file"` // users for all listeners, including [kafka]; "" for none
	ACLFile      string          `toml:"acl_file"`      // "" if every client may use every topic
	QueueQoS0    bool            `toml:"queue_qos0"`
	Headers      []string        `toml:"headers"` // see HasHeader
	Listeners    []mqtt.Listener `toml:"listener"`
	Routes       []record.Route  `toml:"route"`
}

// HasHeader reports whether every record gets an optional header, such as record.HeaderID. If not, records
// that need the header still have it.
func (m *MQTT) HasHeader(name string) bool { return slices.Contains(m.Headers, name) }

// Addresses returns the addresses of the listeners.
func (m *MQTT) Addresses() (all []string) {
	for _, l := range m.Listeners {
		all = append(all, l.Address)
	}
	return all
}

// ACLFiles returns the distinct ACL files of [mqtt] and its listeners.
func (m *MQTT) ACLFiles() []string {
	all := []string{m.ACLFile}
	for _, l := range m.Listeners {
		all = append(all, l.ACLFile)
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(path string) bool { return path == "" })
}

// Status configures the status server's addresses and how often reports are sent upstream.
type Status struct {
	Socket string        `toml:"socket"` // "" for cistern.sock in the data directory
	HTTP   string        `toml:"http"`   // "" for none
	Hosts  []string      `toml:"hosts"`  // additional host names for the HTTP server
	Report time.Duration `toml:"report"` // 0: no reports

	// The certificate of the HTTP server, in PEM. Without one, a network address gets a self-signed certificate.
	CertFile string `toml:"cert_file"`
	KeyFile  string `toml:"key_file"`
}

// Log configures the log level.
type Log struct {
	Level string `toml:"level"`
}

// Stream returns the named stream's configuration and whether it is declared. The audit log always counts as
// declared, although it is not created until its first record is written.
func (c *Config) Stream(name string) (metadata.StreamConfig, bool) {
	for _, s := range c.Streams {
		if s.Name == name {
			return s, true
		}
	}
	if name == metadata.AuditStream {
		return metadata.AuditStreamConfig(), true
	}
	return metadata.StreamConfig{}, false
}

// FirstTarget returns metadata.FirstTarget for a new stream. If the site has the default name, the gateway's
// name is used instead, because otherwise all unnamed sites would write to the same upstream partition.
func (c *Config) FirstTarget(s *metadata.StreamConfig) int64 {
	name := c.Gateway.Site
	if !c.HasSiteName() {
		name = c.Gateway.Name
	}
	return metadata.FirstTarget(name, s.Partitions)
}

// ErrPartitionsFixed is returned on an attempt to change a stream's partition count.
var ErrPartitionsFixed = errors.New("the number of partitions can't be changed: keys would move to other partitions, and lose their order")

// MorePartitionsHint is the fix for ErrPartitionsFixed.
const MorePartitionsHint = "keep that number. First enlarge the Kafka topic, then declare a new stream with that topic and as many partitions, " +
	"and move the routes to it: see docs/guides/undo.md#too-few-partitions"
