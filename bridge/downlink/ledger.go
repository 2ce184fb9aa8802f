package downlink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
	"cistern/segstore/table"
)

// The ledger moves each command through the following steps. Each arrow is a write to the table.
//
//	record ─▶ pending ─┬─────────────────────────────▶ delivered, or the outcome of its only addressee ─┐
//	                   └─▶ withdrawn ─▶ delivered, unknown, expired or rejected ────────────────────────┴─▶ reported ─▶ evicted
//
// A command is withdrawn when it expires, has no addressee, or is overtaken or replaced, or when its record
// is deleted.

const (
	// ackGrace is how long the ledger waits for an acknowledgment after a command is withdrawn.
	ackGrace = 2 * time.Second
	// addresseeGrace is how long the gateways have to claim a command or report that it is awaited; see
	// awaitedAfter.
	addresseeGrace = 4 * time.Second
	// graceWrites is the number of table writes by which both periods are extended, which matters on slow disks. A
	// notice waits for the command's entry, its gateway's previous notices and its own commit. The fourth is a margin.
	graceWrites = 4
	// maxWriteTime keeps a write that waited through an outage from extending them without limit.
	maxWriteTime = 10 * time.Second
	// sessionlessTimeout is how long those notices remain valid once the earlier commands on the topic are
	// acknowledged. The limit is needed because the gateway that wrote them may have failed.
	sessionlessTimeout = 2 * time.Minute
	// recheckInterval is how often the ledger checks that a pending command still has its addressee and its record.
	recheckInterval = 30 * time.Second
	// requestTimeout is the timeout for Config.HandleRequest.
	requestTimeout = 15 * time.Second
)

// Space budgets within the table. The remainder is for notices.
const (
	crowdedBytes          = 3 << 20 // of active entries; above this, each topic is limited to maxPendingWhenCrowded pending commands
	fullBytes             = 4 << 20 // above this, no new pending commands are accepted
	stoppedBytes          = fullBytes + 512<<10
	historyBytes          = 2 << 20   // of inactive entries; the oldest are evicted
	reservedBytes         = 512 << 10 // reserved for finishing commands, which frees space
	maxPendingWhenCrowded = 16
	// progressTimeout is how long after the last acknowledgment a new command waits for space instead of being
	// rejected.
	progressTimeout = 5 * time.Second

	maxResponseBytes = 16 << 10
	maxReasonBytes   = 1 << 10
)

// runLedger runs the ledger whenever this gateway leads the table, until ctx is canceled.
func (d *Downlink) runLedger(ctx context.Context, s Subscribers) {
	changed, unwatch := d.c.Table.WatchLead()
	defer unwatch()
	for ctx.Err() == nil {
		epoch, leads := d.c.Table.Lead()
		if !leads || !d.c.Table.Exists() {
			d.stalls.clear(stalledLedger)
			_ = chans.Await(ctx, changed) // fails only if ctx is canceled
			continue
		}
		l := &ledger{d: d, subscribers: s, epoch: epoch, leadChanged: changed, topics: map[string]*topicLoad{}, results: make(chan func(), backgroundTasks)}
		if err := l.run(ctx); err != nil && ctx.Err() == nil && l.leads() {
			d.stalls.set(stalledLedger, err)
			_ = retry.Sleep(ctx, checkInterval)
		}
		d.stalls.clear(stalledReceipts)
	}
}

// backgroundTasks is the maximum number of goroutines that can send to ledger.results at the same time.
const backgroundTasks = 3

