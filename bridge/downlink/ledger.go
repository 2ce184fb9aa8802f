package downlink

import (
	"cmp"
	"context"
	"encoding/json"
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
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/table"
)

// The ledger moves each command through these steps. Each arrow is a write of the table.
//
//	record ─▶ pending ─┬─────────────────────────────▶ delivered, or the outcome of its only addressee ─┐
//	                   └─▶ withdrawn ─▶ delivered, unknown, expired or rejected ────────────────────────┴─▶ reported ─▶ forgotten
//
// A command is withdrawn when it expires, has no addressee, is overtaken or replaced, or when its record is gone.

const (
	// ackGrace is how long an acknowledgment may take after the command was withdrawn.
	ackGrace = 2 * time.Second
	// addresseeGrace is how long the gateways have to claim a command, or to note that it is awaited: see awaitedAfter.
	addresseeGrace = 4 * time.Second
	// sessionlessTime is how long these notes count, once the earlier commands on the topic are acknowledged. The gateway that wrote
	// them may have died.
	sessionlessTime = 2 * time.Minute
	// recheckInterval is how often the ledger checks that a pending command still has its addressee and its record.
	recheckInterval = 30 * time.Second
	// responseTimeout limits Config.Response.
	responseTimeout = 15 * time.Second
)

// Room in the table. The rest of it is for notes.
const (
	crowdedBytes = 3 << 20 // of active entries; above this, a topic gets no more than crowdedTopic pending commands
	fullBytes    = 4 << 20 // above this, no topic gets any
	stoppedBytes = fullBytes + 512<<10
	historyBytes = 2 << 20   // of the other entries; the oldest are forgotten
	spareBytes   = 512 << 10 // for finishing commands, which frees room
	crowdedTopic = 16
	// progressTime is how long after an acknowledgment a command waits for room, rather than being rejected.
	progressTime = 5 * time.Second

	maxResponseBytes = 16 << 10
	maxReasonBytes   = 1 << 10
)

// keepLedger keeps the ledger whenever this gateway leads the table, until ctx ends.
func (d *Downlink) keepLedger(ctx context.Context, s Subscribers) {
	changed, unwatch := d.c.Table.WatchLead()
	defer unwatch()
	for ctx.Err() == nil {
		epoch, leads := d.c.Table.Lead()
		if !leads || !d.c.Table.Exists() {
			d.stalls.clear(stalledLedger)
			_ = retry.Await(ctx, changed) // ends early only with ctx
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

// backgroundTasks is the number of goroutines that may send to ledger.results at a time.
const backgroundTasks = 3

// ledger is the ledger in one leader epoch of the table. After an error it can't be used, since its state is ahead of the table.
type ledger struct {
	d           *Downlink
	subscribers Subscribers
	epoch       int32
	leadChanged <-chan struct{}
	log         fanout.Log

	checkpoint
	entries                   []*tracked            // sorted by offset
	topics                    map[string]*topicLoad // of the pending commands
	activeBytes, historyBytes int
	ackedAt                   time.Time // of the last command on any topic

	// Receipts, answers and searches are made in the background, so that neither a full disk nor a slow request holds up commands.
	running               sync.WaitGroup
	results               chan func() // applies the result of one of them
	reporting, responding bool
	searching             bool
	searchedAt            time.Time
	searchedTo            map[metadata.PartitionID]int64

	// Of the current step.
	changes      map[string][]byte // nil deletes a key
	changed      bool              // the checkpoint has to be written
	room         int               // in the table; without any, no command is booked or withdrawn
	pause        time.Duration     // until the next step is due
	willDeliver  func(*mqtt.PendingCommand) bool
	sessionsFail bool
}

// tracked is an entry with what the ledger keeps about it in memory.
type tracked struct {
	entry
	size      int       // in the table
	wasActive bool      // size counts in activeBytes
	since     time.Time // when it was booked or withdrawn, or when this ledger began
	checkedAt time.Time // when a session was last found for it
}

// isActive reports whether the ledger still has something to do for the command.
func (e *entry) isActive() bool { return e.State == Pending || e.needsReceipt() }

// topicLoad describes the pending commands on a topic.
type topicLoad struct {
	pending      int
	acked        int64 // the offset of the last one that was acknowledged
	ackedAt      time.Time
	lastRetained int64 // the offset of the newest retained command
}

// errNotLeading ends a ledger's run.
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
			if err := l.write(ctx); err != nil {
				return err
			}
		}
		l.d.stalls.clear(stalledLedger)
		l.startReceipts(ctx)
		l.startResponse(ctx)
		l.startSearch(ctx)
		if hasChanges {
			l.pause = 0
		}
		select {
		case <-ctx.Done():
			return nil
		case apply := <-l.results:
			apply()
		case <-l.leadChanged:
		case <-newRecords:
		case <-l.d.ledgerWork:
		case <-time.After(l.pause):
		}
	}
	return nil
}

