package fullstack

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/downlink"
	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
	"cistern/segstore/table"
)

// The checks in this file follow each command from Kafka through the real MQTT server to a device, and follow
// its delivery receipts back. The MQTT clients are in devices_test.go.

const (
	commandsTopic = "commands.site"
	receiptsTopic = metadata.ReceiptsStream + ".site"
	controlStream = "control" // holds the messages from the local panel
	sessionsTable = "sessions"
)

// sentMessage is a command from the upstream or a message from the local panel. Its index serves as its payload and,
// for a command, as its ID.
type sentMessage struct {
	topic      string
	local      bool
	recipient  *subscriber // nil if no one may acknowledge it
	expires    time.Time
	lost       bool // lost when the upstream was restored from a backup
	wasCutOff  bool // the gateway that stored the command was cut off when it read it
	wasSkipped bool // a gate decided not to send it to its recipient
	// wasOffline is set if the gateway that stored the command could reach no in-sync replica of its topic's local
	// messages when it had built the barrier, or for as long as it waited for one.
	wasOffline     bool
	localPartition metadata.PartitionID // of the local messages on a stored command's topic

	span                 // from the start of sending until the PUBACK or the final receipt
	acceptedBy time.Time // a time by which the site is known to have accepted it; zero if unknown
	receipts   []downlink.Receipt
}

func (m *sentMessage) String() string {
	text := fmt.Sprintf("{%s local=%t lost=%t, sent %s, accepted by %s, ended %s, expires %s", m.topic, m.local, m.lost,
		formatClock(m.from), formatClock(m.acceptedBy), formatClock(m.to), m.expires.Format(time.StampMilli))
	for _, r := range m.receipts {
		text += fmt.Sprintf("; offset %d %s %s %s %s", r.Offset, r.State, formatClock(r.Time), r.Client, r.Reason)
	}
	return text + "}"
}

// formatClock formats a time the way the gateways' logs do.
func formatClock(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return trueTime(t).Format("15:04:05.000")
}

// final returns the command's first final receipt.
func (m *sentMessage) final() (r downlink.Receipt, ok bool) {
	i := slices.IndexFunc(m.receipts, func(r downlink.Receipt) bool { return r.State.IsFinal() })
	if i < 0 {
		return r, false
	}
	return m.receipts[i], true
}

// traffic records everything that was sent to the devices and what they saw.
type traffic struct {
	topicMu sync.Mutex // held while the topic is modified

	sent           []*sentMessage
	devices        []*subscriber
	timeToldAt     []time.Time // when the upstream responded to reports
	firstReceiptAt time.Time
	stayOnline     bool // the devices stay online
}

func (c *traffic) add(m *sentMessage) (payload []byte) {
	m.from = time.Now()
	c.sent = append(c.sent, m)
	return []byte(strconv.Itoa(len(c.sent) - 1))
}

// commandStreams returns the streams that the downlink and the MQTT server use. They have the same
// replication settings as the run's main stream.
func (s *site) commandStreams() (all []metadata.StreamConfig) {
	for _, name := range []string{controlStream, metadata.CommandsStream, metadata.ReceiptsStream} {
		c := metadata.DefaultStreamConfig(name)
		c.Replicas = s.stream.Replicas
		c.MinInsync = s.stream.MinInsync
		c.SiteOnly = name != metadata.ReceiptsStream
		all = append(all, c)
	}
	if !s.hasCommands {
		return all[:1] // the last route needs a stream
	}
	all[0].Partitions = 2
	return all
}

// segmentBytes is small, so that segments roll often. But like a real one, a segment must hold any batch, and the
// receipts of all commands of a run can be in one.
func (o options) segmentBytes() int64 {
	switch {
	case o.hasCommands && o.hasFloor(): // the machines are sent many more
		return 16 * segstore.MinSegmentBytes
	case o.hasCommands:
		return 4 * segstore.MinSegmentBytes
	}
	return segstore.MinSegmentBytes
}

