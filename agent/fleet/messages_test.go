package fleet

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/agent/health/warn"
	"cistern/bridge/drain"
	"cistern/bridge/drain/devicetime"
	"cistern/bridge/drain/pace"
	"cistern/bridge/kafka"
	"cistern/bridge/mqtt/roster"
	"cistern/bridge/problem"
	"cistern/bridge/status"
	"cistern/firmware/hardware"
	"cistern/gossip/base/await"
	"cistern/gossip/base/docgen"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/invariant"
	"cistern/gossip/metadata"
)

// state is that of one gateway in a site of g1, g2 and g3.
type state struct {
	*warn.Facts
	p          *api.Partition // mqtt/0, which g1 leads
	g1, g2, g3 *api.Member
}

func healthy(name string) state {
	all := []string{"g1", "g2", "g3"}
	p := api.Partition{Replication: api.Replication{Leader: "g1", Drainer: "g1", Role: api.RoleFollower, Replicas: all, ISR: all, WantedCopies: 3}}
	if name == p.Leader {
		p.Role = api.RoleLeader
	}
	site := &api.Site{Formed: true, Quorum: api.Quorum{Voters: all, HasQuorum: true}}
	for i, member := range all {
		site.Members = append(site.Members, api.Member{Name: member, ID: metadata.NodeID(i + 1), Self: member == name, State: api.MemberAlive, Voter: true,
			Since: time.Now(), Meta: api.Meta{Address: member + ":7611"}})
	}
	d := &api.Document{Gateway: api.Gateway{Name: name, Site: "plant", Data: "/data"}, Site: site, Streams: []api.Stream{{Name: "mqtt", Partitions: []api.Partition{p}}},
		Uplink: status.Uplink{State: status.UplinkUp, Brokers: []string{"kafka:9092"}}, Board: &api.Board{}, Downlink: &status.Downlink{}, SiteConfig: &api.SiteConfigState{Revision: 7},
		Storage: api.Storage{CapacityBytes: 8 << 30, FreeBytes: 40 << 20, DailyWriteBudget: 1 << 30, StoreStats: api.StoreStats{UsedBytes: 9 << 30, MaxBytes: 9 << 30}}}
	return state{&warn.Facts{Document: d, Roster: roster.New(name)}, &d.Streams[0].Partitions[0], &site.Members[0], &site.Members[1], &site.Members[2]}
}

func (s state) backlog(n int64) {
	s.p.Backlog = api.Backlog{Records: n, OldestSeconds: 100_000}
	s.Streams[0].Backlog = s.p.Backlog
}

func (s state) inSync(names ...string) { s.p.ISR, s.p.UnderReplicated = names, true }

func (s state) logged(kind incident.Kind, seconds float64, text string) {
	s.Incidents = append(s.Incidents, incident.Incident{Kind: kind, Seconds: seconds, Text: text})
}

func (s state) loseDevices(names ...string) {
	for _, name := range names {
		device := s.Roster.Connect(roster.Client{ID: name})
		s.Roster.Publish(device, []byte("temp"))
		time.Sleep(time.Minute)
		s.Roster.Disconnect(device, roster.End{Reason: "connection lost"})
	}
	time.Sleep(time.Minute)
	s.MQTT.DevicesOffline = int64(len(names))
}

func rejects(kind, reason string) func(state) {
	return func(s state) {
		s.MQTT.Problems = append(s.MQTT.Problems, problem.Problem{Kind: kind, Client: "press-7", User: "press", Address: "10.0.0.17", Reason: reason,
			Count: 12, Last: time.Now(), LongestPause: time.Minute})
	}
}

func siteLoss(l metadata.Loss) func(state) {
	l.Gateway, l.Stream = "g3", "mqtt"
	return func(s state) { s.Site.Losses = []metadata.Loss{l} }
}

func fallsBehind(change func(*status.Uplink, *status.BacklogGrowth)) func(state) {
	return func(s state) {
		s.Uplink.RoundTripSeconds = 0.1
		s.p.Behind = &status.BacklogGrowth{InPerSecond: 100, OutPerSecond: 50, InFlight: 5, AwaitingAck: 0.4}
		change(&s.Uplink, s.p.Behind)
	}
}

func repairs(r api.PendingRepair, backlog int64) func(state) {
	r.Stream, r.First, r.Last = "mqtt", 20, 29
	return func(s state) { s.Site.Repairing = []api.PendingRepair{r}; s.backlog(backlog) }
}

func doubts(reason status.DoubtReason) func(state) {
	return func(s state) {
		s.PossibleDuplicates.Ranges = []status.InDoubtRange{{Stream: "mqtt", First: 50, Last: 59, Doubt: reason}}
	}
}

const eio = "input/output error"

// Whom an example's change applies to.
const (
	onlyG1 = iota
	wholeSite
	standalone
)