// open reads the table. A receipt must not report a state that a truncation can still remove.
func (l *ledger) open(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, appendTimeout)
	defer cancel()
	if err := l.d.c.Table.AwaitEnd(ctx); err != nil {
		return err
	}
	if err := l.await(ctx, l.d.c.Table.IsCommitted); err != nil {
		return err
	}
	if l.checkpoint, err = l.d.checkpoint(); err != nil {
		return err
	}
	if l.log, err = l.d.c.Logs(commandsPartition); err != nil {
		return err
	}
	for key, value := range l.d.c.Table.Range(entryPrefix) {
		offset, _ := offsetOf(key, entryPrefix)
		if e := decodeEntry(offset, value); e != nil {
			l.resize(l.track(e), table.SizeOf(key, value))
		} else {
			l.changes[key] = nil
		}
	}
	for key, value := range l.d.c.Table.Range(legacyPrefix) {
		var ticket struct{ ID, Topic string }
		_ = msgpack.Unmarshal(value, &ticket) // without an id there is no receipt
		offset, _ := offsetOf(key, legacyPrefix)
		l.changes[key] = nil
		l.addFinal(offset, ticket.ID, ticket.Topic, Unknown, legacyReason)
	}
	return nil
}

const legacyReason = "an earlier version has stored it, which does not track deliveries; the device may still get it"

// await waits until ok returns true.
func (l *ledger) await(ctx context.Context, ok func() bool) error {
	for pause := (retry.Backoff{Min: time.Millisecond, Max: checkInterval}); !ok(); {
		if !l.leads() {
			return errNotLeading
		}
		if err := pause.Sleep(ctx); err != nil {
			return err
		}
	}
	return nil
}

// step changes the entries as far as the notes, the time and new records require.
func (l *ledger) step(ctx context.Context) error {
	l.pause, l.willDeliver, l.sessionsFail = recheckInterval, nil, false
	used, limit := l.d.c.Table.Usage()
	l.room = limit - used - spareBytes
	notes := l.readNotes()
	l.checkBounds(ctx)
	for _, e := range l.entries {
		if e.State == Pending && len(l.changes) < changesPerWrite {
			l.advance(ctx, e, cmp.Or(notes[e.offset], &noNotes))
		}
	}
	for offset, n := range notes {
		e := l.find(offset)
		settled := offset < l.Next && (e == nil || e.State != Pending)
		if settled && len(l.changes) < 2*changesPerWrite {
			l.deleteNotes(n.keys)
		}
	}
	next, err := scan(l.log, l.Next, l.book)
	if next != l.Next {
		l.Next, l.changed = next, true
	}
	l.forgetOldest()
	return err
}