// commandReader passes on the calls that the downlink makes to store commands, and sets sentMessage.wasCutOff
// and wasOffline.
type commandReader struct {
	p         *process
	config    downlink.Config // the original
	wasCutOff bool            // while it built a barrier of the next batch
	outages   outages         // likewise
}

// outages has the period during which each partition was seen to have no in-sync replica within reach.
type outages map[metadata.PartitionID]span

// observe extends a partition's outage, or forgets one that ended before it timed out.
func (o outages) observe(id metadata.PartitionID, at time.Time, isReachable bool) {
	switch {
	case !isReachable:
		o[id] = span{cmp.Or(o[id].from, at), at}
	case !o.hasTimedOut(id):
		delete(o, id)
	}
}

// hasTimedOut reports whether an outage has lasted for the documented 5 s that a barrier waits.
func (o outages) hasTimedOut(id metadata.PartitionID) bool {
	return o[id].to.Sub(o[id].from) >= 5*time.Second
}

func (r *commandReader) partitions(topic string) []metadata.PartitionID {
	r.wasCutOff = r.wasCutOff || !r.p.hasQuorum()
	id := r.p.routes.Router().PartitionOf(topic)
	r.outages.observe(id, time.Now(), r.p.reachesISR(id))
	return r.config.Partitions(topic)
}

func (r *commandReader) Deliver(batches []*replica.Append) {
	c := &r.p.s.traffic
	for command, err := range batch.Records(batches[0].Batch, 1<<20) {
		if err != nil || bytes.HasPrefix(command.Key, []byte("$")) { // a control record
			continue
		}
		wasCutOff := r.wasCutOff && r.p.hasQuorum()
		partition := r.p.routes.Router().PartitionOf(string(command.Key))
		wasOffline := !r.p.reachesISR(partition) || r.outages.hasTimedOut(partition)
		m := c.sent[indexOf(command.Value)]
		m.wasCutOff = m.wasCutOff || wasCutOff
		m.localPartition = partition
		m.wasOffline = m.wasOffline || wasOffline
	}
	r.wasCutOff = false
	clear(r.outages)
	r.config.Leader.Deliver(batches)
}

// reachesISR reports whether the process is connected to an in-sync replica of a partition, which may be its own.
// Another process refuses reads while it is fenced, and once it is stopped,
// although a slow disk can delay its exit by many seconds. Below min_insync, a replica can't learn whether its last records
// were acknowledged.
func (p *process) reachesISR(id metadata.PartitionID) bool {
	image := p.s.image()
	state := image.Partition(id)
	knowsWatermark := func(other *process) bool {
		if len(state.ISR) >= p.s.stream.MinInsync {
			return true
		}
		log := other.store.Log(id)
		return log != nil && log.HighWatermark() == log.EndOffset()
	}
	isConnected := func(n metadata.NodeID) bool {
		other := p.reach(p.s.gatewayOf(image.Members[n]))
		servesReads := other != nil && !other.hasStoppedReplicas && !image.Members[n].Fenced
		return (other == p || servesReads) && knowsWatermark(other)
	}
	return p.s.standalone || (state != nil && slices.ContainsFunc(state.ISR, isConnected))
}

// watchedCommands creates gates that set sentMessage.wasSkipped.
type watchedCommands struct {
	mqtt.Commands
	s *site
}

func (w watchedCommands) NewGate(c mqtt.CommandSubscriber) mqtt.CommandGate {
	return watchedGate{w.Commands.NewGate(c), w.s, c.Client}
}

type watchedGate struct {
	mqtt.CommandGate
	s      *site
	client string
}

func (g watchedGate) Admit(m *record.Message, d fanout.Delivery) mqtt.Admission {
	return g.record(m, g.CommandGate.Admit(m, d))
}

func (g watchedGate) AdmitRedelivery(m *record.Message, d fanout.Delivery) mqtt.Admission {
	return g.record(m, g.CommandGate.AdmitRedelivery(m, d))
}

