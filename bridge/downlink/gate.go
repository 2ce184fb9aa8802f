package downlink

import (
	"math"
	"slices"
	"sync"
	"time"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
)

// gate decides which commands a connection receives, and when. It implements [mqtt.CommandGate] and is
// guarded by the connection's lock.
//
// A subscriber reads the commands stream independently of the partitions that hold local messages. The gate
// merges the two for each topic by making one side wait:
//
//   - A command waits until the subscriber has reached its barrier in the other partitions.
//   - A local message waits while the subscriber has yet to reach a command on the same topic whose barrier
//     is at or below the message.
//
// The two sides cannot deadlock, because barriers only increase along the commands stream. Shared
// subscriptions are not ordered.
type gate struct {
	mqtt.CommandSubscriber
	d      *Downlink
	alarm  alarm
	claims map[int64]*claim // by offset

	commands     stall // the subscriber's progress in the commands stream
	messages     stall // its progress in the partitions that a command is waiting for
	retained     stall // a retained command for a new subscription
	redeliveries stall // since the first redelivery had to wait; redeliveries block all other messages

	dropped []droppedCommand

	// Commands below these offsets are never delivered, because newer messages have overtaken them. The first
	// field is per topic, and the second applies to all topics.
	overtaken    map[string]int64
	allOvertaken int64
	maxOvertaken int64 // the highest per-topic offset so far
	// newerFrom maps each topic to the first command that is newer than a local message that this connection
	// has received.
	newerFrom map[string]int64

	newest newestMessages
}

const (
	// stallTimeout is how long a message waits for a command that is making no progress. It is longer than
	// an election takes.
	stallTimeout = 5 * time.Second
	// maxStallTimeout is how long a message waits if the table cannot record that it is overtaking the command,
	// and how long a command waits for messages that this gateway does not know of.
	maxStallTimeout = 30 * time.Second
	// retainedStallTimeout replaces stallTimeout for a retained command, which blocks all messages of a new
	// subscription.
	retainedStallTimeout = 2 * time.Second
	// claimsAhead is how many commands on a topic are claimed at once, so that a burst does not need one
	// commit per command.
	claimsAhead = 64
)

// timeout extends a stall timeout on slow disks, since a command makes progress by a write to the table.
func (g *gate) timeout(base time.Duration) time.Duration { return g.d.c.Table.Timeout(base) }

// Allows implements [mqtt.Commands].
func (d *Downlink) Allows(topic string) bool { return d.c.Allows(topic) }

// isForbidden reports whether the allow option in [downlink] has changed and no longer covers a stored
// command. A gateway without a [downlink] section trusts the gateway that read the command.
func (d *Downlink) isForbidden(topic string) bool { return d.c.Source != nil && !d.c.Allows(topic) }

// NewGate implements [mqtt.Commands].
func (d *Downlink) NewGate(s mqtt.CommandSubscriber) mqtt.CommandGate {
	return &gate{CommandSubscriber: s, d: d, alarm: alarm{ring: s.Resume}}
}

// Admit implements [mqtt.CommandGate].
func (g *gate) Admit(m *record.Message, d fanout.Delivery) mqtt.Admission {
	if d.Retained && g.newest.supersedes(m) {
		return mqtt.Admission{}
	}
	return g.trackAdmitted(g.admit(m, d), d)
}

// trackAdmitted records the admitted message as the newest on its topic, unless it is a retained message. It
// returns a.
func (g *gate) trackAdmitted(a mqtt.Admission, d fanout.Delivery) mqtt.Admission {
	if a.Message != nil && !d.Retained {
		g.newest.update(a.Message)
	}
	return a
}

func (g *gate) admit(m *record.Message, d fanout.Delivery) mqtt.Admission {
	switch ordered := !d.Retained && d.Share == nil; {
	case m.Command == nil && ordered:
		if waited, mustWait := g.followsDropped(m); mustWait {
			return g.wait(waited)
		}
		if p, reads := g.Progress(commandsPartition); reads {
			return g.admitMessage(m, d, p)
		}
	case m.Command == nil:
	case d.Retained:
		return g.admitRetained(m, d)
	default:
		return g.admitCommand(m, d, ordered)
	}
	return mqtt.Admission{Message: m}
}