// write writes the changes, and returns when this gateway's table has them. So the next step sees every note that precedes them.
func (l *ledger) write(ctx context.Context) error {
	l.Step++
	l.Counts.Pending, l.Unpinned = 0, l.Next
	for _, e := range l.entries {
		if e.State == Pending && !e.isRequest() {
			l.Counts.Pending++
		}
		if e.State == Pending && l.Bytes-e.BytesThen <= l.d.c.PinBytes {
			l.Unpinned = min(l.Unpinned, e.offset)
		}
	}
	var changes []table.Change
	for _, key := range slices.Sorted(maps.Keys(l.changes)) { // entries come before the notes that they replace
		changes = append(changes, table.Change{Key: key, Value: l.changes[key]})
	}
	l.changes, l.changed = map[string][]byte{}, false
	l.d.stalls.set(stalledLedger, nil)
	if err := l.d.c.Table.Write(ctx, l.epoch, 0, append(changes, table.Change{Key: checkpointKey, Value: encode(&l.checkpoint)})); err != nil {
		return err
	}
	return l.await(ctx, func() bool {
		c, _ := l.d.checkpoint()
		return c.Step == l.Step
	})
}

// wakeAfter makes sure that the next step comes within some time.
func (l *ledger) wakeAfter(d time.Duration) { l.pause = min(l.pause, max(d, time.Millisecond)) }

// notes is the summary of the notes about one command.
type notes struct {
	keys         []string
	abandoned    []string // the keys of these notes
	acknowledged *note
	weak         *note // noteSentAtQoS0 or noteUnproven, or else noteDeclined: the outcome unless another addressee acknowledges
	claimed      bool
	awaited      bool
	withdrawn    *note
}

var noNotes notes

// isExpected reports whether a connection is on its way to deliver the command, unless its gateway has died.
func (n *notes) isExpected() bool { return n.claimed || n.awaited }

func (l *ledger) readNotes() map[int64]*notes {
	all := map[int64]*notes{}
	for key, value := range l.d.c.Table.Range(notePrefix) {
		offset, _ := offsetOf(key, notePrefix)
		if all[offset] == nil {
			all[offset] = &notes{}
		}
		n, one := all[offset], &note{}
		n.keys = append(n.keys, key)
		_ = msgpack.Unmarshal(value, one) // a damaged note counts as a claim
		switch one.Kind {
		case noteAcknowledged:
			n.acknowledged = cmp.Or(n.acknowledged, one)
		case noteSentAtQoS0, noteUnproven:
			n.weak = one
		case noteDeclined:
			n.weak = cmp.Or(n.weak, one)
		case noteAbandoned:
			n.abandoned = append(n.abandoned, key)
		case noteAwaited:
			n.awaited = true
		case noteWithdrawn:
			n.withdrawn = one
		default:
			n.claimed = true
		}
	}
	return all
}

func (l *ledger) deleteNotes(keys []string) {
	for _, key := range keys {
		l.changes[key] = nil
	}
}

const expiryPassed = "its expiry has passed"

// advance takes the next step of a pending command, if one is due.
func (l *ledger) advance(ctx context.Context, e *tracked, n *notes) {
	if len(n.abandoned) > 0 {
		e.MayBeSent, e.checkedAt = true, time.Time{}
		l.save(e)
		l.deleteNotes(n.abandoned)
	}
	if n.acknowledged != nil {
		load := l.topics[e.Topic]
		l.ackedAt, load.ackedAt, load.acked = time.Now(), time.Now(), e.offset
		l.finishBy(e, Delivered, n.acknowledged)
		return
	}
	if e.Withdrawn != "" {
		l.settleWithdrawn(e, n)
		return
	}
	now, source := l.d.now()
	rest := time.UnixMilli(e.Expires).Sub(now)
	hasExpiry := e.Expires != 0 && source != NoTime
	switch {
	case hasExpiry && rest <= 0:
		l.withdraw(e, Expired, expiryPassed)
	case n.withdrawn != nil:
		l.withdraw(e, n.withdrawn.State, n.withdrawn.Reason)
	case e.offset < l.log.StartOffset() && !e.Retain:
		l.noteGap(fmt.Sprintf("a pending command on %q was deleted, since more than %s of newer commands have followed it", quoted(e.Topic), human.Bytes(l.d.c.PinBytes)))
		l.withdraw(e, Rejected, "the site has deleted it to make room for newer commands")
	case e.isRequest():
	case n.isExpected() && l.waited(e) < sessionlessTime:
		e.checkedAt = time.Time{}
	default:
		l.checkAddressee(ctx, e, n)
	}
	if e.Expires != 0 && source == NoTime {
		l.wakeAfter(checkInterval)
	} else if hasExpiry {
		l.wakeAfter(rest)
	}
}