func (g watchedGate) record(m *record.Message, a mqtt.Admission) mqtt.Admission {
	if a.Message != nil || a.MustWait {
		return a
	}
	if sent := g.s.traffic.sent[indexOf(m.Payload)]; sent.recipient != nil && sent.recipient.id == g.client {
		sent.wasSkipped = true
	}
	return a
}

// startCommands sends commands and local messages until sending is canceled. The devices and the receipt
// reader keep running.
func (s *site) startCommands(sending context.Context) {
	s.startDevices(sending)
	if !s.hasBacklog { // its uplink outage must last into the faults
		s.awaitReader()
	}
	go s.readReceipts()
	s.tester.Go(func() {
		for retry.Sleep(sending, s.upTo(time.Second)) == nil {
			d := s.traffic.devices[s.pick(3)]
			switch s.pick(10) {
			case 0:
				s.sendCommand(d.id+"/open", nil, 0) // not allowed
			case 1:
				s.sendCommand("misspelled/set", nil, 0)
			case 2, 3, 4:
				s.sendCommand(d.topic(), d, 1+s.pick(6))
			default:
				s.sendCommand(d.topic(), d, 0)
			}
		}
	})
}

// awaitReader waits until the site has a position in the commands topic. On slow disks, the faults would otherwise
// come first, and the site would hold back most commands of the run.
func (s *site) awaitReader() {
	isReading := func(g *gateway) bool { return g.running().downlink.Status().Reading }
	s.await("a gateway to read commands", func() bool { return slices.ContainsFunc(s.gateways, isReading) })
}

// sendCommand sends a command that expires after the given number of seconds. An expiry of 0 selects a long
// one.
func (s *site) sendCommand(topic string, to *subscriber, expiry int) *sentMessage {
	c := &s.traffic
	c.topicMu.Lock()
	defer c.topicMu.Unlock()
	if expiry == 0 && to != nil && !to.hasSession {
		expiry = 60 // otherwise, if its gateway dies, the command would not finish during the run
	}
	m, r := &sentMessage{topic: topic, recipient: to, expires: time.Now().Add(downlink.DefaultExpiry)}, &kgo.Record{Topic: commandsTopic, Key: []byte(topic), Timestamp: time.Now()}
	addHeader := func(name, value string) {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
	}
	if expiry > 0 {
		m.expires = time.Now().Add(time.Duration(expiry) * time.Second)
		addHeader(record.HeaderExpiry, strconv.Itoa(expiry))
	}
	if to != nil && (to.filter != topic || s.pick(2) == 0) {
		addHeader(record.HeaderDevice, to.id)
	}
	r.Value = c.add(m)
	addHeader(record.HeaderReceipt, string(r.Value))
	s.upstream.produce(r)
	return m
}

// restoreCommands rolls the commands topic back to an earlier state. Later commands reuse the offsets of the
// lost ones.
func (s *site) restoreCommands(*gateway, time.Duration) func() {
	if !s.hasCommands {
		return nil
	}
	c := &s.traffic
	c.topicMu.Lock()
	defer c.topicMu.Unlock()
	reconnect := s.cutUplinks(s.gateways...)
	time.Sleep(time.Second) // let requests in flight arrive
	all := s.upstream.read(commandsTopic)
	slices.SortFunc(all, func(a, b *kgo.Record) int { return indexOf(a.Value) - indexOf(b.Value) })
	kept := s.pick(len(all) + 1)
	s.upstream.recreate(commandsTopic)
	s.upstream.produce(all[:kept]...)
	for _, r := range all[kept:] {
		c.sent[indexOf(r.Value)].lost = true
	}
	return reconnect
}