// ledger tracks the states of commands during one leader epoch of the table. It must not be used after an
// error, because its in-memory state may be ahead of the table.
type ledger struct {
	d           *Downlink
	subscribers Subscribers
	epoch       int32
	leadChanged <-chan struct{}
	log         fanout.Log

	checkpoint
	entries     []*trackedEntry // sorted by offset; each step moves the inactive ones to history
	history     history
	topics      map[string]*topicLoad // for topics with pending commands
	activeBytes int
	ackedAt     time.Time     // time of the last acknowledgment on any topic
	writeTime   time.Duration // how long the slowest of the recent writes took

	// Receipts, admin requests and searches are handled in the background, so that neither a full disk nor a
	// slow request delays commands.
	running                    sync.WaitGroup
	results                    chan func() // each function applies the result of a background task
	reporting, handlingRequest bool
	deferredTopic              string // of the last request that got ErrNotNow
	searching                  bool
	searchedAt                 time.Time
	searchedTo                 map[metadata.PartitionID]int64

	// State of the current step.
	changes             map[string][]byte // nil deletes a key
	changed             bool              // the checkpoint needs to be written
	freeBytes           int               // free bytes in the table; with none, no command is registered or withdrawn
	nextStepIn          time.Duration     // time until the next step is due
	matchSessions       func(*mqtt.PendingCommand) mqtt.SessionMatch
	sessionsUnavailable bool
}

// trackedEntry is an entry together with the ledger's in-memory state for it.
type trackedEntry struct {
	entry
	size      int       // bytes used in the table
	wasActive bool      // size is counted in activeBytes
	since     time.Time // when it was registered or withdrawn, or when this ledger started
	checkedAt time.Time // when a session was last found for it
}

// isActive reports whether the ledger still has work to do for the command.
func (e *entry) isActive() bool { return e.State == Pending || e.needsReceipt() }

// topicLoad describes the pending commands on a topic.
type topicLoad struct {
	pending      int
	acked        int64 // offset of the last acknowledged command
	ackedAt      time.Time
	lastRetained int64 // the offset of the newest retained command
}

// errNotLeading stops a ledger whose leader epoch has ended.
var errNotLeading = errors.New("this gateway no longer leads the table")

func (l *ledger) leads() bool {
	epoch, leads := l.d.c.Table.Lead()
	return leads && epoch == l.epoch
}

func (l *ledger) run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer l.running.Wait()
	defer cancel()
	l.changes = map[string][]byte{}
	if err := l.open(ctx); err != nil {
		return err
	}
	newRecords, unwatch := l.log.Watch()
	defer unwatch()
	for l.leads() {
		if err := l.step(ctx); err != nil {
			return err
		}
		hasChanges := l.changed || len(l.changes) > 0
		if hasChanges {
			start := time.Now()
			if err := l.write(ctx); err != nil {
				return err
			}
			l.writeTime = min(max(time.Since(start), l.writeTime*7/8), maxWriteTime)
		}
		l.d.stalls.clear(stalledLedger)
		l.startReceipts(ctx)
		l.startRequest(ctx)
		l.startSearch(ctx)
		if hasChanges {
			l.nextStepIn = 0
		}
		select {
		case <-ctx.Done():
			return nil
		case apply := <-l.results:
			apply()
		case <-l.leadChanged:
		case <-newRecords:
		case <-l.d.ledgerWork:
		case <-time.After(l.nextStepIn):
		}
	}
	return nil
}

// open loads the table. It first waits for the changes of earlier leaders.
func (l *ledger) open(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, appendTimeout)
	defer cancel()
	if err := l.d.c.Table.AwaitEnd(ctx); err != nil {
		return err
	}
	if l.checkpoint, err = l.d.checkpoint(); err != nil {
		return err
	}
	if l.log, err = l.d.c.Logs(commandsPartition); err != nil {
		return err
	}
	for key, value := range l.d.c.Table.Range(entryPrefix) {
		offset, _ := parseOffset(key, entryPrefix)
		switch e := decodeEntry(offset, value); {
		case e == nil:
			l.changes[key] = nil
		case e.isActive():
			l.resize(l.track(e), table.SizeOf(key, value))
		default:
			l.noteRetained(e)
			l.history.add(offset, table.SizeOf(key, value))
		}
	}
	return nil
}

// await waits until ok returns true.
func (l *ledger) await(ctx context.Context, ok func() bool) error {
	for backoff := (retry.Backoff{Min: time.Millisecond, Max: checkInterval}); !ok(); {
		if !l.leads() {
			return errNotLeading
		}
		if err := backoff.Sleep(ctx); err != nil {
			return err
		}
	}
	return nil
}

