package fullstack

import (
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/downlink"
	"cistern/gossip/metadata"
	"cistern/segstore/logreader"
	"cistern/segstore/replica/repair"
)

// The exception for an offline partition must not hide other reorderings.
func TestOfflinePartitionExcusesOnlyItsMessages(t *testing.T) {
	for name, test := range map[string]struct {
		older, newer sentMessage
		wantExcused  bool
	}{
		"a local message in an offline partition": {sentMessage{local: true}, sentMessage{wasOffline: true}, true},
		"a local message in a working partition":  {sentMessage{local: true}, sentMessage{}, false},
		"another command":                         {sentMessage{wasOffline: true}, sentMessage{wasOffline: true}, false},
	} {
		d := &subscriber{id: "press", hasSession: true, seen: []delivery{{n: 1, id: "1"}, {n: 0, id: "0"}}}
		s := &site{counts: map[string]int{}}
		s.traffic.sent = []*sentMessage{&test.older, &test.newer}
		for i, m := range s.traffic.sent {
			m.topic, m.recipient = d.topic(), d
			m.from = time.Unix(int64(i), 0)
			m.acceptedBy = m.from
		}
		if err := s.checkArrival(d, 1); (err == nil) != test.wantExcused {
			t.Errorf("a command overtakes %s: got %v, want excused=%t", name, err, test.wantExcused)
		}
	}
}

func second(n int64) time.Time { return time.Unix(n, 0) }

// A site that has lost its position may hold commands back only until it has a new one.
func TestLostPositionExcusesOnlyNextCommands(t *testing.T) {
	for name, test := range map[string]struct {
		lostAt                  int64
		onlyInSync, wantExcused bool
	}{
		"the only disk lost the last position": {15, true, true},
		"another replica had the position":     {15, false, false},
		"the site has read a command since":    {5, true, false},
		"the loss came after the receipt":      {25, true, false},
	} {
		read := &sentMessage{span: span{from: second(10)}, acceptedBy: second(11), receipts: []downlink.Receipt{{State: downlink.Pending}}}
		held := &sentMessage{span: span{second(20), second(21)}, acceptedBy: second(21),
			receipts: []downlink.Receipt{{State: downlink.Unknown, Reason: "the site held it back"}}}
		loss := &fsyncLoss{flushed: second(test.lostAt - 1), cut: second(test.lostAt),
			partitions: map[metadata.PartitionID]*lossPartition{{Stream: metadata.CommandsStream}: {onlyInSync: test.onlyInSync}}}
		s := &site{counts: map[string]int{}, fsyncLosses: []*fsyncLoss{loss}}
		s.traffic.sent = []*sentMessage{read, held}
		if err := s.checkReceipts(1, held); (err == nil) != test.wantExcused {
			t.Errorf("%s: got %v, want excused=%t", name, err, test.wantExcused)
		}
	}
}

// A command expires at second 10, and arrives at second 20.
func TestPauseExcusesOnlyCommandsThatExpireInIt(t *testing.T) {
	for name, test := range map[string]struct {
		pause    span
		wantLate bool
	}{
		"throughout":       {span{second(9), second(21)}, false},
		"never":            {span{}, true},
		"after the expiry": {span{second(12), second(21)}, true},
		"only at first":    {span{second(9), second(15)}, true},
	} {
		s := &site{counts: map[string]int{}}
		x := delivery{at: second(20), connection: connection{pause: test.pause}}
		if got := s.isLate(&sentMessage{expires: second(10)}, x); got != test.wantLate {
			t.Errorf("the gateway is paused %s: got late=%t, want %t", name, got, test.wantLate)
		}
	}
}

// A gateway is paused from second 1 to second 7, and a command expires at second 10.
func TestPauseExcusesOnlyTimeThatItHeldUp(t *testing.T) {
	for _, test := range []struct {
		toldAt, arrivesAt int64
		wantLate          bool
	}{{1, 15, false}, {0, 15, true}, {1, 17, true}} {
		s := &site{counts: map[string]int{}}
		s.traffic.timeToldAt = []time.Time{second(test.toldAt)}
		x := delivery{at: second(test.arrivesAt), connection: connection{pause: span{second(1), second(7)}}}
		if got := s.isLate(&sentMessage{expires: second(10)}, x); got != test.wantLate {
			t.Errorf("%+v: got late=%t", test, got)
		}
	}
}

