package session

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/table"
)

// process is a gateway process that has or had clients. It has its own table entry, alongside those of its
// clients.
type process struct {
	Gateway string `msgpack:"g"`
	Started uint64 `msgpack:"s"` // higher than for any earlier process of the gateway
	Clock   uint64 `msgpack:"c"` // site time when the entry was written

	// Positions are the offsets below which the process's idle clients have received all records.
	Positions []storedOffsets `msgpack:"p,omitempty"`

	dead   bool   // as of the last call to findDead
	diedAt uint64 // when findDead noticed it, by the site clock
}

// processKeyPrefix is the key prefix of process entries, and is part of the on-disk format. Client IDs cannot
// contain a zero byte.
const processKeyPrefix = "\x00process/"

func processKey(id uint32) string { return fmt.Sprintf("%s%08x", processKeyPrefix, id) }

const (
	clockInterval  = 10 * time.Minute // the site clock may lose this much time when all gateways restart
	clockLag       = time.Second      // an entry whose time lags by more than this is from a newly started gateway that needs the site time
	deadProcessTTL = time.Hour        // how long the entry of a dead process is kept
)

// announce schedules a background write of this process's entry. d.mu must be held.
func (d *Durable) announce() {
	d.mustWriteProcess = true
	chans.Wake(d.work)
}

// announceNow writes this process's entry. Once it succeeds, the local table is up to date.
func (d *Durable) announceNow(ctx context.Context) error {
	d.mu.Lock()
	if d.started == 0 {
		d.started = max(1, d.clock.now())
	}
	p := process{Gateway: d.c.Gateway, Started: d.started, Clock: d.clock.now(), Positions: d.positions}
	known := d.processWrittenAt > 0
	d.mustWriteProcess = false
	d.processWrittenAt = max(1, p.Clock)
	d.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, d.c.Table.Timeout(writeTimeout))
	defer cancel()
	err := d.c.Table.Put(ctx, processKey(d.process), append([]byte{formatProcess}, encode(&p)...))
	if known && errors.Is(err, table.ErrFull) {
		return nil // the table keeps the entry with the older positions
	}
	if err != nil {
		d.mu.Lock()
		d.mustWriteProcess = true
		if !known {
			d.processWrittenAt = 0
		}
		d.mu.Unlock()
	}
	return err
}

// mustAnnounce reports whether this process's entry must be written before any other.
func (d *Durable) mustAnnounce() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mustWriteProcess || (d.started == 0 && len(d.dirty) > 0)
}

// loadProcesses reads the entries of all processes from the table.
func (d *Durable) loadProcesses() {
	for key := range d.c.Table.Range(processKeyPrefix) {
		d.loadProcess(key)
	}
}

// loadProcess rereads a process's entry from the table after a change.
func (d *Durable) loadProcess(key string) {
	number, err := strconv.ParseUint(strings.TrimPrefix(key, processKeyPrefix), 16, 32)
	if err != nil {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	id := uint32(number)
	p := &process{}
	value, _ := d.c.Table.Get(key)
	if len(value) == 0 || value[0] != formatProcess || msgpack.Unmarshal(value[1:], p) != nil {
		delete(d.processes, id)
		return
	}
	old := d.processes[id]
	if old != nil {
		p.dead = old.dead
		p.diedAt = old.diedAt
	}
	d.processes[id] = p
	isBehind := p.Clock+ms(clockLag) < d.clock.now()
	justStarted := old == nil && isBehind
	d.clock.observe(p.Clock)
	switch {
	case id == d.process:
	case p.Gateway == d.c.Gateway && p.Started >= d.started: // a late entry from an earlier process of this gateway
		d.started = p.Started + 1
		d.announce()
	case justStarted && d.c.Alive(p.Gateway) && d.c.Table.Leads(): // that gateway needs the site time
		d.announce()
	}
}

// isDead reports whether a process has exited or is unreachable. d.mu must be held.
func (d *Durable) isDead(id uint32) bool {
	if id == d.process {
		return false
	}
	p := d.processes[id]
	if p == nil || p.Gateway == d.c.Gateway || !d.c.Alive(p.Gateway) {
		return true
	}
	for _, o := range d.processes {
		if o.Gateway == p.Gateway && o.Started > p.Started {
			return true
		}
	}
	return false
}

// findDead finds the processes that have died since the last tick. Their clients have ReconnectGrace to
// reconnect.
func (d *Durable) findDead() {
	died := map[uint32]bool{}
	old := map[uint32]bool{}
	d.mu.Lock()
	now := d.clock.now()
	for id, p := range d.processes {
		dead := d.isDead(id)
		if dead && !p.dead {
			died[id] = true
			p.diedAt = now
		}
		p.dead = dead
		if dead && now >= p.diedAt+ms(deadProcessTTL) {
			old[id] = true
			p.diedAt = now // if removing the entry fails, retry after deadProcessTTL
		}
	}
	d.mu.Unlock()
	if len(died)+len(old) == 0 {
		return
	}
	for id, value := range d.c.Table.Range("") {
		e, ok := decodeEntry(value)
		if !ok || !e.Connected {
			continue
		}
		delete(old, e.Process)
		if died[e.Process] {
			d.mu.Lock()
			if d.clients[id] == nil {
				d.schedule(id, e)
			}
			d.mu.Unlock()
		}
	}
	d.removeProcesses(old)
}

// removeProcesses removes the entries of dead processes that no client entry depends on.
func (d *Durable) removeProcesses(processes map[uint32]bool) {
	if len(processes) == 0 || !d.c.Table.Leads() {
		return
	}
	var changes []table.Change
	for id := range processes {
		changes = append(changes, table.Change{Key: processKey(id)})
	}
	ctx, cancel := context.WithTimeout(context.Background(), writeTimeout)
	defer cancel()
	d.c.Table.PutAll(ctx, changes)
}

// lastWritten returns the most recently written session of a client whose gateway did not hand it over. d.mu
// must be held.
func (d *Durable) lastWritten(e *entry) []byte {
	state := decodeState(e.State)
	if state == nil {
		return nil
	}
	state.Interrupted = true
	if p := d.processes[e.Process]; p != nil && e.Idle {
		live := loadOffsets(p.Positions)
		for _, positions := range []map[metadata.PartitionID]int64{state.Positions, state.Published} {
			for id, at := range positions {
				positions[id] = max(at, live[id])
			}
		}
	}
	return encodeState(state)
}