// step updates the entries in response to notices, the passage of time and new records.
func (l *ledger) step(ctx context.Context) error {
	l.nextStepIn = recheckInterval
	l.matchSessions = nil
	l.sessionsUnavailable = false
	used, limit := l.d.c.Table.Usage()
	l.freeBytes = limit - used - reservedBytes
	notices := l.readNotices()
	l.checkBounds(ctx)
	for _, e := range l.entries {
		if e.State == Pending && len(l.changes) < changesPerWrite {
			l.advance(ctx, e, cmp.Or(notices[e.offset], &noNotices))
		}
	}
	for offset, n := range notices {
		e := l.find(offset)
		settled := offset < l.Next && (e == nil || e.State != Pending)
		if settled && len(l.changes) < 2*changesPerWrite {
			l.deleteNotices(n.keys)
		}
	}
	err := l.registerNext()
	l.moveToHistory()
	l.evict(l.history.trim())
	return err
}

// write writes the changes and waits until they appear in this gateway's copy of the table. This ensures that
// the next step sees every notice that precedes them.
func (l *ledger) write(ctx context.Context) error {
	l.Step++
	l.Counts.Pending = 0
	l.Unpinned = l.Next
	for _, e := range l.entries {
		if e.State == Pending && !e.isRequest() {
			l.Counts.Pending++
		}
		if e.State == Pending && l.Bytes-e.BytesBefore <= l.d.c.PinBytes {
			l.Unpinned = min(l.Unpinned, e.offset)
		}
	}
	var changes []table.Change
	for _, key := range slices.Sorted(maps.Keys(l.changes)) { // entries sort before the notices that they replace
		changes = append(changes, table.Change{Key: key, Value: l.changes[key]})
	}
	l.changes = map[string][]byte{}
	l.changed = false
	l.d.stalls.set(stalledLedger, nil)
	if err := l.d.c.Table.Write(ctx, l.epoch, 0, append(changes, table.Change{Key: checkpointKey, Value: encode(&l.checkpoint)})); err != nil {
		return err
	}
	return l.await(ctx, func() bool {
		c, _ := l.d.checkpoint()
		return c.Step == l.Step
	})
}

// wakeAfter ensures that the next step runs within d.
func (l *ledger) wakeAfter(d time.Duration) {
	l.nextStepIn = min(l.nextStepIn, max(d, time.Millisecond))
}

// noticeSummary summarizes the notices for one command.
type noticeSummary struct {
	keys         []string
	abandoned    []string // keys of the noticeAbandoned notices
	acked        *notice
	inconclusive *notice // noticeSentAtQoS0 or noticeAmbiguousAck, or else noticeDeclined; the outcome unless another addressee acknowledges
	claimed      bool
	awaited      bool
	withdrawn    *notice
}

var noNotices noticeSummary

// isExpected reports whether a connection is about to deliver the command, assuming that its gateway is still
// running.
func (n *noticeSummary) isExpected() bool { return n.claimed || n.awaited }

func (l *ledger) readNotices() map[int64]*noticeSummary {
	all := map[int64]*noticeSummary{}
	for key, value := range l.d.c.Table.Range(noticePrefix) {
		offset, _ := parseOffset(key, noticePrefix)
		if all[offset] == nil {
			all[offset] = &noticeSummary{}
		}
		n := all[offset]
		one := &notice{}
		n.keys = append(n.keys, key)
		_ = msgpack.Unmarshal(value, one) // a corrupt notice counts as a claim
		switch one.Kind {
		case noticeAcked:
			n.acked = cmp.Or(n.acked, one)
		case noticeSentAtQoS0, noticeAmbiguousAck:
			n.inconclusive = one
		case noticeDeclined:
			n.inconclusive = cmp.Or(n.inconclusive, one)
		case noticeAbandoned:
			n.abandoned = append(n.abandoned, key)
		case noticeAwaited:
			n.awaited = true
		case noticeWithdrawn:
			n.withdrawn = one
		default:
			n.claimed = true
		}
	}
	return all
}

