package controller

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

// records is a set of record numbers in s/0.
type records map[int]bool

// disk is a gateway's disk, holding a log of s/0. At startup, a gateway orphans the log unless it is the
// log's owner.
type disk struct {
	id              string
	logID           int
	starts          uint64
	owner           string // the gateway that wrote the log, or "" if the log must be orphaned
	log             records
	orphanedLogs    []metadata.Logs // logs that were orphaned
	orphanedRecords records         // the records in those logs
}

func (d *disk) store() string { return fmt.Sprintf("%s-%d", d.id, d.logID) }

// has reports whether the disk holds these logs, either in use or orphaned.
func (d *disk) has(l metadata.Logs) bool {
	return d.store() == l.Store || slices.ContainsFunc(d.orphanedLogs, func(o metadata.Logs) bool { return o.Store == l.Store })
}

// copied returns a copy of the disk.
func (d *disk) copied() *disk {
	o := *d
	o.log, o.orphanedRecords, o.orphanedLogs = maps.Clone(d.log), maps.Clone(d.orphanedRecords), slices.Clone(d.orphanedLogs)
	return &o
}

// diskSite is a site whose operators swap, copy, replace and restore disks.
type diskSite struct {
	*site
	*rand.Rand
	names     []string
	disks     map[string]*disk // installed disks, by gateway name
	spare     []*disk          // not in any gateway
	on        map[string]bool  // running gateways
	acked     int
	orphaned  records // records that were in orphaned logs when an operator elected a leader
	resumed   int
	elected   int // number of elections by an operator
	diskCount int // number of disks created so far
}

func newDiskSite(t *testing.T, seed uint64) *diskSite {
	s := &diskSite{site: newSite(t), Rand: rand.New(rand.NewPCG(seed, 0)), names: []string{"a", "b", "c", "d"}, disks: map[string]*disk{}, on: map[string]bool{}, orphaned: records{}}
	for _, n := range s.names {
		s.disks[n] = s.newDisk()
		s.start(n)
	}
	s.stream("s", 1, 3, 2)
	s.ack()
	return s
}

func (s *diskSite) newDisk() *disk {
	s.diskCount++
	return &disk{id: fmt.Sprint("card", s.diskCount), log: records{}, orphanedRecords: records{}}
}

func (s *diskSite) start(name string) {
	c := s.disks[name]
	c.starts++
	if c.owner != name {
		maps.Copy(c.orphanedRecords, c.log)
		c.orphanedLogs = append(c.orphanedLogs, metadata.Logs{Store: c.store(), Incarnation: c.starts * metadata.StartStep})
		c.log, c.owner = records{}, name
		c.logID = 1 + s.IntN(1e9)
	}
	s.do(metadata.Change{Register: &metadata.Register{Name: name, Address: name, StoreID: c.store(), Orphans: c.orphanedLogs,
		StoreIncarnation: c.starts*metadata.StartStep + s.Uint64N(metadata.StartStep)}})
	s.on[name] = true
}

func (s *diskSite) stop(name string) {
	m, _ := s.img.Member(name)
	s.fence(m.ID)
	s.on[name] = false
}

// ack acknowledges a record by adding it to all in-sync replicas, if there are enough of them.
func (s *diskSite) ack() {
	p := s.img.Partition(s0)
	if p.Leader == metadata.NoNode || len(p.ISR) < 2 {
		return
	}
	s.acked++
	for _, n := range p.ISR {
		s.disks[s.img.NameOf(n)].log[s.acked] = true
	}
}

// follow copies the leader's log to each follower. A follower with diverging records orphans its log first.
func (s *diskSite) follow() {
	for _, name := range s.names {
		p := s.img.Partition(s0)
		m, _ := s.img.Member(name)
		if !s.on[name] || p.Leader == metadata.NoNode || p.InISR(m.ID) || !p.IsReplica(m.ID) {
			continue
		}
		from, c := s.disks[s.img.NameOf(p.Leader)], s.disks[name]
		for r := range c.log {
			if !from.log[r] {
				c.owner = ""
			}
		}
		if c.owner == "" {
			s.stop(name)
			s.start(name)
		}
		c.log = maps.Clone(from.log)
	}
	s.catchUp()
}