var examples = []struct {
	name   string
	who    int
	change func(s state)
}{
	{"no fault", onlyG1, func(state) {}},
	{"catching up", wholeSite, func(s state) { s.backlog(500) }},
	{"no upstream", standalone, func(s state) { s.Uplink.State = status.UplinkNone }},

	{"the only disk fails", standalone, func(s state) { s.Storage.Failed, s.Storage.FailureReason, s.OpenError = true, eio, eio }},
	{"the leader's disk fails, and it can't learn that the others carry on", wholeSite, func(s state) {
		s.g1.DiskFailed = true
		if !s.g1.Self {
			s.p.Leader = "g2"
			s.inSync("g2", "g3")
			return
		}
		s.Storage.Failed, s.Storage.FailureReason, s.Storage.Unreadable = true, eio, []string{"mqtt/0"}
		s.Site.Failure, s.Site.Quorum.HasQuorum = eio, false
		s.backlog(338)
	}},
	{"the leader's disk fails, and no other gateway has taken over", onlyG1, func(s state) { s.Storage.Failed, s.Storage.FailureReason = true, eio }},
	{"the primary's disk fails with the only copy", wholeSite, func(s state) {
		s.g1.DiskFailed, s.g2.Voter, s.Site.Members, s.Site.Quorum = true, false, s.Site.Members[:2], api.Quorum{Voters: []string{"g1"}}
		s.inSync("g1")
		if s.g1.Self {
			s.Storage.Failed, s.Storage.FailureReason, s.Site.Failure, s.p.Drainer = true, eio, eio, "g1"
			s.backlog(50)
		}
	}},
	{"a follower's disk is full", wholeSite, func(s state) { s.DiskFull = s.g3.Self }},
	{"all disks are full", wholeSite, func(s state) { s.DiskFull = true }},
	{"a large backlog", standalone, func(s state) {
		s.Storage.BacklogBytes, s.Storage.Forecast = 7<<30, api.Forecast{State: api.ForecastFilling, Seconds: 200_000}
	}},
	{"a full file system", standalone, func(s state) { s.Storage.BacklogBytes, s.Storage.CapacityBytes = 1, 0 }},
	{"a temporary directory", standalone, func(s state) { s.InMemory, s.InContainer = "tmpfs", true }},
	{"tasks fail", standalone, func(s state) {
		s.Storage.RepackError, s.AuditError, s.SessionError = eio, eio, `client "press-7": the table is full`
		s.RetainedInMemory = true
		s.logged(incident.TaskFailed, 2, "failed to store a state entry")
	}},
	{"the write budget", standalone, func(s state) {
		s.Storage.WriteBudgetThrottled, s.Storage.WriteBudgetReason = true, "a quarter of the disk mmcblk0"
	}},
	{"a slow disk", standalone, func(s state) { s.Storage.FlushSeconds = 3 }},
	{"a slow disk in a site", wholeSite, func(s state) { s.g2.FlushSeconds = 4 }},
	{"delivered records can't be read", standalone, func(s state) { s.Storage.Unreadable = []string{"mqtt/0: " + eio} }},
	{"the backlog can't be read", standalone, func(s state) { s.Storage.Unreadable = []string{"mqtt/0: " + eio}; s.backlog(9) }},
	{"one read was wrong", standalone, func(s state) { s.Storage.Damaged = 1 }},
	{"a worn disk", standalone, func(s state) {
		s.Board.Disks = []hardware.Disk{{Device: "mmcblk0", LifeA: 90, PreEOL: hardware.PreEOLWarning}, {Device: "mmcblk1", Kind: hardware.SD, WriteProtected: true, PreEOL: hardware.PreEOLUrgent}}
	}},
	{"a board under stress", standalone, func(s state) {
		s.Board.DataOn, s.Board.Disks = "mmcblk0", []hardware.Disk{{Device: "mmcblk0", Recent: &hardware.WriteStats{Seconds: 86400, Bytes: 9 << 30, Journal: 1 << 30}}}
		s.Board.Supply, s.Board.Temperatures = &hardware.PowerSupply{UnderVoltage: true}, []hardware.Temperature{{Celsius: 83}}
	}},
	{"after a brownout", standalone, func(s state) {
		s.Board.Supply = &hardware.PowerSupply{UnderVoltageSinceStart: true}
		s.logged(incident.TornCommit, 60, "")
	}},

	{"a record is lost", standalone, func(s state) {
		s.Storage.Lost = []api.Loss{{Stream: "mqtt", First: 7, Last: 7, Records: 1, Seconds: 90}}
	}},
	{"the journal's end is unreadable", standalone, func(s state) { s.Storage.Lost = []api.Loss{{Stream: "mqtt", First: 7, Last: 6, Unknown: 4 << 20}} }},
	{"the manifest is gone", standalone, func(s state) { s.logged(incident.DiskDamage, 1e6, "the journal ends too early") }},
	{"the same in a site", onlyG1, func(s state) { s.logged(incident.DiskDamage, 60, "the journal ends too early"); s.Site.Repaired = 12 }},
	{"records are dropped", wholeSite, func(s state) { s.p.NewlyDropped = 800 }},
	{"another gateway lost records", wholeSite, siteLoss(metadata.Loss{Cause: metadata.LossDamaged, Records: 4})},
	{"another gateway may have", wholeSite, siteLoss(metadata.Loss{Cause: metadata.LossDamaged})},
	{"another gateway dropped records", wholeSite, siteLoss(metadata.Loss{Cause: metadata.LossDropped, Records: 4})},
	{"an unclean election", wholeSite, siteLoss(metadata.Loss{Cause: metadata.LossUncleanElection})},
	{"a recovered site", wholeSite, siteLoss(metadata.Loss{Cause: metadata.LossRecovered})},
	{"old images", wholeSite, siteLoss(metadata.Loss{Cause: metadata.LossRolledBack})},
	{"a replaced disk", wholeSite, siteLoss(metadata.Loss{Records: 200})},
	{"a repair waits", onlyG1, repairs(api.PendingRepair{Awaits: []string{"g2", "g3"}, Reason: "no response"}, 9)},
	{"a repair is unverified", onlyG1, repairs(api.PendingRepair{Unverified: []string{"g2"}}, 9)},
	{"a repair fails", onlyG1, repairs(api.PendingRepair{Reason: "no space left"}, 9)},
	{"a repair fails, but nothing depends on it", onlyG1, repairs(api.PendingRepair{Reason: "no space left"}, 0)},
	{"no replica has some records", onlyG1, func(s state) { s.p.MissingRecords = &api.MissingRange{First: 70, Last: 79} }},
	{"bugs", standalone, func(s state) {
		s.Violations = []invariant.Violations{{Rule: "order", Count: 1, First: "offset 7 follows 9"}}
		s.logged(incident.Panic, 1e6, "status: a handler has panicked")
	}},
	{"retained messages are missing", standalone, func(s state) {
		s.logged(incident.StateLost, 60, "the retained messages of the previous broker can't be read")
	}},
	{"events of last week", wholeSite, func(s state) {
		for _, kind := range []incident.Kind{incident.DiskDamage, incident.TornCommit, incident.Duplicates, incident.StateLost, incident.MessagesMissed, incident.UpstreamLoss, incident.TaskFailed} {
			s.logged(kind, 7*86400, "it failed")
		}
	}},

	{"a gateway dies", wholeSite, func(s state) { s.g3.State = api.MemberDead; s.inSync("g1", "g2") }},
	{"a gateway dies, and there is a spare one", wholeSite, func(s state) {
		s.g3.State, s.p.Replicas, s.p.WantedCopies, s.Site.ReplaceSeconds = api.MemberDead, []string{"g1", "g3"}, 2, 900
		s.inSync("g1")
		s.backlog(1)
	}},
	{"a gateway dies with orphaned records", wholeSite, func(s state) { s.g3.State, s.g3.Unreplicated = api.MemberDead, 200 }},
	{"a gateway, the uplink and a device fail", wholeSite, func(s state) {
		s.loseDevices("boiler")
		s.g3.State, s.Uplink.State, s.Uplink.LastError = api.MemberDead, status.UplinkDown, "dial tcp 10.9.0.1:9092: i/o timeout"
		s.backlog(10)
		s.p.Backlog.AtMost = true
	}},
	{"two gateways die", onlyG1, func(s state) {
		s.g2.State, s.g3.State, s.Site.Quorum.HasQuorum = api.MemberDead, api.MemberDead, false
		s.Streams[0].Unacked = &api.Unacked{Records: 22, OldestSeconds: 30, Reason: "the leader of mqtt/0 can't reach g2"}
		s.p.Drainer = "g2"
		s.backlog(50)
	}},
	{"the primary dies", onlyG1, func(s state) {
		s.g2.State, s.Site.Members, s.Site.Quorum = api.MemberDead, s.Site.Members[:2], api.Quorum{Voters: []string{"g2"}}
	}},
	{"no leader", wholeSite, func(s state) { s.p.Leader, s.p.Awaits = "", "the previous disk of g3" }},
	{"a follower can't fetch", onlyG1, func(s state) { s.inSync("g2", "g3"); s.p.FetchError = "no space left" }},
	{"replicas stop", onlyG1, func(s state) { s.p.Stopped, s.Site.ReplicaError = "the leader's epoch fell", eio }},
	{"a new site", wholeSite, func(s state) { s.Site.Formed = false }},
	{"a gateway can't join", onlyG1, func(s state) { s.Site.Formed, s.Site.WaitsFor = false, "it sees g2, but has not joined their site yet" }},
	{"it is not registered", onlyG1, func(s state) { s.Site.WaitsFor = "g2, which leads the quorum, has not responded yet" }},
	{"another one is not registered", onlyG1, func(s state) { s.g3.ID = 0 }},
	{"an old version", onlyG1, func(s state) { s.Site.Behind = "change 7 is unknown" }},
	{"the site port is blocked", onlyG1, func(s state) { s.Site.Quorum.HasQuorum = false }},
	{"its own disk hangs", onlyG1, func(s state) { s.Site.Quorum.HasQuorum, s.Site.Quorum.PendingFlush = false, 12*time.Second }},
	{"slow disks delay an election", onlyG1, func(s state) {
		s.g1.FlushSeconds, s.g2.FlushSeconds = 1, 2
		s.g3.State, s.Site.Quorum.HasQuorum = api.MemberDead, false
	}},
	{"the site port is blocked, and a disk that no election needs is slow", onlyG1, func(s state) { s.g2.FlushSeconds, s.Site.Quorum.HasQuorum = 1, false }},
	{"fenced", wholeSite, func(s state) { s.g1.Fenced = true }},
	{"removed", onlyG1, func(s state) { s.Site.Quorum.Removed = true }},
	{"maintenance", wholeSite, func(s state) { s.g2.Evacuated, s.SiteConfig.RollingOut = true, true }},
	{"a bad network", onlyG1, func(s state) {
		s.g1.Unreachable, s.g1.DropsLargePackets, s.g3.UDPBlocked, s.g3.RoundTripSeconds = "g2", "g2", true, 1.2
	}},
	{"the virtual IP", onlyG1, func(s state) {
		s.Site.VirtualIP = &api.VirtualIP{Address: "10.0.0.10", UnassignedSeconds: 9, Conflict: "02:00:00:00:00:01", Unusable: "it lacks CAP_NET_ADMIN"}
	}},
	{"conflicts", wholeSite, func(s state) {
		s.Site.NameConflict, s.Site.Conflict = "10.0.0.1:7610 and 10.0.0.9:7610 both have the name g1", "g4 is in site 5e17"
		s.Site.KeyMismatch, s.Downlink.NameConflict = []string{"10.0.0.8:7610"}, true
	}},
	{"orphaned records", onlyG1, func(s state) {
		only, backlog := []string{"g1"}, api.Backlog{Records: 30}
		s.Uplink.State, s.g2.Uplink = status.UplinkNone, status.UplinkUp
		s.Streams = append(s.Streams, api.Stream{Name: "cistern.orphan.0a1b2c3d.mqtt", Origin: "mqtt", Backlog: backlog,
			Partitions: []api.Partition{{Backlog: backlog, Replication: api.Replication{Leader: "g1", Drainer: "g1", ISR: only, WantedCopies: 3}}}})
	}},

	{"the upstream does not respond", standalone, func(s state) { s.Uplink.State = status.UplinkConnecting }},
	{"no permission", wholeSite, func(s state) {
		s.g1.DrainStopped = true
		if s.g1.Self {
			s.p.Flows = []status.FlowStatus{{Lag: 1, State: status.DrainStopped, Reason: `no permission to write to topic "mqtt"`}}
		}
	}},
	{"an idle stream's topic is gone", standalone, func(s state) {
		s.p.Flows = []status.FlowStatus{{State: status.DrainStopped, Reason: `topic "mqtt" does not exist in Kafka`}}
	}},
	{"only gossip has the news", onlyG1, func(s state) { s.g2.DrainStopped, s.g2.HasDeadLetters = true, true }},
	{"dead letters", standalone, func(s state) {
		s.DLQ = &api.DLQ{Records: 3, Streams: map[string]int64{"mqtt": 3}, Key: "plant/camera", Reason: "MESSAGE_TOO_LARGE", Problem: eio}
	}},
	{"rejected messages", wholeSite, func(s state) {
		s.Rejected = &api.Rejected{Messages: 20_000, Client: "press-7", Topic: "plant/temp", Reason: "the ACL rules do not allow it to publish to this topic"}
	}},
	{"paused", wholeSite, func(s state) { s.p.Paused = true }},
	{"the daily budget", standalone, func(s state) {
		s.backlog(9)
		s.Uplink.Pacing = &status.Pacing{DailyBytes: 10 << 20, BytesToday: 10 << 20}
	}},
	{"the schedule", standalone, func(s state) { s.backlog(9); s.Uplink.Pacing = &status.Pacing{Schedule: []string{"02:00-02:05"}} }},
	{"a long round trip", standalone, fallsBehind(func(*status.Uplink, *status.BacklogGrowth) {})},
	{"an unknown round trip", standalone, fallsBehind(func(u *status.Uplink, _ *status.BacklogGrowth) { u.RoundTripSeconds = 0 })},
	{"a narrow link", standalone, fallsBehind(func(u *status.Uplink, _ *status.BacklogGrowth) { u.SaturatedBytesPerSecond = 32 << 10 })},
	{"a slow broker", standalone, fallsBehind(func(_ *status.Uplink, b *status.BacklogGrowth) { b.InFlight = 200 })},
	{"a silent broker", standalone, fallsBehind(func(_ *status.Uplink, b *status.BacklogGrowth) { b.OutPerSecond = 0 })},
	{"a slow gateway", standalone, fallsBehind(func(_ *status.Uplink, b *status.BacklogGrowth) { b.Preparing = 0.6 })},
	{"retries", standalone, fallsBehind(func(_ *status.Uplink, b *status.BacklogGrowth) { b.Retrying = 0.6 })},
	{"a rate limit", standalone, fallsBehind(func(u *status.Uplink, b *status.BacklogGrowth) {
		u.Pacing, b.Paced = &status.Pacing{Open: true, BytesPerSecond: 2048}, 0.6
	})},
	{"a failed lookup", standalone, func(s state) { doubts(drain.DoubtUnknown)(s); s.PossibleDuplicates.Unlisted = 5 }},
	{"an orphan's end", standalone, doubts(drain.DoubtOrphaned)},
	{"a restored upstream", standalone, doubts(drain.DoubtResent)},
	{"a recreated topic", standalone, doubts(drain.DoubtRecreated)},
	{"a hosted upstream", standalone, func(s state) {
		s.Uplink.TooOld, s.Uplink.Fallbacks = "the brokers lack DescribeProducers", []status.Fallback{{Name: drain.NoLeases}}
		s.ReportError, s.Uplink.Drops = `no permission to write to topic "cistern.status"`, "it supports only MQTT 3.1.1"
	}},
	{"a quota in Kafka", standalone, func(s state) { s.Uplink.ReadQuota = kafka.ErrThrottled.Error() }},
	{"topics", standalone, func(s state) {
		s.Uplink.Created, s.SmallPackets = []string{"alarms"}, true
		s.p.Target, s.p.Times = "mqtt/0", status.TimestampPolicy{MaxAge: 7 * 24 * time.Hour, Setting: "retention.ms"}
		s.Restamped = status.RestampedCounts{Records: 40, Streams: map[string]int64{"mqtt": 40}}
	}},
	{"payloads without a time", standalone, func(s state) {
		s.IgnoredTimes = []status.IgnoredTimes{{Stream: "mqtt", Pointer: "/rx/time", Records: 12, Problem: string(devicetime.NoZone)}}
	}},
	{"a replaced cluster", standalone, func(s state) {
		s.Uplink.LeftBehind = []status.LeftBehind{{Partition: "mqtt/0", To: 5000, Stored: 700, Unplanned: true}}
	}},
	{"a replaced cluster, after retention", standalone, func(s state) {
		s.Uplink.LeftBehind = []status.LeftBehind{{Partition: "mqtt/0", To: 5000, Unplanned: true}}
	}},
	{"a switch to another cluster, after retention", standalone, func(s state) { s.Uplink.LeftBehind = []status.LeftBehind{{Partition: "mqtt/0", To: 5000}} }},
	{"a switch to another cluster", standalone, func(s state) {
		s.Uplink.LeftBehind = []status.LeftBehind{{Partition: "mqtt/0", To: 5000, Stored: 700}}
	}},
	{"no time", standalone, func(s state) { s.Gateway.Clock = "unset" }},
	{"no NTP", standalone, func(s state) { s.Gateway.Clock = "unsynced" }},
	{"a fast clock", onlyG1, func(s state) { s.Uplink.ClockAheadSeconds = 7200 }},
	{"a slow clock", standalone, func(s state) { s.Uplink.ClockAheadSeconds = -600 }},

	{"a wrong password", onlyG1, func(s state) {
		rejects(problem.DevicesRejected, "unknown user or wrong password")(s)
		s.MQTT.Problems[0].WrongPassword = true
	}},
	{"a device does not trust the certificate", onlyG1, rejects(problem.DevicesRejected, "TLS handshake failed: remote error: tls: unknown certificate authority")},
	{"a password was wrong a minute ago", standalone, func(s state) {
		s.MQTT.Problems = []problem.Problem{{Kind: problem.DevicesRejected, Address: "10.0.0.66", Reason: "wrong password", Count: 1, Last: time.Now().Add(-time.Minute)}}
	}},
	{"many wrong passwords", standalone, func(s state) {
		for i := range 5 {
			rejects(problem.DevicesRejected, "wrong password")(s)
			s.MQTT.Problems[i].Client = fmt.Sprint("press-", i)
		}
	}},
	{"a broken user file", standalone, func(s state) {
		s.MQTT.Problems = []problem.Problem{{Kind: problem.DevicesRejected, Reason: "users:3: expected name:hash"}}
	}},
	{"a removed user", standalone, rejects(problem.AccessRevoked, "disconnected because its user was removed")},
	{"a denied message", standalone, rejects(problem.MessagesRejected, "the ACL rules do not allow it to publish to this topic")},
	{"a message that can't be kept", standalone, rejects(problem.MessagesWithheld, problem.Withheld("the ACL rules do not allow it to publish to this topic", problem.NoSpaceToKeep))},
	{"a denied subscription", standalone, rejects(problem.SubscriptionsRejected, "the ACL rules allow it to receive none of these topics")},
	{"an old Kafka client", standalone, rejects(problem.KafkaRequestRejected, "Fetch version 1 is not supported")},
	{"limits", standalone, func(s state) {
		rejects(problem.DevicesLimited, "max_connections = 1000 in [mqtt] is reached")(s)
		s.RetainedError = `the message on topic "a/b" was not retained`
	}},
	{"a shared ID", standalone, rejects(problem.ClientIDShared, "devices at 10.0.0.5 and 10.0.0.9 use it")},
	{"a bridge loops", standalone, rejects(problem.BridgeLoop, "its messages would loop")},
	{"an unknown user in the ACL", standalone, func(s state) {
		s.IneffectiveRules = []string{`acl:4: no user "Press" is known, so these rules have no effect: letter case matters, so you probably mean "press"`}
	}},
	{"a broken ACL", standalone, rejects(problem.FileInvalid, "acl:3: unknown keyword")},
	{"an old certificate", standalone, rejects(problem.CertificateExpiring, "the certificate of the listener :8883 is valid until 2000-01-09")},
	{"an expired certificate", onlyG1, rejects(problem.CertificateUnusable, "the certificate of the listener :8883 was valid until 1999-12-24")},
	{"devices die", standalone, func(s state) { s.loseDevices("boiler", "cold-room") }},
	{"a sleepy device does not wake up", standalone, func(s state) {
		for range 6 {
			device := s.Roster.Connect(roster.Client{ID: "probe"})
			s.Roster.Publish(device, []byte("temp"))
			time.Sleep(time.Second)
			s.Roster.Disconnect(device, roster.End{Reason: "connection lost"})
			time.Sleep(10 * time.Minute)
		}
		time.Sleep(time.Hour)
	}},
	{"silence", standalone, func(s state) {
		s.Roster.Publish(s.Roster.Connect(roster.Client{ID: "press-7"}), []byte("temp"))
		for i := range int64(10) {
			time.Sleep(5 * time.Second)
			s.Roster.Poll(i)
		}
		time.Sleep(2 * time.Minute)
	}},
	{"bridges can't send", standalone, func(s state) {
		s.Bridges = []api.Bridge{{Name: "aws", Connected: true, Outbound: &status.BridgeOutbound{Limited: pace.ClosedBudget}},
			{Name: "cloud", Connected: true, Outbound: &status.BridgeOutbound{Stalled: "quota exceeded"}}}
	}},
	{"a bridge fails", standalone, func(s state) {
		s.Bridges = []api.Bridge{{Name: "plc", URL: "mqtt://plc", Error: "connection refused", Inbound: &status.BridgeInbound{Loop: "mqtt://plc is also the upstream",
			Subscriptions: []status.BridgeSubscription{{Filter: "#", Error: "not authorized"}}}}}
	}},
	{"commands wait", standalone, func(s state) {
		*s.Downlink = status.Downlink{FailingSeconds: 30, Error: "no permission", StalledSeconds: 30, Stalled: "the disk is full", AwaitsTime: true}
	}},
	{"a card may not use its command topic", standalone, func(s state) {
		*s.Downlink = status.Downlink{RequestsOnly: true, FailingSeconds: 30, Error: "no permission to read its topic"}
		s.Uplink.Fallbacks = []status.Fallback{{Name: drain.NoCommandOffset, Detail: "the cluster does not keep the site's offset: no permission to use its group"}}
		denied := status.FlowStatus{State: status.DrainStopped, Reason: "no permission to write to its topic", Lag: 1}
		s.Streams = append(s.Streams, api.Stream{Name: metadata.ReceiptsStream, Internal: true,
			Partitions: []api.Partition{{PartitionDrain: status.PartitionDrain{State: denied.State, Reason: denied.Reason, Flows: []status.FlowStatus{denied}}}}})
	}},
	{"commands fail", standalone, func(s state) {
		*s.Downlink = status.Downlink{LastGap: &status.DownlinkEvent{Text: "retention deleted 2 commands before the site could deliver them"},
			LastHeldBack: &status.DownlinkEvent{Text: "3 commands so far"}, LastRejection: &status.DownlinkEvent{Text: `"valve/set": its topic is not allowed`},
			LastFailure: &status.DownlinkEvent{Text: `"pump/set": it has expired`}}
	}},

	{"a fresh site", wholeSite, func(s state) { s.Site.NoOperators, s.Site.NoMDNS = true, "no interface supports multicast" }},
	{"a careless setup", standalone, func(s state) {
		s.OpenListeners, s.WebUIError = []string{":1883"}, "127.0.0.1:7612 is taken"
		s.ConfigFaults, s.Board.Problems = []string{`TZ="Berlin" is not the name of a time zone`}, []string{"led: no such file"}
	}},
	{"a reload with other options", standalone, func(s state) { s.NeedsRestart = []string{"mqtt.max_keep_alive"} }},
	{"configs differ", onlyG1, func(s state) {
		s.Site.ConfigDiffs, s.SiteConfig.Inherited, s.SiteConfig.Ignored = []string{"alarms"}, true, []string{"mqtt.color"}
	}},
	{"unsigned users", wholeSite, func(s state) { s.Site.UsersIgnored, s.Site.UsersUnsigned = []string{"mallory"}, []string{"press"} }},
	{"a rollback", wholeSite, func(s state) {
		s.SiteConfig.Rejected = &configdata.Rejection{Revision: 8, Reason: "no messages arrived"}
	}},
	{"no site config", onlyG1, func(s state) { s.AwaitsSite, s.Refusal = true, "acl_file does not exist" }},
}