// waited returns for how long a pending command has waited, without the time behind earlier ones that its device was working on.
func (l *ledger) waited(e *tracked) time.Duration {
	if load := l.topics[e.Topic]; load.acked < e.offset && load.ackedAt.After(e.since) {
		e.since = load.ackedAt
	}
	return time.Since(e.since)
}

// checkAddressee ends a command that no connection is about to deliver, unless a session keeps it.
func (l *ledger) checkAddressee(ctx context.Context, e *tracked, n *notes) {
	mayHaveOthers := n.weak == nil || n.weak.Kind == noteUnproven
	if rest := addresseeGrace - time.Since(e.since); rest > 0 && mayHaveOthers {
		l.wakeAfter(rest)
		return
	}
	if e.Retain && n.weak == nil {
		if e.Replaced || e.offset < l.topics[e.Topic].lastRetained {
			l.withdraw(e, Rejected, "a newer retained message has replaced it")
			return
		}
		if !e.Empty {
			return // it waits for a subscriber
		}
	}
	if time.Since(e.checkedAt) < recheckInterval && n.weak == nil {
		return
	}
	p := e.pendingCommand()
	if n.weak != nil {
		p.ExceptClient, p.ExceptUser = n.weak.By.Client, n.weak.By.User
	}
	switch kept, ok := l.isKeptBySession(ctx, p); {
	case !ok:
		l.wakeAfter(checkInterval)
	case kept:
		e.checkedAt = time.Now()
	case n.weak != nil:
		l.finishWeak(e, n)
	case n.isExpected():
		l.withdraw(e, Rejected, fmt.Sprintf("no session keeps it, and no gateway has reported on it for %s", human.Age(sessionlessTime)))
	case e.MayBeSent:
		l.withdraw(e, Rejected, "its connection has ended, and no session keeps the command")
	case e.Empty:
		l.withdraw(e, Rejected, "it has deleted the topic's retained message, and no addressee was subscribed")
	case e.Device != "":
		l.withdraw(e, Rejected, fmt.Sprintf("the client %q was not connected with a subscription to the topic, and has no session that keeps the command. "+
			"Check the client id, the topic and the ACL. A device that may be offline needs a persistent session and QoS 1", e.Device))
	default:
		l.withdraw(e, Rejected, "no client was subscribed to exactly this topic when it arrived, neither connected nor with a persistent session and QoS 1. "+
			"Check the topic. A client with a wildcard may have got a copy, but counts only if the command names it as the device")
	}
}

// sessionsTimeout limits the wait for the table of sessions.
const sessionsTimeout = 200 * time.Millisecond

// isKeptBySession reports whether a stored session will deliver a command. ok is false if this gateway doesn't have the sessions now.
func (l *ledger) isKeptBySession(ctx context.Context, p *mqtt.PendingCommand) (kept, ok bool) {
	if l.willDeliver == nil && !l.sessionsFail {
		ctx, cancel := context.WithTimeout(ctx, sessionsTimeout)
		defer cancel()
		var err error
		l.willDeliver, err = l.subscribers.FindSessions(ctx)
		l.sessionsFail = err != nil
	}
	return !l.sessionsFail && l.willDeliver(p), !l.sessionsFail
}

// withdraw ends the deliveries of a command. state is its final state if it turns out that it was never sent.
func (l *ledger) withdraw(e *tracked, state State, reason string) {
	if l.room > 0 {
		e.Withdrawn, e.Reason, e.since = state, reason, time.Now()
		l.save(e)
	}
}

