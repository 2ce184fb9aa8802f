package drain

import (
	"cmp"
	"slices"

	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// When the uplink leads to another cluster, that one receives only the backlog: the earlier records may have been
// mirrored to it, and no lookup could find them there. This file tracks which records those are, so that an operator
// can decide.

// Cluster identifies a Kafka cluster, and how the gateway finds it.
type Cluster struct {
	ID      string
	Address uint32 // see Config.Address
}

// clusterHistory is what a ledger needs besides its destinations to tell which records were left behind.
type clusterHistory struct {
	Address   uint32 `msgpack:"address,omitempty"`   // of the last attempt
	Unplanned bool   `msgpack:"unplanned,omitempty"` // see status.LeftBehind
	// The last arguments of Drainer.Settle, until the cluster changes again.
	Settled     string `msgpack:"settled,omitempty"`
	SettledFrom int64  `msgpack:"settled_from,omitempty"`
}

// enter notes that the uplink leads to c, and reports whether the last attempt went to another cluster.
func (l *ledger) enter(c Cluster) (isNew bool) {
	h := &l.Clusters
	isNew = len(l.Destinations) > 0 && l.lastCluster() != c.ID
	if isNew && h.Settled != c.ID {
		hasSameAddress := c.Address != 0 && c.Address == h.Address
		h.Unplanned = h.Unplanned || hasSameAddress
		h.Settled = ""
	}
	h.Address = c.Address
	return isNew
}

func (l *ledger) lastCluster() string {
	if len(l.Destinations) == 0 {
		return ""
	}
	return l.Destinations[len(l.Destinations)-1].Cluster
}

// unsettle makes the records that went to previous clusters count as left behind again, if some are still stored. It is
// for a topic that was deleted along with their copies.
func (f *flow) unsettle() {
	start := f.log.StartOffset()
	f.mu.Lock()
	l := &f.ledger
	isStored := func(d status.Destination) bool { return d.Cluster != l.lastCluster() && d.To > start }
	wasSettled := l.Clusters.Settled != "" && slices.ContainsFunc(l.Destinations, isStored)
	if wasSettled {
		l.Clusters = clusterHistory{Address: l.Clusters.Address, Unplanned: true}
	}
	f.mu.Unlock()
	if wasSettled {
		f.saveLazily()
	}
}

// leftBehind returns the part of log below drained that went to other clusters than present, or zero if there is none.
// It works on a copy of the ledger, since a partition that is paused or stopped has made no attempt at present yet.
func (l ledger) leftBehind(present Cluster, log Log, drained int64) status.LeftBehind {
	present.ID = cmp.Or(present.ID, l.lastCluster())
	l.enter(present)
	b := status.LeftBehind{Partition: log.Partition().String(), Cluster: present.ID, From: drained, Unplanned: l.Clusters.Unplanned}
	for _, d := range l.Destinations {
		if d.Cluster != present.ID {
			b.From = min(b.From, d.From)
			b.To = max(b.To, min(cmp.Or(d.To, drained), drained))
		}
	}
	if l.Clusters.Settled == present.ID {
		b.To = min(b.To, l.Clusters.SettledFrom)
	}
	if b.From >= b.To {
		return status.LeftBehind{}
	}
	b.Stored = max(0, b.To-max(b.From, log.StartOffset()))
	return b
}

// Settle removes the records from offset from on from a partition's [status.LeftBehind] in a cluster, after an operator has
// replayed or dismissed them. from must be 0 if no others are left. It returns an error if this drainer does not have the
// partition, or a wrapped error from State.PutSync.
func (d *Drainer) Settle(p metadata.PartitionID, cluster string, from int64) error {
	part, err := d.find(p)
	if err != nil {
		return err
	}
	return part.put(func() (undo func()) {
		h := &part.ledger.Clusters
		was := *h
		part.ledger.enter(Cluster{ID: cluster, Address: d.cfg.Address})
		h.Settled = cluster
		h.SettledFrom = from
		h.Unplanned = h.Unplanned && from > 0
		return func() { *h = was }
	})
}