// settle applies Decide's changes until none is due. since is how long the gateways have been up or down.
func (s *diskSite) settle(since time.Duration) {
	var off []metadata.NodeID
	for _, n := range members(s.img) {
		if !s.on[s.img.NameOf(n)] {
			off = append(off, n)
		}
	}
	for range 100 {
		s.follow()
		due := Decide(time.UnixMilli(1), s.img, s.alive(since, off...), DefaultPolicy())
		if len(due) == 0 {
			return
		}
		for _, c := range due {
			if s.apply(c); c.Resume != nil {
				s.resumed++
				s.checkRecords(c.Resume.Node)
			}
		}
	}
	s.t.Fatal("changes are still due")
}

// followHint elects a leader if the status would recommend it, which it does when the complete logs are
// orphaned.
func (s *diskSite) followHint() {
	p := s.img.Partition(s0)
	if p.Leader != metadata.NoNode || !s.img.IsOrphaned(s.img.CompleteLogs(p)) {
		return
	}
	i := slices.IndexFunc(p.Replicas, func(n metadata.NodeID) bool { return !s.img.Members[n].Fenced })
	if i < 0 {
		return
	}
	s.do(metadata.Change{Elect: &metadata.Elect{Partition: s0, Node: p.Replicas[i], PartitionEpoch: p.PartitionEpoch, Unclean: true}})
	s.elected++
	for _, c := range s.disks {
		maps.Copy(s.orphaned, c.orphanedRecords)
	}
	s.checkRecords(p.Replicas[i])
}

// checkRecords checks that every acknowledged record is in the leader's log, or was orphaned before an
// operator's election.
func (s *diskSite) checkRecords(leader metadata.NodeID) {
	all := maps.Clone(s.disks[s.img.NameOf(leader)].log)
	maps.Copy(all, s.orphaned)
	for r := 1; r <= s.acked; r++ {
		if !all[r] {
			s.t.Fatalf("the partition resumed without record %d", r)
		}
	}
}

// change swaps, replaces, restores or copies a disk, or makes a gateway leave its site. It only affects
// gateways that are down.
func (s *diskSite) change() {
	a, b := s.names[s.IntN(4)], s.names[s.IntN(4)]
	if s.on[a] || s.on[b] {
		return
	}
	switch s.IntN(12) {
	case 0:
		s.disks[a], s.disks[b] = s.disks[b], s.disks[a]
	case 1: // a new disk
		s.spare = append(s.spare, s.disks[a])
		s.disks[a] = s.newDisk()
	case 2: // a previously used disk
		if len(s.spare) > 0 {
			i := s.IntN(len(s.spare))
			s.disks[a], s.spare[i] = s.spare[i], s.disks[a]
		}
	case 3: // a copy of another disk
		if a != b {
			s.spare = append(s.spare, s.disks[a])
			s.disks[a] = s.disks[b].copied()
		}
	default: // the gateway leaves its site and returns
		s.disks[a].owner = ""
	}
}

// A partition without an in-sync replica resumes automatically only if every acknowledged record is in the
// new leader's log. The election that the status recommends loses no records either. In all other cases the
// partition waits, and a spare disk holds the missing logs.
func TestResume(t *testing.T) {
	resumed, elected, leaderless := 0, 0, 0
	for seed := range uint64(200) {
		s := newDiskSite(t, seed)
		for range 60 {
			switch name := s.names[s.IntN(4)]; {
			case s.IntN(3) == 0:
				s.change()
			case s.on[name]:
				s.stop(name)
			case s.IntN(2) == 0:
				s.start(name)
			}
			if s.IntN(2) == 0 {
				s.settle(time.Second)
				s.followHint()
			}
			s.ack()
		}
		for _, name := range s.names {
			if !s.on[name] {
				s.start(name)
			}
		}
		s.settle(time.Hour)
		s.followHint()
		resumed, elected = resumed+s.resumed, elected+s.elected
		if p := s.img.Partition(s0); p.Leader == metadata.NoNode {
			leaderless++
			if !slices.ContainsFunc(s.spare, func(c *disk) bool { return c.has(s.img.CompleteLogs(p)) }) {
				t.Fatalf("seed %d: %+v has no leader, and no spare disk has its logs", seed, p)
			}
		}
	}
	if resumed < 50 || elected < 10 || leaderless < 10 {
		t.Errorf("%d partitions resumed, %d needed an election, and %d have no leader; want at least 50, 10 and 10", resumed, elected, leaderless)
	}
}