// settleWithdrawn gives a withdrawn command its final state. It needs notes that were read after the withdrawal was written.
func (l *ledger) settleWithdrawn(e *tracked, n *notes) {
	if _, isUnwritten := l.changes[entryKey(e.offset)]; isUnwritten {
		return
	}
	switch rest := ackGrace - time.Since(e.since); {
	case n.claimed && rest > 0:
		l.wakeAfter(rest)
	case n.weak != nil:
		l.finishWeak(e, n)
	case n.claimed || e.MayBeSent:
		l.finish(e, Unknown, "it was sent to the device, which has not acknowledged it: "+e.Reason)
	case e.isState():
		l.finishQuietly(e, Unknown, "no device has acknowledged it: "+e.Reason)
	default:
		l.finish(e, e.Withdrawn, e.Reason)
	}
}

// finishWeak ends a command that was sent, without proof that its addressee has accepted it.
func (l *ledger) finishWeak(e *tracked, n *notes) {
	switch {
	case n.weak.Kind == noteSentAtQoS0:
		e.By = n.weak.By
		l.finishQuietly(e, Unknown, n.weak.Reason)
	case n.weak.Kind == noteUnproven:
		e.By = n.weak.By
		l.finish(e, Unknown, n.weak.Reason)
	case e.Retain:
		e.By = n.weak.By
		l.finish(e, Unknown, n.weak.Reason+"; it is retained, so the device gets it again when it subscribes")
	case n.claimed || e.MayBeSent:
		e.By = n.weak.By
		l.finish(e, Unknown, n.weak.Reason+", and another attempt to deliver it was not acknowledged")
	default:
		l.finishBy(e, Rejected, n.weak)
	}
}

// finishBy ends a command with the outcome in a note.
func (l *ledger) finishBy(e *tracked, state State, n *note) {
	e.By, e.At = n.By, n.At
	l.finish(e, state, n.Reason)
}

// finish gives a command its final state, and tells the operator unless it was delivered.
func (l *ledger) finish(e *tracked, state State, reason string) {
	l.finishQuietly(e, state, reason)
	switch event := l.newEvent(fmt.Sprintf("%q: %s", quoted(e.Topic), e.Reason)); state {
	case Rejected:
		l.LastRejection = event
		l.d.limiter.Warn("downlink: a command is rejected", "topic", quoted(e.Topic), "reason", e.Reason)
	case Expired, Unknown:
		l.LastFailure = event
		l.d.limiter.Warn("downlink: a command is not known to be delivered", "topic", quoted(e.Topic), "state", state, "reason", e.Reason)
	}
}

// finishQuietly is finish for a state that is no fault.
func (l *ledger) finishQuietly(e *tracked, state State, reason string) {
	if load := l.topics[e.Topic]; e.State == Pending {
		load.pending--
		if load.pending == 0 {
			delete(l.topics, e.Topic)
		}
	}
	now, _ := l.d.now()
	e.State, e.Reason = state, shortened(reason, maxReasonBytes)
	e.At = max(cmp.Or(e.At, now.UnixMilli()), e.StoredAt) // the clocks of the gateways differ a little
	if state != Delivered || !e.isRequest() {
		countFinal(&l.Counts, state)
	}
	l.save(e)
}

func (l *ledger) newEvent(text string) *status.Event {
	now, _ := l.d.now()
	l.changed = true
	return &status.Event{Text: human.OneLine(text), At: now.UnixMilli()}
}

func (l *ledger) noteGap(text string) {
	l.LastGap = l.newEvent(text)
	l.d.limiter.Warn("downlink: commands may be missing", "reason", text)
}

// withdrawAll withdraws the open commands from one offset to another, about which nothing can be known any more. It
// returns false if the table has no room for that now.
func (l *ledger) withdrawAll(from, to int64, reason string) bool {
	for _, e := range l.entries {
		if e.isOpen() && from <= e.offset && e.offset < to {
			l.withdraw(e, Unknown, reason)
		}
	}
	return l.room > 0
}