// AdmitRedelivery implements [mqtt.CommandGate]. Redeliveries are sent in their original order, before all other
// messages.
func (g *gate) AdmitRedelivery(m *record.Message, d fanout.Delivery) mqtt.Admission {
	return g.trackAdmitted(g.admitRepeat(m, d), d)
}

func (g *gate) admitRepeat(m *record.Message, d fanout.Delivery) mqtt.Admission {
	if m.Command == nil {
		if _, mustWait := g.followsDropped(m); mustWait {
			return mqtt.Admission{MustWait: true}
		}
		entries, _ := g.d.index.from(m.Topic, 0, math.MaxInt)
		return g.admitOlder(m, d, entries)
	}
	if d.Retain && m.IsState() {
		return g.admitRetained(m, d)
	}
	a := g.admitCommand(m, d, false)
	if !a.MustWait || g.redeliveries.at(0) < g.timeout(stallTimeout) {
		return a
	}
	if g.mayReject(m.Topic, m.Command.Device, d) {
		g.reject(m.Offset, reasonNotRedelivered)
		g.dropped = append(g.dropped, droppedCommand{m.Topic, m.Offset})
	}
	return g.skip(m)
}

// droppedCommand is an unacknowledged command that could not be redelivered in time.
type droppedCommand struct {
	topic  string
	offset int64
}

// followsDropped reports whether a local message must wait until the table shows that a dropped command has
// been withdrawn. Until then, another gateway could still redeliver the command from an older copy of the
// session.
func (g *gate) followsDropped(m *record.Message) (waited time.Duration, mustWait bool) {
	if len(g.dropped) == 0 {
		return 0, false
	}
	waited = g.redeliveries.at(0)
	g.dropped = slices.DeleteFunc(g.dropped, func(c droppedCommand) bool {
		requested, written := g.d.isWithdrawn(c.offset)
		return written || !requested || waited >= maxStallTimeout
	})
	isOnTopic := slices.ContainsFunc(g.dropped, func(c droppedCommand) bool { return c.topic == m.Topic })
	return waited - g.timeout(stallTimeout), isOnTopic && hasRecord(m)
}

// hasRecord reports whether a message is stored in a log. A message that is not may never be offered again,
// so it cannot wait for long.
func hasRecord(m *record.Message) bool { return m.Partition.Stream != "" }

// MarkFull implements [mqtt.CommandGate].
func (g *gate) MarkFull() {
	g.commands = stall{}
	g.messages = stall{}
	g.retained = stall{}
}

// Close implements [mqtt.CommandGate].
func (g *gate) Close() {
	g.alarm.close()
	for _, c := range g.claims {
		c.Release()
	}
}

// admitCommand decides whether to deliver a command from the commands stream.
func (g *gate) admitCommand(m *record.Message, d fanout.Delivery, ordered bool) mqtt.Admission {
	isAddressee := mqtt.IsAddressee(m.Command.Device, g.Client, d.Exact)
	if d.Exact && !isAddressee {
		return g.skip(m)
	}
	if g.d.isForbidden(m.Topic) {
		return g.drop(m, d, reasonNotAllowed)
	}
	if ordered {
		if waited, ok := g.hasReached(m.Command.After); !ok {
			return g.wait(waited)
		}
	}
	if g.isOvertakenHere(m) || (ordered && g.newest.supersedes(m)) {
		return g.drop(m, d, reasonOvertaken)
	}

	awaitsDiskCheck := g.d.awaitsDiskCheck() // read before the entry, which the check may withdraw

	// The order of these three reads matters; see "Command states" in the package documentation. The ledger
	// deletes a notice only after it has updated the entry.
	c := g.claims[m.Offset]
	claimed := c != nil && c.isVisible()
	requested, written := g.d.isWithdrawn(m.Offset)
	e, registered := g.lookup(m.Offset)

	by := g.receiver(d)
	switch {
	case written, e != nil && e.Withdrawn != "":
		return g.skip(m)
	case requested: // skipping it before the withdrawal is written would let the newer message through
		return g.wait(g.commands.at(m.Offset))
	}
	needsClaim := isAddressee && mayBeOpen(e, registered)
	if isAddressee && !needsClaim && !g.shouldDeliverSettled(m, e, by) {
		return g.skip(m)
	}
	if ordered && e != nil && g.hasLostSuccessor(e) {
		return g.drop(m, d, reasonSuccessorDeleted)
	}
	if ordered && e != nil && g.receivedNewer(e, by) {
		return g.drop(m, d, reasonOvertaken)
	}
	local, known := g.withLocalExpiry(m)
	switch {
	case !known && !needsClaim && m.Offset < g.maxOvertaken:
		return g.skip(m) // moves the saved session past the overtaken copies, which only this gate knows about
	case !known:
		g.d.markWaitingForTime()
		return g.wait(g.commands.at(m.Offset))
	case local.Expired(time.Now()):
		if needsClaim { // the ledger's clock may lag slightly, in which case it would conclude that there is no addressee
			g.d.claims.putNotice(noticeKey(m.Offset, withdrawnName), &notice{Kind: noticeWithdrawn, State: Expired, Reason: reasonExpired})
		}
		return g.skip(m)
	case awaitsDiskCheck:
		return g.wait(diskCheckWait)
	case needsClaim && c == nil:
		c = g.claim(m, d, by)
		claimed = c != nil && c.outcomeOnly
	}
	switch {
	case needsClaim && (!registered || !claimed):
		return g.wait(max(g.commands.at(m.Offset), claimWait))
	case !registered:
		return g.wait(g.commands.at(m.Offset))
	case needsClaim:
		return mqtt.Admission{Message: local, Claim: c}
	}
	g.release(m.Offset)
	return mqtt.Admission{Message: local}
}