func (l *ledger) deleteNotices(keys []string) {
	for _, key := range keys {
		l.changes[key] = nil
	}
}

const reasonExpired = "its expiry has passed"

// advance moves a pending command to its next step, if one is due.
func (l *ledger) advance(ctx context.Context, e *trackedEntry, n *noticeSummary) {
	if len(n.abandoned) > 0 {
		e.MaybeSent = true
		e.checkedAt = time.Time{}
		l.save(e)
		l.deleteNotices(n.abandoned)
	}
	if n.acked != nil {
		load := l.topics[e.Topic]
		l.ackedAt = time.Now()
		load.ackedAt = time.Now()
		load.acked = e.offset
		l.finishBy(e, Delivered, n.acked)
		return
	}
	if e.Withdrawn != "" {
		l.settleWithdrawn(e, n)
		return
	}
	now, source := l.d.now()
	remaining := time.UnixMilli(e.Expires).Sub(now)
	hasExpiry := e.Expires != 0 && source != NoTime
	switch {
	case hasExpiry && remaining <= 0:
		l.withdraw(e, Expired, reasonExpired)
	case n.withdrawn != nil:
		l.withdraw(e, n.withdrawn.State, n.withdrawn.Reason)
	case e.offset < l.log.StartOffset() && !e.Retain:
		l.reportGap(fmt.Sprintf("a pending command on %q was deleted, since more than %s of newer commands followed it", displayTopic(e.Topic), human.Bytes(l.d.c.PinBytes)))
		l.withdraw(e, Rejected, "the site deleted it to free space for newer commands")
	case e.isRequest():
	case n.isExpected() && l.waited(e) < sessionlessTimeout:
		e.checkedAt = time.Time{}
	default:
		l.checkAddressee(ctx, e, n)
	}
	if e.Expires != 0 && source == NoTime {
		l.wakeAfter(checkInterval)
	} else if hasExpiry {
		l.wakeAfter(remaining)
	}
}

// waited returns how long a pending command has been waiting, excluding the time that its device spent on
// earlier commands.
func (l *ledger) waited(e *trackedEntry) time.Duration {
	if load := l.topics[e.Topic]; load.acked < e.offset && load.ackedAt.After(e.since) {
		e.since = load.ackedAt
	}
	return time.Since(e.since)
}

// remainingGrace returns how much longer the ledger waits for a notice about a command.
func (l *ledger) remainingGrace(e *trackedEntry, grace time.Duration) time.Duration {
	return grace + graceWrites*l.writeTime - time.Since(e.since)
}

// checkAddressee withdraws or finishes a command that no connection is about to deliver, unless a session
// holds it.
func (l *ledger) checkAddressee(ctx context.Context, e *trackedEntry, n *noticeSummary) {
	mayHaveOthers := n.inconclusive == nil || n.inconclusive.Kind == noticeAmbiguousAck
	if remaining := l.remainingGrace(e, addresseeGrace); remaining > 0 && mayHaveOthers {
		l.wakeAfter(remaining)
		return
	}
	if e.Retain && n.inconclusive == nil {
		if e.Replaced || e.offset < l.topics[e.Topic].lastRetained {
			l.withdraw(e, Rejected, "a newer retained message replaced it")
			return
		}
		if !e.Empty {
			return // keep waiting for a subscriber
		}
	}
	if time.Since(e.checkedAt) < recheckInterval && n.inconclusive == nil {
		return
	}
	p := e.pendingCommand()
	if n.inconclusive != nil {
		p.ExceptClient = n.inconclusive.By.Client
		p.ExceptUser = n.inconclusive.By.User
	}
	switch match, ok := l.findSession(ctx, p); {
	case !ok:
		l.wakeAfter(checkInterval)
	case match == mqtt.SessionHolds:
		e.checkedAt = time.Now()
	case n.inconclusive != nil:
		l.finishInconclusive(e, n)
	case n.isExpected():
		l.withdraw(e, Rejected, fmt.Sprintf("no session keeps it, and no gateway has reported on it for %s", human.Age(sessionlessTimeout)))
	case e.MaybeSent:
		l.withdraw(e, Rejected, "its connection was closed, and no session keeps the command")
	case e.Empty:
		l.withdraw(e, Rejected, "it deleted the topic's retained message, and no addressee was subscribed")
	case match == mqtt.SessionIsPast: // a gate that skips a command says why, but its notice may be late or lost
		l.withdraw(e, Rejected, "the device's session does not keep it: the device subscribed after it arrived, or received a newer message on its topic first")
	case e.Device != "":
		l.withdraw(e, Rejected, fmt.Sprintf("the client %q was not connected with a subscription to the topic, and has no session that keeps the command. "+
			"Check the client ID, the topic and the ACL. A device that may be offline needs a persistent session and QoS 1", e.Device))
	default:
		l.withdraw(e, Rejected, "no client was subscribed to exactly this topic when it arrived, neither connected nor with a persistent session and QoS 1. "+
			"Check the topic. A client with a wildcard may have received a copy, but counts only if the command names it as the device")
	}
}