// checkBounds moves the ledger's offset into the log. No gateway reads commands while it is outside.
func (l *ledger) checkBounds(ctx context.Context) {
	switch start, end := l.log.StartOffset(), l.survivingEnd(ctx); {
	case l.Next < start:
		l.noteGap(fmt.Sprintf("retention has deleted %s before the site could deliver them", human.Plural(start-l.Next, "command")))
		l.Next = start
	case l.Next > end:
		l.withdrawAll(end, l.Next, "the site has lost it with the gateways that had it")
		lost := l.entries[l.indexOf(end):]
		if slices.ContainsFunc(lost, func(e *tracked) bool { return e.isActive() }) {
			return // new commands will get their offsets, so their receipts come first
		}
		l.noteGap(fmt.Sprintf("the site has lost %s with the gateways that had them; they are not read again", human.Plural(l.Next-end, "command")))
		l.forget(func(e *tracked) bool { return e.offset >= end })
		for key := range l.d.c.Table.Range(notePrefix) {
			if offset, _ := offsetOf(key, notePrefix); offset >= end {
				l.changes[key] = nil
			}
		}
		l.Next, l.Stale = end, min(l.Stale, end)
	}
}

// survivingEnd returns the offset from which the booked records are certainly lost, or l.Next. The high watermark at this gateway may
// be lower than that, and the commands in between must keep their states.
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

// book makes the entry for a record of the commands stream. It returns false if that has to wait.
func (l *ledger) book(r *batch.Record) bool {
	origin, ok := originOf(r)
	if !ok {
		return true
	}
	if len(l.changes) >= changesPerWrite || l.activeBytes >= stoppedBytes || l.room <= 0 {
		return false
	}
	key, text := string(r.Key), string(r.Value)
	id, _ := header(r, record.HeaderReceipt)
	switch {
	case key == keySkipped, l.find(r.Offset) != nil: // a write has failed between the entry and the checkpoint
	case key == keyGap:
		l.noteGap(text)
	case key == keyRestored && !l.withdrawAll(0, r.Offset, "the site's disk is an old image, or another site has its name; so it may have been delivered since"):
		return false
	case key == keyRestored, key == keyUnproven:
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
		if !l.bookCommand(r, id) {
			return false
		}
	}
	l.Last[origin.Partition] = origin
	l.Bytes += int64(batch.SingleRecordSize(r))
	return true
}

// bookCommand makes the entry of a command that may be delivered. It returns false if that has to wait for room.
func (l *ledger) bookCommand(r *batch.Record, id string) bool {
	m := record.FromRecord(commandsPartition, r, string(r.Key))
	e := &entry{offset: r.Offset, ID: id, Topic: m.Topic, QoS: m.QoS, Retain: m.Retain, Empty: m.Retain && len(m.Payload) == 0, BytesThen: l.Bytes, State: Pending}
	if !m.Expires.IsZero() {
		e.Expires = m.Expires.UnixMilli()
	}
	if e.isRequest() {
		e.MayBeSent, e.Retain = true, false // a ledger may fail while it carries the request out
		l.save(l.track(e))
		return true
	}
	if m.Command == nil {
		l.addFinal(r.Offset, id, quoted(m.Topic), Unknown, legacyReason)
		return true
	}
	load := cmp.Or(l.topics[e.Topic], &topicLoad{})
	full := l.activeBytes >= fullBytes
	if full || l.activeBytes >= crowdedBytes && load.pending >= crowdedTopic {
		ackedAt := load.ackedAt
		if full {
			ackedAt = l.ackedAt
		}
		if rest := progressTime - time.Since(ackedAt); rest > 0 {
			l.wakeAfter(rest)
			return false
		}
		state := Rejected
		if e.isState() { // it is the topic's retained message all the same
			state = Unknown
		}
		l.addFinal(r.Offset, id, e.Topic, state, fmt.Sprintf("the site has no room for more pending commands; %s are on this topic", human.Count(load.pending)))
		return true
	}
	now, _ := l.d.now()
	e.Device, e.After, e.StoredAt = m.Command.Device, m.Command.After.String(), max(1, now.UnixMilli())
	l.Counts.Stored++
	l.save(l.track(e))
	return true
}

// addFinal adds the entry of a command that was never pending.
func (l *ledger) addFinal(offset int64, id, topic string, state State, reason string) {
	if l.find(offset) == nil {
		l.finish(l.track(&entry{offset: offset, ID: id, Topic: topic, Withdrawn: state}), state, reason)
	}
}