// diskCheckWait, when passed to wait, makes a gate poll for the end of the disk check ten times a second.
const diskCheckWait = 400 * time.Millisecond

// claimWait, when passed to wait, makes a gate poll only rarely while it waits for a claim, since the table
// wakes it anyway.
const claimWait = 500 * time.Millisecond

// shouldDeliverSettled reports whether an addressee should receive a command that already has a final state. e is nil
// if the entry has been evicted.
func (g *gate) shouldDeliverSettled(m *record.Message, e *entry, by receiver) bool {
	switch {
	case e == nil:
		return false
	case e.By.is(by):
		// The session predates the acknowledgment. If it has just redelivered an older message because this
		// gateway did not know about the acknowledgment yet, that message must not be the last one that the
		// device receives.
		later, _ := g.d.index.from(m.Topic, m.Offset+1, math.MaxInt)
		last := !slices.ContainsFunc(later, func(e *entry) bool { return e.isDeliveredTo(by) })
		followsOlder := g.receivedOlder(m.Topic, m.Offset) || g.newest.isLocalBefore(m)
		return e.State == Delivered && last && followsOlder
	}
	return e.Device == "" || e.By.Client == by.Client // another subscriber to exactly this topic, or another user with the same client ID
}

// admitRetained decides whether to deliver a retained command to a new subscription. As MQTT requires, it is
// delivered regardless of its state.
func (g *gate) admitRetained(m *record.Message, d fanout.Delivery) mqtt.Admission {
	if g.d.awaitsDiskCheck() {
		return g.wait(diskCheckWait)
	}
	if g.d.index.isStale(m.Offset) || g.d.isForbidden(m.Topic) {
		return g.skip(m)
	}
	isAddressee := mqtt.IsAddressee(m.Command.Device, g.Client, d.Exact)
	local, known := g.withLocalExpiry(m)
	if !known {
		g.d.markWaitingForTime()
	}
	isForAnother := d.Exact && !isAddressee
	mayBeExpired := !known || local.Expired(time.Now())
	if isForAnother || mayBeExpired {
		return g.skip(m)
	}
	c := g.claims[m.Offset]
	claimed := c != nil && c.isVisible()
	e, registered := g.lookup(m.Offset)
	if e != nil && e.Withdrawn != "" && !m.IsState() {
		return g.skip(m)
	}
	pending := !registered || (e != nil && e.State == Pending)
	if !isAddressee || !pending {
		g.release(m.Offset)
		return mqtt.Admission{Message: local}
	}
	if c == nil {
		c = g.claim(m, d, g.receiver(d))
	}
	switch waited := g.retained.at(m.Offset); {
	case c != nil && c.outcomeOnly, claimed && registered:
		g.retained = stall{}
		return mqtt.Admission{Message: local, Claim: c}
	case m.IsState(): // the table has no space for its outcome
		return mqtt.Admission{Message: local}
	case waited < g.timeout(retainedStallTimeout):
		return g.wait(waited)
	}
	g.retained = stall{}
	return g.skip(m)
}