func (s *site) readReceipts() {
	client := s.upstream.client(kgo.ConsumeTopics(receiptsTopic))
	for {
		for _, record := range client.PollFetches(context.Background()).Records() {
			var r downlink.Receipt
			s.upstream.must(json.Unmarshal(record.Value, &r))
			m := s.traffic.sent[indexOf([]byte(r.ID))]
			m.receipts = append(m.receipts, r)
			s.traffic.firstReceiptAt = cmp.Or(s.traffic.firstReceiptAt, time.Now())
			if m.acceptedBy.IsZero() {
				m.acceptedBy = time.Now()
			}
			if r.State.IsFinal() && m.to.IsZero() {
				m.to = time.Now()
			}
		}
	}
}

// isExcused reports whether a message, or the state of a command, was in flight when the only in-sync disk
// lost synced writes.
func (s *site) isExcused(m *sentMessage) bool {
	for _, c := range append(s.commandStreams(), table.Stream(downlink.TableName), table.Stream(sessionsTable)) {
		for n := range c.Partitions {
			if s.onlyDiskLostWrites(metadata.PartitionID{Stream: c.Name, Partition: n}, m.span) {
				return s.accept(commandOnLyingDisk)
			}
		}
	}
	return false
}

// pendingCommandsErr returns an error unless every command either has its final receipt or was lost by the
// upstream before the site read it.
func (s *site) pendingCommandsErr() error {
	for n, m := range s.traffic.sent {
		_, final := m.final()
		due := !m.local && (!m.lost || len(m.receipts) > 0)
		if due && !final && !s.isExcused(m) {
			return fmt.Errorf("command %d has no final receipt: %v", n, m)
		}
	}
	return nil
}

// checkCommandsWork checks that a healthy site delivers a command to each device.
func (s *site) checkCommandsWork() {
	if !s.hasCommands {
		return
	}
	var last []*sentMessage
	for _, d := range s.traffic.devices[:3] {
		last = append(last, s.sendCommand(d.topic(), d, 0))
	}
	for limit := time.Now().Add(s.settleWithin); s.pendingCommandsErr() != nil && time.Now().Before(limit); {
		time.Sleep(time.Second)
	}
	for _, m := range last {
		if r, _ := m.final(); r.State != downlink.Delivered {
			s.t.Errorf("a command sent after the faults was not delivered: %v", m)
		}
	}
}

// checkCommands compares the receipts with what the devices saw.
func (s *site) checkCommands() {
	for n, m := range s.traffic.sent {
		if err := s.checkReceipts(n, m); err != nil && !s.isExcused(m) {
			s.t.Errorf("command %d: %v; %v", n, err, m)
		}
	}
	for _, d := range s.traffic.devices {
		for i, x := range d.seen {
			m := s.traffic.sent[x.n]
			if err := s.checkArrival(d, i); err != nil && !s.isExcused(m) {
				s.t.Errorf("%s received message %d at %s: %v; %v", d.id, x.n, formatClock(x.at), err, m)
			}
		}
	}
}

// checkReceipts checks that a command has exactly one final state, and that this state claims no more than
// what actually happened.
func (s *site) checkReceipts(n int, m *sentMessage) error {
	final, ok := m.final()
	if !ok {
		return nil
	}
	s.count(fmt.Sprintf("commands: %s %.36s", final.State, strings.Map(withoutDigits, final.Reason)))
	for _, r := range m.receipts {
		if r.State.IsFinal() && (r.State != final.State || r.Client != final.Client) {
			return fmt.Errorf("reported as both %s and %s", final.State, r.State)
		}
	}
	var wasSeen, wasAcked bool
	if m.recipient != nil {
		wasSeen = slices.ContainsFunc(m.recipient.seen, func(x delivery) bool { return x.n == n })
		wasAcked = slices.ContainsFunc(m.recipient.seen, func(x delivery) bool { return x.n == n && x.acked })
	}
	hadSession := m.recipient != nil && m.recipient.hasSession && m.from.After(m.recipient.subscribedAt) && !m.recipient.subscribedAt.IsZero()
	switch {
	case final.State == downlink.Delivered && (!wasAcked || final.Client != m.recipient.id):
		return fmt.Errorf("reported as delivered to %q, but its recipient did not acknowledge it", final.Client)
	case wasSeen && (final.State == downlink.Expired || final.State == downlink.Rejected):
		return fmt.Errorf("reported as %s, but its recipient received it", final.State)
	case final.State == downlink.Expired && m.to.Before(m.expires.Add(-maxClockError)):
		return fmt.Errorf("expired %s too early", m.expires.Sub(m.to))
	case strings.Contains(final.Reason, "held it back") && m.from.After(s.traffic.firstReceiptAt) && !s.hasCounted(commandsRestored):
		if s.mayLackPosition(m) && s.accept(positionOnLyingDisk) {
			return nil
		}
		return errors.New("held back, although both the site and the upstream have the position")
	case hadSession && final.State == downlink.Rejected && strings.Contains(final.Reason, "persistent session"):
		return fmt.Errorf("rejected for lack of a recipient, although the recipient has had a session since %s", m.recipient.subscribedAt)
	case hadSession && final.State == downlink.Rejected && strings.Contains(final.Reason, "session does not keep it") && !m.wasSkipped:
		return errors.New("its recipient's session has moved past it, although no gate skipped it")
	}
	return nil
}