// A disk loses what was written between seconds 10 and 12.
func TestLyingDiskExcusesOnlyValuesThatItLost(t *testing.T) {
	for name, test := range map[string]struct {
		putAt                   int64
		onlyInSync, wantExcused bool
	}{
		"only that disk had it":    {11, true, true},
		"another replica had it":   {11, false, false},
		"it was flushed before":    {9, true, false},
		"it was written afterward": {13, true, false},
	} {
		table := map[metadata.PartitionID]*lossPartition{{Stream: metadata.TablePrefix + tableName}: {onlyInSync: test.onlyInSync}}
		s := &site{fsyncLosses: []*fsyncLoss{{flushed: second(10), cut: second(12), partitions: table}}}
		if got := s.lostValueExcuse(put{span: span{second(test.putAt), second(test.putAt)}}); (got != "") != test.wantExcused {
			t.Errorf("%s: got %q, want excused=%t", name, got, test.wantExcused)
		}
	}
}

// A command arrives at second 100, ahead of a local message.
func TestOfflinePartitionExcusesOnlyAfterWait(t *testing.T) {
	for name, test := range map[string]struct {
		offline     span
		connectedAt int64
		want        bool
	}{
		"offline for 30 s":    {span{second(70), second(110)}, 0, true},
		"offline for 29 s":    {span{second(71), second(110)}, 0, false},
		"back online":         {span{second(10), second(99)}, 0, false},
		"a recent connection": {span{second(10), second(110)}, 71, false},
	} {
		withLeader := func(n metadata.NodeID) *metadata.Image {
			return &metadata.Image{Streams: map[string]*metadata.StreamState{controlStream: {Partitions: []metadata.PartitionState{{Leader: n}}}}}
		}
		s := &site{}
		s.quorum.history = []datedImage{{withLeader(1), second(0)}, {withLeader(metadata.NoNode), test.offline.from}, {withLeader(1), test.offline.to}}
		s.traffic.sent = []*sentMessage{{localPartition: metadata.PartitionID{Stream: controlStream}, span: span{from: second(1)}}}
		x := delivery{at: second(100), connection: connection{connectedAt: second(test.connectedAt)}}
		if got := s.hasAwaitedOffline(x); got != test.want {
			t.Errorf("%s: got excused=%t, want %t", name, got, test.want)
		}
	}
}

// A partition that is back when a command is stored excuses its barrier only if the wait for it had timed out.
func TestShortOutageExcusesNoBarrier(t *testing.T) {
	offline, working := metadata.PartitionID{Partition: 0}, metadata.PartitionID{Partition: 1}
	o := outages{}
	o.observe(offline, second(1), false) // an earlier outage does not count
	o.observe(offline, second(2), true)
	for _, at := range []int64{10, 14, 15} {
		o.observe(offline, second(at), false)
		if got := o.hasTimedOut(offline); got != (at == 15) || o.hasTimedOut(working) {
			t.Errorf("after %d s: got excused=%t, and %t for another partition", at-10, got, o.hasTimedOut(working))
		}
	}
}