// The last in-sync gateway gets a new disk, and the partition waits for the old one. An earlier copy of the
// old disk is not enough, nor is the old disk in a different gateway.
func TestResumeAfterNewDisk(t *testing.T) {
	for name, c := range map[string]struct {
		do    func(s *diskSite, last, copied *disk)
		leads bool
		off   string // a gateway that is not started again
	}{
		"the old disk is lost":                                   {do: func(*diskSite, *disk, *disk) {}},
		"the old disk is in a again":                             {do: func(s *diskSite, last, _ *disk) { s.disks["a"] = last }, leads: true},
		"the old disk is in b":                                   {do: func(s *diskSite, last, _ *disk) { s.disks["b"] = last }},
		"the old disk is in b, a is down":                        {do: func(s *diskSite, last, _ *disk) { s.disks["b"] = last }, off: "a"},
		"an earlier copy is in a":                                {do: func(s *diskSite, _, copied *disk) { s.disks["a"] = copied }},
		"an earlier copy is in b":                                {do: func(s *diskSite, _, copied *disk) { s.disks["b"] = copied }},
		"the old disk is in a again, b has orphaned its log":     {do: func(s *diskSite, last, _ *disk) { s.disks["a"], s.disks["b"].owner = last, "" }, leads: true},
		"the old disk is lost, b and c have orphaned their logs": {do: func(s *diskSite, last, _ *disk) { s.disks["b"].owner, s.disks["c"].owner = "", "" }},
	} {
		t.Run(name, func(t *testing.T) {
			s := newDiskSite(t, 1)
			s.alterStream("s", func(c *metadata.StreamConfig) { c.MinInsync = 1 }) // so that no replica is eligible
			s.stop("d")
			s.settle(time.Hour) // a, b and c have the replicas
			s.stop("a")
			copied := s.disks["a"].copied()
			s.start("a")
			s.settle(time.Second)
			s.ack()
			for _, n := range []string{"b", "c", "a"} {
				s.stop(n)
			}
			last := s.disks["a"]
			s.disks["a"] = s.newDisk()
			s.start("a")
			s.stop("a")
			c.do(s, last, copied)
			for _, n := range []string{"a", "b", "c"} {
				if n != c.off {
					s.start(n)
					s.settle(time.Second)
				}
			}
			s.settle(time.Hour)
			if p := s.img.Partition(s0); (p.Leader != metadata.NoNode) != c.leads {
				t.Errorf("got %+v, want a leader: %v", p, c.leads)
			}
		})
	}
}

// The last in-sync gateway is renamed, so it registers as a new gateway with its logs orphaned. The partition
// waits for an operator to elect a leader.
func TestElectionAfterRename(t *testing.T) {
	s := newDiskSite(t, 1)
	s.alterStream("s", func(c *metadata.StreamConfig) { c.MinInsync = 1 }) // so that no replica is eligible
	s.stop("d")
	s.settle(time.Hour) // a, b and c have the replicas
	for _, n := range []string{"b", "c", "a"} {
		s.stop(n)
	}
	if p := s.img.Partition(s0); s.img.NameOf(p.ISR[0]) != "a" {
		t.Fatalf("got %+v, want a as the last in-sync replica", p)
	}
	s.disks["e"], s.disks["a"] = s.disks["a"], s.newDisk()
	s.names = append(s.names, "e")
	for _, n := range []string{"b", "c", "e"} {
		s.start(n)
	}
	s.settle(time.Second)
	if p := s.img.Partition(s0); p.Leader != metadata.NoNode {
		t.Fatalf("got %+v, want no leader", p)
	}
	s.followHint()
	if p := s.img.Partition(s0); p.Leader == metadata.NoNode {
		t.Errorf("after the election: got %+v, want a leader", p)
	}
}