// mayLackPosition reports whether the only in-sync disk lost the site's position in the commands topic, and m was sent
// before the site had a new one. The receipt of any command from after the loss proves that it has.
func (s *site) mayLackPosition(m *sentMessage) bool {
	var lastRead time.Time // when the newest command with a receipt before m was sent
	for _, other := range s.traffic.sent {
		if len(other.receipts) > 0 && other.acceptedBy.Before(m.from) {
			lastRead = other.from
		}
	}
	return s.onlyDiskLostWrites(metadata.PartitionID{Stream: metadata.CommandsStream}, span{lastRead, m.to})
}

func withoutDigits(r rune) rune {
	if '0' <= r && r <= '9' {
		return -1
	}
	return r
}

// Bounds on the error in the site's time.
const (
	maxLateness   = 500 * time.Millisecond // a gateway that learns the time from a command lags by that command's transit time
	maxClockError = 15 * time.Second       // a learned time may be ahead
)

// checkArrival checks the i-th message that a device saw.
func (s *site) checkArrival(d *subscriber, i int) error {
	x := d.seen[i]
	m := s.traffic.sent[x.n]
	isRepeat := slices.ContainsFunc(d.seen[:i], func(earlier delivery) bool { return earlier.n == x.n })
	switch {
	case !m.local && !strings.HasSuffix(m.topic, "/set"):
		return errors.New("its topic is not allowed")
	case !m.local && x.id != strconv.Itoa(x.n):
		return fmt.Errorf("it has the wrong ID %q", x.id)
	case m.recipient == d && !m.local && s.isLate(m, x):
		return fmt.Errorf("it had expired %s earlier", x.at.Sub(m.expires))
	case m.recipient == d && !m.local && !m.to.IsZero() && x.connectedAt.After(m.to):
		if s.followsOlderRepeat(d, i) && s.accept(repeatedAfterLocal) {
			return nil
		}
		return errors.New("it arrived on a connection that was opened after its final receipt")
	case isRepeat:
		s.count("messages redelivered to a device")
		return s.checkRepeat(d, i)
	}
	for _, earlier := range d.seen[:i] {
		other := s.traffic.sent[earlier.n]
		if !s.isNewer(earlier.n, x.n) || s.isExcused(other) {
			continue
		}
		if !s.accept(s.commandReorderExcuse(d, i, earlier)) {
			return fmt.Errorf("it arrived after the newer message %d, %v at %s", earlier.n, other, formatClock(earlier.at))
		}
	}
	return nil
}