// sessionsTimeout is how long to wait for the sessions table.
const sessionsTimeout = 200 * time.Millisecond

// findSession returns how close the stored sessions come to delivering a command. ok is false if the sessions are
// currently unavailable on this gateway.
func (l *ledger) findSession(ctx context.Context, p *mqtt.PendingCommand) (match mqtt.SessionMatch, ok bool) {
	if l.matchSessions == nil && !l.sessionsUnavailable {
		ctx, cancel := context.WithTimeout(ctx, sessionsTimeout)
		defer cancel()
		var err error
		l.matchSessions, err = l.subscribers.FindSessions(ctx)
		l.sessionsUnavailable = err != nil
	}
	if l.sessionsUnavailable {
		return mqtt.NoSession, false
	}
	return l.matchSessions(p), true
}

// withdraw stops further deliveries of a command. state becomes its final state if it turns out never to have
// been sent.
func (l *ledger) withdraw(e *trackedEntry, state State, reason string) {
	if l.freeBytes > 0 {
		e.Withdrawn = state
		e.Reason = reason
		e.since = time.Now()
		l.save(e)
	}
}

// settleWithdrawn gives a withdrawn command its final state. The notices must have been read after the
// withdrawal was written.
func (l *ledger) settleWithdrawn(e *trackedEntry, n *noticeSummary) {
	if _, isUnwritten := l.changes[entryKey(e.offset)]; isUnwritten {
		return
	}
	switch remaining := l.remainingGrace(e, ackGrace); {
	case n.claimed && remaining > 0:
		l.wakeAfter(remaining)
	case n.inconclusive != nil:
		l.finishInconclusive(e, n)
	case n.claimed || e.MaybeSent:
		l.finish(e, Unknown, "it was sent to the device, which has not acknowledged it: "+e.Reason)
	case e.isState():
		l.finishQuietly(e, Unknown, "no device has acknowledged it: "+e.Reason)
	default:
		l.finish(e, e.Withdrawn, e.Reason)
	}
}

// finishInconclusive finishes a command that was sent without proof that its addressee accepted it.
func (l *ledger) finishInconclusive(e *trackedEntry, n *noticeSummary) {
	switch {
	case n.inconclusive.Kind == noticeSentAtQoS0:
		e.By = n.inconclusive.By
		l.finishQuietly(e, Unknown, n.inconclusive.Reason)
	case n.inconclusive.Kind == noticeAmbiguousAck:
		e.By = n.inconclusive.By
		l.finish(e, Unknown, n.inconclusive.Reason)
	case e.Retain:
		e.By = n.inconclusive.By
		l.finish(e, Unknown, n.inconclusive.Reason+"; it is retained, so the device receives it again when it subscribes")
	case n.claimed || e.MaybeSent:
		e.By = n.inconclusive.By
		l.finish(e, Unknown, n.inconclusive.Reason+", and another attempt to deliver it was not acknowledged")
	default:
		l.finishBy(e, Rejected, n.inconclusive)
	}
}