// admitMessage decides whether to deliver a local message on a topic that allows commands. p is the
// subscriber's progress in the commands stream.
func (g *gate) admitMessage(m *record.Message, d fanout.Delivery, p fanout.Progress) mqtt.Admission {
	if hasRecord(m) && g.awaitsVerification(p.Log) {
		return mqtt.Admission{MustWait: true}
	}
	next := p.Next
	end := p.End
	if p.Log != nil { // a verification may have completed since p was read
		end = p.Log.HighWatermark()
	}
	if log := g.d.c.Store.Log(commandsPartition); log != nil { // the local replica has records before it knows that they are committed
		end = max(end, log.EndOffset())
	}
	from := max(next, g.allOvertaken, g.overtaken[m.Topic])
	entries, registered := g.d.index.from(m.Topic, from, math.MaxInt)
	var older []*entry
	for _, e := range entries {
		if e.Withdrawn == "" && precedes(e, m) {
			older = append(older, e)
		}
	}
	// A command whose entry has not reached this gateway may also be older, and its sender may already have a
	// receipt.
	hasUnregistered := max(from, registered) < end
	if len(older) > 0 || hasUnregistered {
		waited := g.commands.at(next)
		if waited < g.timeout(stallTimeout) {
			return g.wait(waited)
		}
		canWait := hasRecord(m) && waited < maxStallTimeout
		if recorded := g.withdraw(older, d) && !hasUnregistered; !recorded && canWait {
			return g.wait(waited - g.timeout(stallTimeout))
		}
		if hasUnregistered {
			g.allOvertaken = end
		}
		g.overtake(older)
		g.alarm.set(0)
	}
	if next >= max(end, registered) {
		g.commands = stall{}
		g.overtaken = nil
	}
	return g.admitOlder(m, d, entries)
}

// awaitsVerification reports whether this gateway must first ask the others for the end of the commands
// stream. If it is catching up after a pause, it may have a local message but not yet the commands that
// precede it. The subscriber is resumed when the verification completes.
func (g *gate) awaitsVerification(log fanout.Log) bool {
	replicated, ok := log.(replicatedLog)
	if !ok {
		return false
	}
	done := replicated.Verify()
	if done == nil {
		return false
	}
	g.alarm.set(stallTimeout)
	go func() {
		<-done
		g.alarm.ringIfSet()
	}()
	return true
}

// precedes reports whether the site accepted a command before a local message. A message without a record has
// only just been published.
func precedes(e *entry, m *record.Message) bool {
	if !hasRecord(m) {
		return true
	}
	barrier, ok := e.barrier.In(m.Partition)
	return ok && barrier <= m.Offset
}

// admitOlder admits a local message unless the client has already acknowledged a newer command among the
// given ones. That happens when a session resumes from an earlier state after a crash. The command is not
// redelivered, so the older message would be the last one that the device receives.
func (g *gate) admitOlder(m *record.Message, d fanout.Delivery, commands []*entry) mqtt.Admission {
	first := int64(math.MaxInt64)
	for _, e := range commands {
		if barrier, ok := e.barrier.In(m.Partition); !ok || barrier <= m.Offset {
			continue
		}
		if e.isDeliveredTo(g.receiver(d)) && !g.receivedOlder(m.Topic, e.offset) {
			return mqtt.Admission{}
		}
		if mqtt.IsAddressee(e.Device, g.Client, d.Exact) {
			first = min(first, e.offset)
		}
	}
	if first < math.MaxInt64 && !g.receivedOlder(m.Topic, first) {
		if g.newerFrom == nil {
			g.newerFrom = map[string]int64{}
		}
		g.newerFrom[m.Topic] = first
	}
	return mqtt.Admission{Message: m}
}

// receivedOlder reports whether this connection has received a local message that is older than the command at
// the given topic and offset.
func (g *gate) receivedOlder(topic string, offset int64) bool {
	from, ok := g.newerFrom[topic]
	return ok && from <= offset
}