// TestMessages writes what an operator is told to a golden file, and checks that the file has every sentence in the
// source. It also checks that each warning ends with its cause.
func TestMessages(t *testing.T) {
	var b strings.Builder
	b.WriteString("\n# Each code on one, two and all three gateways\n")
	for _, def := range api.Definitions {
		writeDefinition(&b, def)
	}
	b.WriteString("\n# Examples\n")
	for _, e := range examples {
		synctest.Test(t, func(t *testing.T) {
			var all []*api.Document
			for _, name := range []string{"g1", "g2", "g3"} {
				s := healthy(name)
				if e.who == standalone {
					s.Site = nil
				}
				if name == "g1" || e.who == wholeSite {
					e.change(s)
				}
				var h warn.Health
				h.Update(s.Facts)
				time.Sleep(api.ElectionGrace)
				s.Health = h.Update(s.Facts)
				all = append(all, s.Document)
				if left := h.Update(healthy(name).Facts); len(left) > 0 {
					t.Errorf("%s: got %+v once the cause is gone", e.name, left)
				}
			}
			writeView(&b, e.name, SiteView(all[0], all[1:]))
			for _, w := range all[0].Health {
				if w.Code == api.GatewayDown { // a view takes that from gossip instead
					fmt.Fprintf(&b, "  in the log: %s\n", w.Detail)
				}
			}
		})
	}
	writeTransitions(&b)
	writeFleets(&b)
	writeAges(&b)
	docgen.Compare(t, "testdata/messages.txt", "The examples are in messages_test.go.", b.String())

	verb := regexp.MustCompile(`%(\\\.\d)?[a-z%]`)
	for _, sentence := range sentences(t, "*.go", "../health/warn/*.go") {
		if !regexp.MustCompile(verb.ReplaceAllString(regexp.QuoteMeta(sentence), ".+")).MatchString(b.String()) {
			t.Errorf("no example has the sentence %q", sentence)
		}
	}
}