// isLate reports whether a command arrived after its expiry, although its gateway could have prevented that by closing
// the connection.
func (s *site) isLate(m *sentMessage, x delivery) bool {
	deadline := m.expires.Add(maxLateness)
	if !x.at.After(deadline) {
		return false
	}
	wasInTransit := func(told time.Time) bool { return told.Sub(x.pause.from).Abs() <= s.delay }
	isWithinPause := x.at.Sub(deadline) <= x.pause.to.Sub(x.pause.from)
	if isWithinPause && slices.ContainsFunc(s.traffic.timeToldAt, wasInTransit) && s.accept(timeHeldUp) {
		return false
	}
	wasPausedThroughout := x.pause.from.Before(deadline) && !x.at.After(x.pause.to)
	return !wasPausedThroughout || !s.accept(expiredInPause)
}

// commandReorderExcuse returns the excuse that allows a device's i-th message to arrive after a newer one, or ""
// if there is none.
func (s *site) commandReorderExcuse(d *subscriber, i int, newer delivery) excuse {
	x := d.seen[i]
	m, isOtherConnection := s.traffic.sent[x.n], newer.connectedAt != x.connectedAt
	predatesSubscription := !d.hasSession && m.from.Before(x.connectedAt)
	switch {
	case predatesSubscription && isOtherConnection && (m.local || x.lacksCommands):
		return subscriptionStartsEarly
	case predatesSubscription && m.local && x.lacksLocal:
		return subscriptionStartsEarly
	case m.local && !s.traffic.sent[newer.n].local && s.anyDiskLostWrites(m.span):
		return barrierOnLyingDisk
	case m.local && s.traffic.sent[newer.n].wasCutOff:
		return barrierCutOff
	case m.local && s.traffic.sent[newer.n].wasOffline: // TestBarrierWaitsForPartition covers the wait before that
		return barrierOffline
	case m.local && s.hasAwaitedOffline(newer):
		return messageOffline
	case m.local:
	case m.recipient != d && (isOtherConnection || newer.dup):
		return copySkipped
	}
	return ""
}

// hasAwaitedOffline reports whether a command has waited for the documented 30 s, during which the partition of its
// topic's local messages had no leader.
func (s *site) hasAwaitedOffline(x delivery) bool {
	m := s.traffic.sent[x.n]
	waited := min(x.at.Sub(m.from), x.at.Sub(x.connectedAt), s.quorum.offlineFor(m.localPartition, x.at))
	return !m.local && waited >= 30*time.Second
}

// isNewer reports whether the site definitely accepted message n after the other message, on the same topic.
func (s *site) isNewer(n, than int) bool {
	m, other := s.traffic.sent[n], s.traffic.sent[than]
	switch {
	case m.topic != other.topic:
		return false
	case !m.local && !other.local:
		return n > than
	}
	return !other.acceptedBy.IsZero() && m.from.After(other.acceptedBy)
}

// checkRepeat checks that a redelivered local message is not the last thing that the device sees, if a newer
// command is known to have been delivered.
func (s *site) checkRepeat(d *subscriber, i int) error {
	x := d.seen[i]
	for _, earlier := range d.seen[:i] {
		m := s.traffic.sent[earlier.n]
		final, _ := m.final()
		settled := final.State == downlink.Delivered && final.Client == d.id && x.connectedAt.After(m.to)
		if !settled || !s.isNewer(earlier.n, x.n) || s.isExcused(m) {
			continue
		}
		if !slices.ContainsFunc(d.seen[i:], func(later delivery) bool { return later.n == earlier.n || s.isNewer(later.n, earlier.n) }) {
			return fmt.Errorf("it was redelivered, and the newer command %d does not follow it", earlier.n)
		}
	}
	return nil
}

// followsOlderRepeat reports whether a device received a local message on a command's topic earlier on the
// same connection.
func (s *site) followsOlderRepeat(d *subscriber, i int) bool {
	x := d.seen[i]
	return slices.ContainsFunc(d.seen[:i], func(earlier delivery) bool {
		m := s.traffic.sent[earlier.n]
		return m.local && m.topic == s.traffic.sent[x.n].topic && earlier.connectedAt == x.connectedAt && !s.isNewer(earlier.n, x.n)
	})
}