// withdraw withdraws this client's commands that a message is about to overtake. It returns true once the
// withdrawals are in the table, which keeps other gateways from delivering the commands.
func (g *gate) withdraw(older []*entry, d fanout.Delivery) (written bool) {
	written = true
	for _, e := range older {
		if !e.isOpen() || !g.mayReject(e.Topic, e.Device, d) {
			continue
		}
		requested, isInTable := g.d.isWithdrawn(e.offset)
		if !requested {
			g.reject(e.offset, reasonOvertaken)
		}
		written = written && isInTable
	}
	return written
}

// overtake lets a message overtake older commands on its topic. This connection will never receive them.
func (g *gate) overtake(older []*entry) {
	for _, e := range older {
		if g.overtaken == nil {
			g.overtaken = map[string]int64{}
		}
		g.overtaken[e.Topic] = e.offset + 1
		g.maxOvertaken = max(g.maxOvertaken, e.offset+1)
	}
}

func (g *gate) isOvertakenHere(m *record.Message) bool {
	return m.Offset < max(g.allOvertaken, g.overtaken[m.Topic])
}

// Reasons for rejecting a command.
const (
	reasonOvertaken        = "it was held up, and a newer message on its topic reached the device first"
	reasonNotRedelivered   = "it could not be redelivered when the device reconnected"
	reasonNotAllowed       = "its topic matches no filter of the allow option in [downlink]"
	reasonSuccessorDeleted = "a newer message on its topic was deleted before the device reconnected, so the device would have been left with the older one"
)

// hasLostSuccessor reports whether the local message that follows a command is no longer available to the
// subscriber; see successor.go.
func (g *gate) hasLostSuccessor(e *entry) bool {
	for _, at := range record.ParseBarrier(e.Successor) {
		if p, reads := g.Progress(at.Partition); reads && at.Offset < p.Start {
			return true
		}
	}
	return false
}

// receivedNewer reports whether the client received a message newer than the command on an earlier connection.
// This can happen because a gateway that is cut off from the commands stream does not know which commands it
// is missing, and so cannot make messages wait for them.
func (g *gate) receivedNewer(e *entry, by receiver) bool {
	for _, at := range record.ParseBarrier(e.Successor) {
		if p, reads := g.Progress(at.Partition); reads && at.Offset < p.Next {
			return true
		}
	}
	later, _ := g.d.index.from(e.Topic, e.offset+1, claimsAhead)
	return slices.ContainsFunc(later, func(newer *entry) bool { return newer.isDeliveredTo(by) })
}

// drop skips a command, and also withdraws it if this client is entitled to reject it.
func (g *gate) drop(m *record.Message, d fanout.Delivery, reason string) mqtt.Admission {
	if mayBeOpen(g.lookup(m.Offset)) && g.mayReject(m.Topic, m.Command.Device, d) {
		g.reject(m.Offset, reason)
	}
	return g.skip(m)
}

// reject withdraws a command. The notice outlives the connection, whose session may never be saved at a
// position past the command.
func (g *gate) reject(offset int64, reason string) {
	g.release(offset)
	g.d.claims.putNotice(noticeKey(offset, withdrawnName), &notice{Kind: noticeWithdrawn, State: Rejected, Reason: reason})
}

// hasReached reports whether the subscriber has been offered all local messages below a barrier. If not, it
// also returns how long the subscriber has made no progress.
func (g *gate) hasReached(barrier record.Barrier) (waited time.Duration, ok bool) {
	var missing int64
	isAtEnd := true
	for _, at := range barrier {
		if p, reads := g.Progress(at.Partition); reads && p.Next < at.Offset {
			missing += at.Offset - p.Next
			isAtEnd = isAtEnd && p.IsLive && p.Next >= p.End
		}
	}
	if missing == 0 {
		g.messages = stall{}
		return 0, true
	}
	waited = g.messages.at(missing)
	if waited == 0 {
		g.commands = stall{}
	}
	// A subscriber that is lagging must catch up, however long that takes. One that is at the end of its
	// partitions may be waiting for records that an unclean election removed. More often, its gateway has yet
	// to learn that they are committed.
	return waited, isAtEnd && waited >= maxStallTimeout
}

// mayReject reports whether this client is definitely an addressee of a command. Any other client must not
// keep the command from reaching the addressees.
func (g *gate) mayReject(topic, device string, d fanout.Delivery) bool {
	if !mqtt.IsAddressee(device, g.Client, d.Exact) {
		return false
	}
	_, hasRival := g.Rival(topic)
	return !hasRival
}

