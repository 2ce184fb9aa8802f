package session

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/metadata"
	"cistern/gossip/retry"
	"cistern/segstore/table"
)

// process is a gateway process that has or had clients. The table has an entry for it, beside those
// of its clients.
type process struct {
	Gateway string `msgpack:"g"`
	Started uint64 `msgpack:"s"` // higher than that of earlier processes of the gateway
	Clock   uint64 `msgpack:"c"` // time of the site when the entry was written

	// Positions are offsets below which the idle clients of the process have all records.
	Positions []storedOffsets `msgpack:"p,omitempty"`

	isDead bool   // at the last call of findDead
	diedAt uint64 // when findDead noticed it, by the clock of the site
}

// processKeys is the prefix of the keys of processes. Client ids have no zero byte.
const processKeys = "\x00life/"

func processKey(id uint32) string { return fmt.Sprintf("%s%08x", processKeys, id) }

const (
	clockInterval = 10 * time.Minute // the clock of the site may lose this time when all gateways restart
	clockLag      = time.Second      // if the time in an entry is older than that, its gateway has just started and needs the time of the site
	processKept   = time.Hour        // until the entry of a dead process is removed
)

// announce writes the entry of this process, in the background. mu is held.
func (s *Durable) announce() {
	s.mustWriteProcess = true
	retry.Wake(s.work)
}

// announceNow writes the entry of this process. After that, this gateway's table is up to date.
func (s *Durable) announceNow(ctx context.Context) error {
	s.mu.Lock()
	if s.started == 0 {
		s.started = max(1, s.clock.now())
	}
	p := process{Gateway: s.c.Gateway, Started: s.started, Clock: s.clock.now(), Positions: s.positions}
	isKnown := s.processWrittenAt > 0
	s.mustWriteProcess, s.processWrittenAt = false, max(1, p.Clock)
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	err := s.c.Table.Put(ctx, processKey(s.process), append([]byte{formatProcess}, encode(&p)...))
	if isKnown && errors.Is(err, table.ErrFull) {
		return nil // the table keeps the entry with the older positions
	}
	if err != nil {
		s.mu.Lock()
		s.mustWriteProcess = true
		if !isKnown {
			s.processWrittenAt = 0
		}
		s.mu.Unlock()
	}
	return err
}

// mustAnnounce reports whether the entry of this process has to be written before all others.
func (s *Durable) mustAnnounce() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mustWriteProcess || s.started == 0 && len(s.dirty) > 0
}

// loadProcesses reads the entries of all processes from the table.
func (s *Durable) loadProcesses() {
	for key := range s.c.Table.Range(processKeys) {
		s.loadProcess(key)
	}
}

// loadProcess reads the entry of a process from the table after a change.
func (s *Durable) loadProcess(key string) {
	number, err := strconv.ParseUint(strings.TrimPrefix(key, processKeys), 16, 32)
	if err != nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	id, p := uint32(number), &process{}
	value, _ := s.c.Table.Get(key)
	if len(value) == 0 || value[0] != formatProcess || msgpack.Unmarshal(value[1:], p) != nil {
		delete(s.processes, id)
		return
	}
	old := s.processes[id]
	if old != nil {
		p.isDead, p.diedAt = old.isDead, old.diedAt
	}
	s.processes[id] = p
	isBehind := p.Clock+ms(clockLag) < s.clock.now()
	s.clock.observe(p.Clock)
	switch {
	case id == s.process:
	case p.Gateway == s.c.Gateway && p.Started >= s.started: // an earlier process of this gateway, whose entry came late
		s.started = p.Started + 1
		s.announce()
	case old == nil && isBehind && s.c.IsAlive(p.Gateway) && s.c.Table.Leads(): // that gateway has just started, and needs the time of the site
		s.announce()
	}
}

// isDead reports whether a process has ended, or can't be reached. mu is held.
func (s *Durable) isDead(id uint32) bool {
	if id == s.process {
		return false
	}
	p := s.processes[id]
	if p == nil || p.Gateway == s.c.Gateway || !s.c.IsAlive(p.Gateway) {
		return true
	}
	for _, o := range s.processes {
		if o.Gateway == p.Gateway && o.Started > p.Started {
			return true
		}
	}
	return false
}

// findDead finds the processes that have died since the last tick. Their clients have ReturnTime to
// come back.
func (s *Durable) findDead() {
	died, old := map[uint32]bool{}, map[uint32]bool{}
	s.mu.Lock()
	now := s.clock.now()
	for id, p := range s.processes {
		isDead := s.isDead(id)
		if isDead && !p.isDead {
			died[id], p.diedAt = true, now
		}
		p.isDead = isDead
		if isDead && now >= p.diedAt+ms(processKept) {
			old[id], p.diedAt = true, now // if the entry can't be removed now, it is tried again after processKept
		}
	}
	s.mu.Unlock()
	if len(died)+len(old) == 0 {
		return
	}
	for id, value := range s.c.Table.Range("") {
		e, ok := decodeEntry(value)
		if !ok || !e.Connected {
			continue
		}
		delete(old, e.Process)
		if died[e.Process] {
			s.mu.Lock()
			if s.clients[id] == nil {
				s.plan(id, e)
			}
			s.mu.Unlock()
		}
	}
	s.removeProcesses(old)
}

// removeProcesses removes the entries of dead processes. No client has an entry that needs them.
func (s *Durable) removeProcesses(processes map[uint32]bool) {
	if len(processes) == 0 || !s.c.Table.Leads() {
		return
	}
	var changes []table.Change
	for id := range processes {
		changes = append(changes, table.Change{Key: processKey(id)})
	}
	ctx, cancel := context.WithTimeout(context.Background(), writeTimeout)
	defer cancel()
	s.c.Table.PutAll(ctx, changes)
}

// lastWritten returns the last written session of a client whose gateway did not send it. mu is
// held.
func (s *Durable) lastWritten(e *entry) []byte {
	state := decodeState(e.State)
	if state == nil {
		return nil
	}
	state.Interrupted = true
	if p := s.processes[e.Process]; p != nil && e.Idle {
		live := loadOffsets(p.Positions)
		for _, positions := range []map[metadata.PartitionID]int64{state.Positions, state.Published} {
			for id, at := range positions {
				positions[id] = max(at, live[id])
			}
		}
	}
	return encodeState(state)
}