// track adds an entry to the ledger's memory.
func (l *ledger) track(e *entry) *tracked {
	t := &tracked{entry: *e, since: time.Now()}
	l.entries = slices.Insert(l.entries, l.indexOf(e.offset), t)
	load := l.topics[e.Topic]
	if load == nil && e.State == Pending {
		load = &topicLoad{}
		l.topics[e.Topic] = load
	}
	if e.State == Pending {
		load.pending++
	}
	if load != nil && e.Retain {
		load.lastRetained = e.offset
	}
	return t
}

// indexOf returns the index of the first entry with at least this offset.
func (l *ledger) indexOf(offset int64) int {
	i, _ := slices.BinarySearchFunc(l.entries, offset, func(e *tracked, offset int64) int { return cmp.Compare(e.offset, offset) })
	return i
}

// find returns the entry with an offset, or nil.
func (l *ledger) find(offset int64) *tracked {
	if i := l.indexOf(offset); i < len(l.entries) && l.entries[i].offset == offset {
		return l.entries[i]
	}
	return nil
}

// save adds an entry to the changes of this step.
func (l *ledger) save(e *tracked) {
	key := entryKey(e.offset)
	l.changes[key] = encode(&e.entry)
	l.resize(e, table.SizeOf(key, l.changes[key]))
}

// resize counts an entry with a new size, as active or as history.
func (l *ledger) resize(e *tracked, size int) {
	count := func(n int) {
		if e.wasActive {
			l.activeBytes += n
		} else {
			l.historyBytes += n
		}
	}
	l.room -= max(0, size-e.size)
	count(-e.size)
	e.size, e.wasActive = size, e.isActive()
	count(e.size)
}

// forgetOldest keeps the history within its limit. The history tells a session that is behind which commands it has already had.
func (l *ledger) forgetOldest() {
	if l.historyBytes > historyBytes {
		l.forget(func(e *tracked) bool { return !e.isActive() && l.historyBytes > historyBytes-historyBytes/32 })
	}
}

// forget deletes the entries, oldest first, for which should returns true. They must not be pending.
func (l *ledger) forget(should func(*tracked) bool) {
	kept := l.entries[:0]
	for _, e := range l.entries {
		if should(e) {
			l.resize(e, 0)
			l.changes[entryKey(e.offset)] = nil
		} else {
			kept = append(kept, e)
		}
	}
	clear(l.entries[len(kept):])
	l.entries = kept
}

// startResponse begins to carry out the oldest request for the gateways, unless one is under way.
func (l *ledger) startResponse(ctx context.Context) {
	i := slices.IndexFunc(l.entries, func(e *tracked) bool { return e.isOpen() && e.isRequest() })
	if l.responding || i < 0 {
		return
	}
	e, offset := l.entries[i], l.entries[i].offset
	l.responding = true
	l.running.Go(func() {
		m, err := fanout.Find(l.log, commandsPartition, offset)
		if err != nil {
			_ = retry.Sleep(ctx, checkInterval) // ends early only with the ledger
			l.results <- func() { l.responding = false }
			return
		}
		response, err := l.d.answer(ctx, m)
		if ctx.Err() != nil { // the next ledger calls Answer again
			return
		}
		l.results <- func() {
			l.responding = false
			switch {
			case e.State != Pending:
			case err != nil:
				l.finish(e, Rejected, err.Error())
			default:
				e.Response = response
				l.finish(e, Delivered, "")
			}
		}
	})
}

// answer calls Config.Response. m is nil if the request's record is lost.
func (d *Downlink) answer(ctx context.Context, m *record.Message) ([]byte, error) {
	switch {
	case m == nil:
		return nil, errors.New("the site has lost it")
	case d.c.Response == nil:
		return nil, errors.New("the gateway that tracks commands takes no such requests")
	}
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	response, err := d.c.Response(ctx, m.Topic, m.Payload)
	if !json.Valid(response) || len(response) > maxResponseBytes {
		response = nil
	}
	return response, err
}