func writeDefinition(b *strings.Builder, def api.Definition) {
	s := newTestSite("a")
	var texts []string
	for i := range s {
		for state, code := range absences {
			if code == def.Code {
				s[i].State = state
			}
		}
		if s[i].State == Alive {
			s.warn(def.Code, own, i+1)
		}
		v := NewView(start, "a", s)
		if v.Summary.Healthy {
			v.Summary.Text = "note: " + v.Problems[0].Headline
		}
		texts = append(texts, v.Summary.Text)
	}
	fmt.Fprintf(b, "\n%s\n  %s\n  → %s\n", def.Code, strings.Join(slices.Compact(texts), "\n  "), strings.TrimSpace(def.Hint+" "+def.Command))
}

func writeView(b *strings.Builder, name string, v View) {
	fmt.Fprintf(b, "\n## %s\n%s", name, v.Summary.Text)
	if v.Total.Backlog.Records > 0 {
		fmt.Fprintf(b, " [%s]", v.Pipeline.Gateways.Note)
	}
	b.WriteByte('\n')
	write := func(label string, p Problem) {
		fmt.Fprintf(b, "  %s %s (%s)\n", label, p.Headline, p.Code)
		for _, detail := range p.Details {
			fmt.Fprintf(b, "    %s\n", detail)
		}
	}
	for _, p := range v.Problems {
		write(string(p.Severity)+":", p)
		for _, c := range p.Consequences {
			write("as a result,", c)
		}
		if p.Hint != p.Code.Warning().Hint && len(p.Consequences) == 0 {
			fmt.Fprintf(b, "    → %s %s\n", p.Hint, p.Command)
		}
	}
	if v.Pipeline.LastKnown != "" {
		fmt.Fprintf(b, "  %s\n", v.Pipeline.LastKnown)
	}
}