// finishBy finishes a command with the outcome reported in a notice.
func (l *ledger) finishBy(e *trackedEntry, state State, n *notice) {
	e.By = n.By
	e.At = n.At
	l.finish(e, state, n.Reason)
}

// finish gives a command its final state and notifies the operator unless it was delivered.
func (l *ledger) finish(e *trackedEntry, state State, reason string) {
	l.finishQuietly(e, state, reason)
	switch event := l.newEvent(fmt.Sprintf("%q: %s", displayTopic(e.Topic), e.Reason)); state {
	case Rejected:
		l.LastRejection = event
		l.d.limiter.Warn("downlink: a command was rejected", "topic", displayTopic(e.Topic), "reason", e.Reason)
	case Expired, Unknown:
		l.LastFailure = event
		l.d.limiter.Warn("downlink: a command is not known to be delivered", "topic", displayTopic(e.Topic), "state", state, "reason", e.Reason)
	}
}

// finishQuietly is like finish, but does not notify the operator. It is for outcomes that do not indicate a
// problem.
func (l *ledger) finishQuietly(e *trackedEntry, state State, reason string) {
	if e.State == Pending {
		load := l.topics[e.Topic]
		load.pending--
		if load.pending == 0 {
			delete(l.topics, e.Topic)
		}
	}
	now, _ := l.d.now()
	e.State = state
	e.Reason = truncate(reason, maxReasonBytes)
	e.At = max(cmp.Or(e.At, now.UnixMilli()), e.StoredAt) // the gateways' clocks differ slightly
	if state != Delivered || !e.isRequest() {
		countFinal(&l.Counts, state)
	}
	l.save(e)
}

func (l *ledger) newEvent(text string) *status.DownlinkEvent {
	now, _ := l.d.now()
	l.changed = true
	return &status.DownlinkEvent{Text: human.OneLine(text), At: now.UnixMilli()}
}

func (l *ledger) reportGap(text string) {
	l.LastGap = l.newEvent(text)
	l.d.limiter.Warn("downlink: commands may be missing", "reason", text)
}

// withdrawAll withdraws the open commands in the offset range [from, to), whose outcome can no longer be
// determined. It returns false if the table currently has no space for that.
func (l *ledger) withdrawAll(from, to int64, reason string) bool {
	for _, e := range l.entries {
		if e.isOpen() && from <= e.offset && e.offset < to {
			l.withdraw(e, Unknown, reason)
		}
	}
	return l.freeBytes > 0
}

// checkBounds moves the ledger's offset back within the bounds of the log. No gateway reads commands while it
// is out of bounds.
func (l *ledger) checkBounds(ctx context.Context) {
	switch start, end := l.log.StartOffset(), l.survivingEnd(ctx); {
	case l.Next < start:
		l.reportGap(fmt.Sprintf("retention deleted %s before the site could deliver them", human.Plural(start-l.Next, "command")))
		l.Next = start
	case l.Next > end:
		l.withdrawAll(end, l.Next, "the site lost it along with the gateways that stored it")
		lost := l.entries[l.indexOf(end):]
		if slices.ContainsFunc(lost, func(e *trackedEntry) bool { return e.isActive() }) {
			return // new commands will reuse these offsets, so the receipts must be written first
		}
		l.reportGap(fmt.Sprintf("the site lost %s along with the gateways that stored them; they will not be read again", human.Plural(l.Next-end, "command")))
		l.moveToHistory()
		l.evict(l.history.removeFrom(end))
		for key := range l.d.c.Table.Range(noticePrefix) {
			if offset, _ := parseOffset(key, noticePrefix); offset >= end {
				l.changes[key] = nil
			}
		}
		l.Next = end
		l.Stale = min(l.Stale, end)
	}
}