func (g *gate) receiver(d fanout.Delivery) receiver {
	r := receiver{Client: g.Client, User: g.User}
	if d.Share != nil {
		r.Group = d.Share.Name()
	}
	return r
}

// lookup returns a command's entry, or nil if the ledger has not registered the command yet or has evicted
// it.
func (g *gate) lookup(offset int64) (e *entry, registered bool) {
	if e = g.d.entry(offset); e != nil {
		return e, true
	}
	if c, _ := g.d.checkpoint(); offset >= c.Next {
		return nil, false
	}
	return g.d.entry(offset), true // the entry may have arrived with the checkpoint
}

// mayBeOpen reports whether the result of lookup describes a command that is open or has no entry yet.
func mayBeOpen(e *entry, registered bool) bool { return !registered || (e != nil && e.isOpen()) }

// withLocalExpiry returns the command with its expiry converted to this gateway's monotonic clock. known is
// false if the command has an expiry but the site does not know the time.
func (g *gate) withLocalExpiry(m *record.Message) (local *record.Message, known bool) {
	if m.Expires.IsZero() {
		return m, true
	}
	now, source := g.d.now()
	remaining := min(m.Expires.Sub(now), m.Expires.Sub(m.Time))
	return m.WithExpires(time.Now().Add(remaining)), source != NoTime
}

// claim claims a command and the next few on its topic. It returns nil if the table has no space.
func (g *gate) claim(m *record.Message, d fanout.Delivery, by receiver) *claim {
	if !g.d.hasSpaceForNotices() {
		return nil
	}
	if g.claims == nil {
		g.claims = map[int64]*claim{}
	}
	if d.Share == nil && !d.Retained {
		ahead, _ := g.d.index.from(m.Topic, m.Offset+1, claimsAhead-1)
		for _, e := range ahead {
			wanted := e.isOpen() && !e.isState() && mqtt.IsAddressee(e.Device, g.Client, d.Exact)
			if wanted && g.claims[e.offset] == nil {
				g.newClaim(m.Topic, e.offset, by, false)
			}
		}
	}
	return g.newClaim(m.Topic, m.Offset, by, m.IsState())
}

// release releases the claim on a command, unless the command has been sent.
func (g *gate) release(offset int64) {
	if c := g.claims[offset]; c != nil && !c.isSent() {
		c.Release()
	}
}

func (g *gate) skip(m *record.Message) mqtt.Admission {
	g.release(m.Offset)
	return mqtt.Admission{}
}

// wait arranges for the message to be offered again. The delay grows with the time already waited, because
// every offer reads the message's batch from the log.
func (g *gate) wait(waited time.Duration) mqtt.Admission {
	g.alarm.set(min(max(waited/4, 5*time.Millisecond), 2*time.Second))
	return mqtt.Admission{MustWait: true}
}

// stall measures how long a position has stayed the same.
type stall struct {
	position int64
	since    time.Time
}

// at records the current position and returns how long it has been unchanged, or 0 if it is new.
func (s *stall) at(position int64) time.Duration {
	if s.since.IsZero() || s.position != position {
		*s = stall{position, time.Now()}
		return 0
	}
	return max(1, time.Since(s.since))
}

// alarm resumes a waiting subscriber. It is safe for concurrent use.
type alarm struct {
	mu    sync.Mutex
	ring  func() // nil after close
	timer *time.Timer
	due   time.Time // zero unless the alarm is set
}

// set makes the alarm ring within the given delay. It never postpones an earlier deadline.
func (a *alarm) set(delay time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	due := time.Now().Add(delay)
	switch {
	case a.timer == nil:
		a.timer = time.AfterFunc(delay, a.ringIfSet)
		a.due = due
	case a.due.IsZero() || due.Before(a.due):
		a.timer.Reset(delay)
		a.due = due
	}
}

func (a *alarm) ringIfSet() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.ring != nil && !a.due.IsZero() {
		a.due = time.Time{}
		a.timer.Stop()
		a.ring()
	}
}

func (a *alarm) close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.ring = nil
	if a.timer != nil {
		a.timer.Stop()
	}
}