// writeTransitions writes the summaries that last only for a warning's grace period.
func writeTransitions(b *strings.Builder) {
	s := newTestSite("a")
	s[0].Report.Durability = api.Durability{FewCopies: 30}
	writeView(b, "a replica catches up", NewView(start, "a", s))
	s[0].Report.Durability = api.Durability{UnderReplicated: 1}
	writeView(b, "a leader changes", NewView(start, "a", s))
	s[0].Report.Durability = api.Durability{Unavailable: api.Bound{Unknown: true}}
	writeView(b, "the only in-sync replica is suspected", NewView(start, "a", s))
	s[2].State = Left
	writeView(b, "it has stopped", NewView(start, "a", s))
	s[1].State, s[2].State, s[0].Report.Durability = Dead, Dead, api.Durability{MaybeUnavailable: true}
	writeView(b, "the quorum has just gone", NewView(start, "a", s))
}

func writeFleets(b *strings.Builder) {
	writeView(b, "an empty fleet", NewView(start, "", nil))
	split := newTestSite("a")
	split.warn(api.SiteNoQuorum, own, 1)
	split[0].Report.Backlog.Records, split[0].Report.Durability = 40, api.Durability{MaybeUnavailable: true, FewCopies: 40, OneCopy: 40}
	split[1].Report.Leads = 1
	writeView(b, "both sides of a cut cable report", NewView(start, "a", split))
	var all []Gateway
	for i := range 20 {
		all = append(all, newTestSite(fmt.Sprint("site-", 10+i))...)
	}
	site(all).kill()
	writeView(b, "a fleet", NewView(start, "", all))
	for i := 3; i < 12; i++ {
		all[i].State, all[i].Report.Backlog.Records = Unresponsive, int64(i)
	}
	all[12].Report.Warnings = []api.ActiveWarning{{Warning: api.Warning{Code: "NEW", Title: "it rains"}}}
	writeView(b, "a fleet with more problems", NewView(start, "", all))
	writeView(b, "all gateways are offline", NewView(start, "", all[3:4], allUnresponsive(start)))

	r := NewReader(kafka.Config{Brokers: []string{"kafka:9092"}}, metadata.StatusStream, "")
	f := Fleet{overflow: 3}
	f.Add("a/g1", []byte(`{"version": 9}`), start)
	twins := newTestSite("b")[:2]
	twins[0].Report.ID, twins[1].Report.ID = "1", "2"
	twins[1].Name, twins[1].Report.Gateway = "g1", "g1"
	twins[1].SeenSeconds, twins[0].Report.Time, twins[0].Report.Started = 1, start, start.Add(-time.Minute)
	sameName := slices.Concat(newTestSite("n")[:1], newTestSite("n")[:1])
	sameName[0].Report.SiteKey, sameName[1].Report.SiteKey, sameName[1].Report.ID = "3fa9c1d2", "80b2e6f4", "2"
	sameName, conflict := separateSites(sameName, "")
	writeView(b, "two sites with one name", NewView(start, "", sameName, conflict))
	v := NewView(start, "", slices.Concat(newTestSite("0"), twins), disambiguateNames(start, twins), f.invalidReports(""), f.unread(),
		behind(nil), behind(fault.WithHint(errors.New("no permission"), "allow it")), r.createTime(), r.sampled(5000))
	writeView(b, "trouble with the reports", v)
	fmt.Fprintf(b, "  another site: %s\n", v.Sites[0].Summary.Text)

	old := newTestSite("c")
	old.warn(api.RecordsMaybeLost, own, 1)
	fmt.Fprintf(b, "\n## a doubt of version 0.10.0\n%s\n", doubtsOf(old).list()[0].Detail)

	twins[0].Name, twins[1].Name = "g1", "g1"
	twins[0].State, twins[0].SeenSeconds, twins[0].Report.Delivery.DrainedUpTo = Unresponsive, 3600, start.Add(-time.Hour)
	twins[0].Report.Backlog.Records = 20
	writeView(b, "a site's only disk was replaced", NewView(start, "b", twins, disambiguateNames(start, twins)))
}

// sentences returns the string literals that are sentences, in the production files that match the patterns.
func sentences(t *testing.T, patterns ...string) (all []string) {
	isSentence := regexp.MustCompile(` .*\.( %s)?$`)
	for _, pattern := range patterns {
		names, _ := filepath.Glob(pattern)
		for _, name := range names {
			if strings.HasSuffix(name, "_test.go") || name == "metrics.go" { // docs/reference/metrics.md has those
				continue
			}
			file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
			await.NoError(t, err)
			for node := range ast.Preorder(file) {
				if literal, ok := node.(*ast.BasicLit); ok && literal.Kind == token.STRING {
					text, _ := strconv.Unquote(literal.Value)
					all = append(all, text)
				}
			}
		}
	}
	return slices.DeleteFunc(all, func(text string) bool { return !isSentence.MatchString(text) })
}
