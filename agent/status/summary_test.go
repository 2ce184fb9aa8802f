package status

import (
	"testing"

	"cistern/bridge/drain"
)

func TestSummary(t *testing.T) {
	warn := func(codes ...Code) (all []ActiveWarning) {
		for _, c := range codes {
			w := c.Warning()
			w.Title = string(c)
			all = append(all, ActiveWarning{Warning: w})
		}
		return all
	}
	up, backlog := drain.Uplink{State: "up"}, Backlog{Records: 3600, OldestSeconds: 7500}
	for want, test := range map[string]struct {
		d      Document
		isWell bool
	}{
		"All messages are safe and at the centre.": {Document{Uplink: up, Health: warn(ClockUnsynced)}, true},
		"All messages are safe and on their way to the centre: 3,600 records, the oldest from 2h5m ago.": {
			Document{Uplink: up, Streams: []Stream{{Backlog: backlog, Partitions: []Partition{{Backlog: backlog, PartitionStatus: drain.PartitionStatus{State: "draining"}}, {PartitionStatus: drain.PartitionStatus{State: "idle"}}}}}}, true},
		"All messages are safe, but not at the centre yet: 3,600 records, the oldest from 2h5m ago.": {
			Document{Uplink: up, Streams: []Stream{{Backlog: backlog, Partitions: []Partition{{Backlog: backlog, PartitionStatus: drain.PartitionStatus{State: "retrying"}}}}}}, true},
		"All messages are safe on this gateway. There is no uplink to the centre.": {
			Document{Uplink: drain.Uplink{State: "none"}, Streams: []Stream{{Backlog: backlog}}}, true},
		"All messages are safe and at the centre, except for 3,600 quarantined records, 1 dropped record and 2 lost records; other gateways show the state of 1 more partition.": {
			Document{Uplink: up, Site: &Site{}, Streams: []Stream{{InQuarantine: 3600, Dropped: 1, Lost: 2, Partitions: []Partition{{Replication: Replication{Leader: "b"}}}}}}, true},
		"All messages are safe and at the centre, except for quarantined records.": {Document{Uplink: up, Health: warn(Quarantined)}, true},
		"All messages are safe and at the centre; there is no leader for 2 partitions now.": {
			Document{Uplink: up, Site: &Site{}, Streams: []Stream{{Partitions: make([]Partition, 2)}}}, true},
		"This gateway waits for its site, and devices can't connect yet. All its records are at the centre.": {Document{Uplink: up, Site: &Site{}}, true},
		"All messages are safe, but some can't reach the centre now: UPLINK_DOWN.": {
			Document{Health: warn(UnderReplicated, UplinkDown, DrainPaused), Streams: []Stream{{Backlog: backlog}}}, false},
		"All messages are safe and at the centre. But some messages do not reach the gateway: SOURCE_DOWN.": {
			Document{Uplink: up, Health: warn(SourceDown)}, false},
		"All messages are safe and at the centre, except for 1 refused message and those of local (drain = false).": {
			Document{Uplink: up, Health: warn(MessagesRefused), MQTT: MQTT{Refused: 1}, Streams: []Stream{{Name: "local", SiteOnly: true}, {Name: "cistern.table.users", SiteOnly: true}}}, true},
		"Records may wait on 1 gateway that can't be reached. All other messages are safe and at the centre.": {
			Document{Uplink: up, Health: warn(GatewayDead), Site: &Site{Formed: true, Members: []Member{{Name: "b", State: MemberDead}, {Name: "c", State: MemberLeft}}}}, false},
		"All messages are safe, but some can't reach the centre now: SITE_NO_QUORUM.": {
			Document{Uplink: up, Health: warn(SiteNoQuorum, RecordsParked), Streams: []Stream{{Parked: &Parked{Records: 1}}}}, false},
		"Some messages are not safe: MESSAGES_UNCONFIRMED.": {
			Document{Uplink: up, Health: warn(MessagesUnconfirmed, SiteNoQuorum, MessagesRefused), Streams: []Stream{{Parked: &Parked{Held: 1}}}}, false},
		"Some messages are not safe: RECORDS_LOST.": {Document{Uplink: up, Health: warn(DrainStopped, RecordsLost)}, false},
	} {
		if got, isWell := summary(&test.d); got != want || isWell != test.isWell {
			t.Errorf("\n got %q, %t\nwant %q, %t", got, isWell, want, test.isWell)
		}
	}
	for state, isKnown := range map[string]bool{drain.StateDraining: true, drain.StatePaused: false, drain.StateRetrying: false} {
		p := Partition{Backlog: backlog, PartitionStatus: drain.PartitionStatus{State: state}}
		p.RecordsPerSecond = 100
		d := Document{Uplink: up, Streams: []Stream{{Partitions: []Partition{p}}}}
		d.Complete()
		if left := d.Streams[0].Partitions[0].SecondsLeft; (left != nil) != isKnown {
			t.Errorf("%s: the time left is known: %t, want %t", state, left != nil, isKnown)
		}
	}
}
