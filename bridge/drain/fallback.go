package drain

import (
	"maps"
	"slices"
	"sync"

	"cistern/bridge/status"
)

// Fallback names. docs/guides/hosted.md describes each one.
const (
	NoCompression      = "no-compression"       // a topic rejects compressed batches
	NoLeases           = "no-leases"            // old records are sent without a lease
	NoLookups          = "no-lookups"           // the gateway can't read a topic to find out which records have arrived
	NoCommandOffset    = "no-command-offset"    // the position in the command topic is stored only at the site
	NoTopicConfig      = "no-topic-config"      // the brokers don't support DescribeConfigs
	NoTopicIDs         = "no-topic-ids"         // the brokers don't report topic IDs
	NoClusterID        = "no-cluster-id"        // the brokers don't report a cluster ID
	PartialTopicConfig = "partial-topic-config" // a topic was created without some of its config
	NoRetain           = "no-retain"            // an MQTT broker rejects retained messages
	OneConnection      = "one-connection"       // an MQTT broker does not allow a second connection for reports
)

// Fallbacks tracks the fallbacks that a sink has had to use. The zero value is ready to use, and its methods
// are safe for concurrent use.
type Fallbacks struct {
	mu  sync.Mutex
	all map[string]status.Fallback
}

// Set adds a fallback, replacing any with the same name and subject (a topic, for example). It reports
// whether the fallback is new.
func (f *Fallbacks) Set(name, subject, detail string) (added bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.all == nil {
		f.all = map[string]status.Fallback{}
	}
	key := name + " " + subject
	_, known := f.all[key]
	f.all[key] = status.Fallback{Name: name, Detail: detail}
	return !known
}

// Clear removes a fallback once the feature works again.
func (f *Fallbacks) Clear(name, subject string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.all, name+" "+subject)
}

// List returns the fallbacks, sorted by name and subject.
func (f *Fallbacks) List() (list []status.Fallback) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, key := range slices.Sorted(maps.Keys(f.all)) {
		list = append(list, f.all[key])
	}
	return list
}