// survivingEnd returns the offset from which registered records are definitely lost, or l.Next if none are.
// This gateway's high watermark may be lower than that, and the commands in between must keep their states.
func (l *ledger) survivingEnd(ctx context.Context) int64 {
	known := min(l.log.HighWatermark(), l.Next)
	replicated, ok := l.log.(replicatedLog)
	if !ok || known == l.Next {
		return known
	}
	if !replicated.EndsBefore(ctx, l.Next) {
		return l.Next
	}
	return known + int64(sort.Search(int(l.Next-known), func(i int) bool { return replicated.EndsBefore(ctx, known+int64(i)+1) }))
}

// registerNext registers the new commands of one read, or as many as there is space for.
func (l *ledger) registerNext() error {
	if l.Next >= l.log.HighWatermark() {
		return nil
	}
	reader := logreader.Reader{Log: l.log, Next: l.Next, MaxBytes: stepBytes}
	for r, gap := range reader.Step() {
		if gap != nil {
			l.reportGap(fmt.Sprintf("the site lost %s before it could deliver them: %v", human.Plural(gap.To-gap.From, "command"), gap.Cause))
		} else if !l.register(r) {
			break
		}
	}
	l.changed = l.changed || reader.Next != l.Next
	l.Next = reader.Next
	return reader.Err
}

// register creates the entry for a record in the commands stream. It returns false if the record must be retried
// later.
func (l *ledger) register(r *batch.Record) bool {
	origin, ok := parseOrigin(r)
	if !ok {
		return true
	}
	if len(l.changes) >= changesPerWrite || l.activeBytes >= stoppedBytes || l.freeBytes <= 0 {
		return false
	}
	key := string(r.Key)
	text := string(r.Value)
	id, _ := header(r, record.HeaderReceipt)
	switch {
	case key == keySkipped, l.isRegistered(r.Offset): // a write failed between the entry and the checkpoint
	case key == keyGap:
		l.reportGap(text)
	case key == keyRestored && !l.withdrawAll(0, r.Offset, "the site's disk was restored from an old image, or another site has the same name, so it may have been delivered since"):
		return false
	case key == keyRestored, key == keyInDoubt:
		if key == keyRestored {
			l.Stale = r.Offset
		}
		l.LastHeldBack = l.newEvent(text)
		l.d.c.Logger.Warn("downlink: " + text)
	case strings.HasPrefix(key, keyRejected):
		l.addFinal(r.Offset, id, key[len(keyRejected):], Rejected, text)
	case strings.HasPrefix(key, keyExpired):
		l.addFinal(r.Offset, id, key[len(keyExpired):], Expired, text)
	case strings.HasPrefix(key, keyHeldBack):
		e := l.track(&entry{offset: r.Offset, ID: id, Topic: key[len(keyHeldBack):], Withdrawn: Unknown})
		l.finishQuietly(e, Unknown, text)
		l.Counts.HeldBack++
		l.LastHeldBack = l.newEvent(fmt.Sprintf("%s so far; the last one, to %q: %s", human.Plural(l.Counts.HeldBack, "command"), e.Topic, text))
	default:
		if !l.registerCommand(r, id) {
			return false
		}
	}
	l.Last[origin.Partition] = origin
	l.Bytes += int64(batch.SingleRecordSize(r))
	return true
}