// A gateway that shuts down is within reach until it stops its replicas, which may be long before it exits.
func TestStoppedReplicaIsOutOfReach(t *testing.T) {
	const reader, handingOver, stopped = 0, 1, 2
	s := &site{}
	s.quorum.image = &metadata.Image{Members: map[metadata.NodeID]metadata.Member{}}
	for n, name := range []string{"A", "B", "C"} {
		g := newGateway(s, n)
		g.poweredAt = time.Now()
		g.process = &process{s: s, g: g, isOpen: true, hasStoppedReplicas: n == stopped}
		s.gateways = append(s.gateways, g)
		s.quorum.image.Members[metadata.NodeID(n)] = metadata.Member{Name: name}
	}
	for name, test := range map[string]struct {
		from int
		isr  []metadata.NodeID
		want bool
	}{
		"the only replica has stopped":     {reader, []metadata.NodeID{stopped}, false},
		"another one is only handing over": {reader, []metadata.NodeID{stopped, handingOver}, true},
		"its own replica":                  {stopped, []metadata.NodeID{stopped}, true},
	} {
		s.quorum.image.Streams = map[string]*metadata.StreamState{controlStream: {Partitions: []metadata.PartitionState{{ISR: test.isr}}}}
		if got := s.gateways[test.from].process.reachesISR(metadata.PartitionID{Stream: controlStream}); got != test.want {
			t.Errorf("%s: got reachable=%t, want %t", name, got, test.want)
		}
	}
}

// The first write to the disk of leader B fails at second 10. It must not remove its follower from the ISR after that.
func TestFailedDiskExcusesOnlyEarlierShrink(t *testing.T) {
	withISR := func(isr ...metadata.NodeID) *metadata.Image {
		return &metadata.Image{Members: map[metadata.NodeID]metadata.Member{1: {ID: 1, Name: "A"}, 2: {ID: 2, Name: "B"}},
			Streams: map[string]*metadata.StreamState{"s": {Partitions: []metadata.PartitionState{{ISR: isr}}}}}
	}
	for shrinksAt, want := range map[int64]bool{9: true, 12: false} {
		s := &site{counts: map[string]int{}, gateways: []*gateway{{name: "A"}, {name: "B"}}}
		s.quorum.history = []datedImage{{withISR(1, 2), second(0)}, {withISR(2), second(shrinksAt)}}
		s.flushTimes = []time.Duration{0}
		leader := &process{g: s.gateways[1], unwritableSince: second(10)}
		if got := s.wasAloneAtFailure(metadata.PartitionID{Stream: "s"}, s.gateways[1:], []*process{leader}); got != want {
			t.Errorf("the ISR shrinks at second %d: got excused=%t, want %t", shrinksAt, got, want)
		}
	}
}

// The disk of leader 1 has lost records, and gateway 2 is dead.
func TestRepairExcusesOnlyWaitForLastCopy(t *testing.T) {
	type nodes = []metadata.NodeID
	for name, test := range map[string]struct {
		waitingFor, isr nodes
		minInsync       int
		want            bool
	}{
		"only the dead gateway has them":     {nodes{2}, nodes{1}, 2, true},
		"a live gateway may have them":       {nodes{2, 3}, nodes{1}, 2, false},
		"an in-sync follower must have them": {nodes{2}, nodes{1, 3}, 3, false},
		"the repair waits for no one":        {nil, nodes{1}, 2, false},
		"the leader needs no follower":       {nodes{2}, nodes{1}, 1, false},
	} {
		isDead := func(n metadata.NodeID) bool { return n == 2 }
		if got := blocksAcks(repair.Status{WaitingFor: test.waitingFor}, test.isr, test.minInsync, isDead); got != test.want {
			t.Errorf("%s: got excused=%t, want %t", name, got, test.want)
		}
	}
}

// The site has right clocks, fast and large disks, a long retention, one config and no commands.
func TestWarningsNeedTheirCause(t *testing.T) {
	g := &gateway{s: &site{options: options{stream: metadata.DefaultStreamConfig("s"), diskBytes: 64 << 20, flushTimes: []time.Duration{healthyFlushTime}}}}
	for code, detail := range map[api.Code]string{
		api.ClockWrong:          "",
		api.CommandsUndelivered: "",
		api.UnderReplicated:     "",
		api.DiskFailing:         "A flush takes 1 s.",
		api.StateLost:           "partition=s/0; error=" + logreader.ErrDeleted.Error(),
		api.ConfigInvalid:       "They disagree about the options of s.",
	} {
		var w api.ActiveWarning
		w.Code = code
		w.Detail = detail
		if g.isWarranted(w) {
			t.Errorf("%s is accepted", code)
		}
	}
}