// registerCommand creates the entry for a deliverable command. It returns false if the command must wait for
// space in the table.
func (l *ledger) registerCommand(r *batch.Record, id string) bool {
	m := record.FromRecord(commandsPartition, r, string(r.Key))
	e := &entry{offset: r.Offset, ID: id, Topic: m.Topic, QoS: m.QoS, Retain: m.Retain, Empty: m.Retain && len(m.Payload) == 0, BytesBefore: l.Bytes, State: Pending}
	if !m.Expires.IsZero() {
		e.Expires = m.Expires.UnixMilli()
	}
	if e.isRequest() {
		e.MaybeSent = true // a ledger may fail while it is executing the request
		e.Retain = false
		l.save(l.track(e))
		return true
	}
	load := cmp.Or(l.topics[e.Topic], &topicLoad{})
	full := l.activeBytes >= fullBytes
	if full || (l.activeBytes >= crowdedBytes && load.pending >= maxPendingWhenCrowded) {
		ackedAt := load.ackedAt
		if full {
			ackedAt = l.ackedAt
		}
		if remaining := progressTimeout - time.Since(ackedAt); remaining > 0 {
			l.wakeAfter(remaining)
			return false
		}
		state := Rejected
		if e.isState() { // it still becomes the topic's retained message
			state = Unknown
		}
		l.addFinal(r.Offset, id, e.Topic, state, fmt.Sprintf("the site has no space for more pending commands; %s are on this topic", human.Count(load.pending)))
		return true
	}
	now, _ := l.d.now()
	e.Device = m.Command.Device
	e.After = m.Command.After.String()
	e.StoredAt = max(1, now.UnixMilli())
	l.Counts.Stored++
	l.save(l.track(e))
	return true
}

// addFinal adds an entry for a command that was never pending.
func (l *ledger) addFinal(offset int64, id, topic string, state State, reason string) {
	if !l.isRegistered(offset) {
		l.finish(l.track(&entry{offset: offset, ID: id, Topic: topic, Withdrawn: state}), state, reason)
	}
}

// track adds an entry to the ledger's in-memory state.
func (l *ledger) track(e *entry) *trackedEntry {
	t := &trackedEntry{entry: *e, since: time.Now()}
	l.entries = slices.Insert(l.entries, l.indexOf(e.offset), t)
	if e.State == Pending {
		load := cmp.Or(l.topics[e.Topic], &topicLoad{})
		l.topics[e.Topic] = load
		load.pending++
	}
	l.noteRetained(e)
	return t
}

// noteRetained records that a retained command replaces the older ones that are pending on its topic.
func (l *ledger) noteRetained(e *entry) {
	if load := l.topics[e.Topic]; load != nil && e.Retain {
		load.lastRetained = e.offset
	}
}

// indexOf returns the index of the first entry at or above offset.
func (l *ledger) indexOf(offset int64) int {
	i, _ := slices.BinarySearchFunc(l.entries, offset, func(e *trackedEntry, offset int64) int { return cmp.Compare(e.offset, offset) })
	return i
}

// isRegistered reports whether the record at offset has an entry, active or not.
func (l *ledger) isRegistered(offset int64) bool {
	_, isInHistory := l.history.search(offset)
	return isInHistory || l.find(offset) != nil
}

// find returns the entry at offset, or nil if there is none or it is in the history.
func (l *ledger) find(offset int64) *trackedEntry {
	if i := l.indexOf(offset); i < len(l.entries) && l.entries[i].offset == offset {
		return l.entries[i]
	}
	return nil
}

// save adds an entry to the changes of this step.
func (l *ledger) save(e *trackedEntry) {
	key := entryKey(e.offset)
	l.changes[key] = encode(&e.entry)
	l.resize(e, table.SizeOf(key, l.changes[key]))
}

// resize updates an entry's size, which counts toward activeBytes while the entry is active.
func (l *ledger) resize(e *trackedEntry, size int) {
	l.freeBytes -= max(0, size-e.size)
	if e.wasActive {
		l.activeBytes -= e.size
	}
	e.size = size
	e.wasActive = e.isActive()
	if e.wasActive {
		l.activeBytes += e.size
	}
}

// moveToHistory stops tracking the inactive entries.
func (l *ledger) moveToHistory() {
	active := l.entries[:0]
	for _, e := range l.entries {
		if e.isActive() {
			active = append(active, e)
		} else {
			l.history.add(e.offset, e.size)
		}
	}
	clear(l.entries[len(active):])
	l.entries = active
}

// evict deletes entries that were removed from the history.
func (l *ledger) evict(offsets []int64) {
	for _, offset := range offsets {
		l.changes[entryKey(offset)] = nil
	}
}
