package mqttsink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// outbox holds the records that a publisher has to send. The methods are documented on queue, which is the drain's.
type outbox interface {
	Records(context.Context) iter.Seq[*queuedRecord]
	Arrived(next int64)
	Rejected(offset int64, err *drain.Error)
}

// publisher publishes the records of one flow over a connection.
type publisher struct {
	conn      *conn
	partition metadata.PartitionID
	held      int64 // offset of the first record held back since Publish was called, or -1

	skipsBackoff bool // set by skipBackoff

	// mayBeOvertaken is set if another flow may have sent newer records to the same topics.
	mayBeOvertaken bool
	reader         *logReader // nil except in a bridge

	// log is the key under which the sink tracks the flow's offsets. It is the partition, except for replays,
	// each of which numbers its records from 0.
	log metadata.PartitionID
}

// Publish publishes q's records until one fails, open is canceled or the connection closes. It
// waits for all responses before returning. The error refers to the first record that was neither
// acknowledged nor rejected.
func (p *publisher) Publish(open context.Context, q outbox) error {
	ctx, stop := context.WithCancel(p.conn.ctx)
	defer stop()
	defer context.AfterFunc(open, stop)()
	p.held = -1
	flights := make(chan *inflightMsg, p.conn.maxInflight)
	var failed error
	var wg sync.WaitGroup
	wg.Go(func() { failed = p.handleResponses(q, flights, stop) })
	for r := range q.Records(ctx) {
		if r == nil {
			p.conn.flush()
			continue
		}
		f := &inflightMsg{offset: r.Offset, result: make(chan error, 1)}
		if p.send(ctx, r, f) != nil {
			f.paced.Cancel()
			break
		}
		if len(flights) == cap(flights) { // records that are not published don't count against the window
			p.conn.flush()
		}
		flights <- f
		if f.mode == probe {
			break
		}
		if f.mode == held && f.offset == p.held {
			time.AfterFunc(p.conn.sink.timing.suspect, stop) // stops waiting for a later record
		}
	}
	p.conn.flush()
	close(flights)
	wg.Wait()
	return cmp.Or(failed, context.Cause(p.conn.ctx))
}

// send publishes a record, unless it is omitted, is too large for the broker, or is held back until a later
// record has been sent. It only returns an error if ctx is canceled.
func (p *publisher) send(ctx context.Context, r *queuedRecord, f *inflightMsg) (err error) {
	c := p.conn
	s := p.conn.sink
	publish, unsendable := p.message(ctx, r, f)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if publish == nil {
		f.mode = omitted
		if unsendable != nil && p.held >= 0 { // it must not end the search for a probe
			f.mode = held
		}
		f.result <- unsendable
		return nil
	}
	f.payloadBytes = len(publish.Payload)
	var cause error
	switch {
	case p.held >= 0 && publish.QoS == 0: // it can't serve as a probe
		f.mode = held
		cause = errWithdrawn
	case p.held >= 0:
		hasFailed, _ := s.refusals.lastResult(f.topic)
		f.mode, cause = s.suspects.modeAfterHeld(p.log, p.held, r.Offset, hasFailed)
	case publish.QoS == 0:
		if p.reader.bridge.qos0.isDue(f.topic) {
			f.mode = checked
		}
	case s.refusals.isDoubted(f.topic):
		f.mode = doubted
	default:
		f.mode, cause = s.suspects.mode(p.log, r.Offset)
	}
	switch f.mode {
	case held:
		if p.held < 0 {
			p.held = r.Offset
		}
		f.paced.Cancel()
		f.result <- cause
		return nil
	case delayed:
		c.flush()
		if err := p.letOthersSend(ctx); err != nil {
			return err
		}
	}
	size := publish.Size(c.version)
	if int64(size) > c.maxSize {
		f.result <- &rejection{Rejection: client.Rejection{Packet: packet.TypePuback, Reason: packet.PacketTooLarge,
			Text: fmt.Sprintf("%d bytes, its limit is %d", size, c.maxSize)}}
		return nil
	}
	if f.credit, err = c.window.acquire(ctx, size, r.Isolate || f.mode != pipelined); err != nil {
		return err
	}
	if err := p.excludeOtherCauses(ctx, f); err != nil {
		c.window.release(f.credit)
		return err
	}
	publish.Retain = p.shouldRetain(r, f)
	c.publish(publish, f)
	if f.mode == checked {
		f.result <- p.check(f)
	}
	return nil
}

// letOthersSend waits before a suspect is resent. It only returns an error if ctx is canceled.
func (p *publisher) letOthersSend(ctx context.Context) error {
	s := p.conn.sink
	if p.reader != nil { // a few waiting partitions would keep all others from reading
		<-s.bridge.reading
		defer func() { s.bridge.reading <- struct{}{} }()
	}
	return retry.Sleep(ctx, s.suspects.delay(p.log, s.timing.suspect))
}

// excludeOtherCauses waits, while all flows are paused, until a failure of f can't be due to a rate limit or to an earlier
// QoS 0 message. It only returns an error if ctx is canceled or the connection has closed.
func (p *publisher) excludeOtherCauses(ctx context.Context, f *inflightMsg) error {
	s := p.conn.sink
	if f.mode != pipelined && p.conn.hasUnreadQoS0() {
		if err := p.conn.awaitRead(); err != nil {
			return err
		}
	}
	switch {
	case f.mode == delayed:
		return retry.Sleep(ctx, s.throttle.pause)
	case f.mode == doubted && !s.refusals.isRoutine(f.topic):
		return retry.Sleep(ctx, s.throttle.pause-s.refusals.sinceAccepted())
	}
	return nil
}

// handleResponses waits for the responses in record order, and reports to q which records have arrived or were
// rejected. It calls stop after a failure. It returns once every record has a response or the connection has
// closed. The error refers to the first record that neither arrived nor was rejected.
func (p *publisher) handleResponses(q outbox, flights <-chan *inflightMsg, stop func()) error {
	suspects := &p.conn.sink.suspects
	var first, last *inflightMsg // the first and the last record that failed
	var failure error
	failedTopics := map[string]bool{}
	for f := range flights {
		err := p.conn.await(f)
		if err != nil && f.mode != held {
			stop()
		}
		p.conn.window.release(f.credit) // must come after stop, or the next record could be sent
		f.paced.Lost()                  // not Done, since this round trip says nothing about the upstream
		rejected, _ := err.(*rejection)
		if rejected != nil && rejected.isPermanent() && p.conn.sink.retain.mayBeCause(f) {
			rejected = nil
			err = fmt.Errorf("%s; trying again without the retain flag", f.describe(err)) // not wrapped, so that it counts as temporary
		}
		switch {
		case err == nil:
			if f.mode != omitted && p.reader != nil {
				p.reader.bridge.sent.Add(1)
			}
			if f.mode != omitted && f.mode != unacknowledged && f.mode != checked {
				suspects.arrived(p.log, f.offset, first == nil)
				p.conn.sink.refusals.accept(f.topic)
			}
			if first == nil { // otherwise it is resent after the failed one
				q.Arrived(f.offset + 1)
			}
		case first != nil:
			last = f
			if f.mode == probe {
				p.noteFailedProbe(f, first.offset, err)
			}
		case rejected != nil && rejected.isPermanent():
			q.Rejected(f.offset, &drain.Error{Reason: rejected.name(), RecordSpecific: true, Err: f.describe(err)})
		default:
			first = f
			last = f
			failure = err
		}
		if first != nil {
			p.countResend(f, err, failedTopics)
		}
	}
	if first == nil || first.mode == held {
		return failure
	}
	err := p.classify(first, last.offset, failure)
	if rejected, ok := errors.AsType[*drain.Error](err); ok {
		q.Rejected(first.offset, rejected)
	}
	return err
}

// noteFailedProbe learns from the failure of probe f, which was sent while the record at heldOffset was held back.
func (p *publisher) noteFailedProbe(f *inflightMsg, heldOffset int64, failure error) {
	s := p.conn.sink
	if rejected, ok := errors.AsType[*rejection](failure); ok && rejected.isPermanent() {
		return // that needs no proof
	}
	if _, kind, exact := p.interpret(f, failure); exact && kind != temporary && s.refusals.fail(f.topic) {
		s.suspects.probeAgain(p.log, heldOffset)
		p.skipBackoff()
	}
}

// skipBackoff lets the next attempt follow at once, because the failure was that of a record rather than of the broker.
func (p *publisher) skipBackoff() {
	p.skipsBackoff = true
	if p.conn.ctx.Err() != nil {
		p.conn.sink.replaceNow()
	}
}

// countResend updates the counters for a record that will be resent because it or an earlier record failed.
// result is the record's own result. failedTopics accumulates the topics of the failed records.
func (p *publisher) countResend(f *inflightMsg, result error, failedTopics map[string]bool) {
	rej, _ := result.(*rejection)
	published := f.number > 0
	rejected := rej != nil && rej.Packet != packet.TypeDisconnect
	if published && !rejected {
		p.conn.sink.repeated.Add(1)
	}
	if result != nil {
		failedTopics[f.topic] = true
	} else if published && failedTopics[f.topic] {
		p.conn.sink.reordered.Add(1)
	}
}

// classify returns the error for a failure that closed the connection, or that does not reveal whether the
// broker will ever accept record f, and updates the suspects. last is the offset of the last record that
// failed.
func (p *publisher) classify(f *inflightMsg, last int64, failure error) error {
	s := p.conn.sink
	reason, kind, exact := p.interpret(f, failure)
	// A broken link or a rate limit can hit any record. Sending a later one first as a probe would reorder them needlessly.
	mayBeUnrelated := kind == ambiguous && f.mode == pipelined
	if exact {
		mayBeNATS := p.reader == nil && p.conn.version == packet.V311 && retry.HungUp(failure)
		if mayBeNATS && strings.Contains(f.topic, " ") {
			failure = fmt.Errorf(`a nats-server needs space = "%%20" in [uplink.mqtt]; %w`, failure)
		}
		failure = f.describe(failure)
	}
	switch {
	case kind == temporary:
		return failure
	case !exact || mayBeUnrelated:
		isCertain := kind == permanent || s.refusals.areKnown()
		s.suspects.add(p.log, f.offset, last, isCertain)
		if isCertain {
			p.skipBackoff()
		}
		return failure
	}

	if isNews := s.refusals.fail(f.topic); isNews || s.refusals.sinceAccepted() < PoisonTime {
		p.skipBackoff()
	}
	if kind == permanent {
		failure = &drain.Error{Reason: reason, RecordSpecific: true, Err: failure}
	} else {
		failure = s.suspects.addFailure(p.log, f.offset, f.mode == doubted, reason, failure)
	}
	_, isRejected := errors.AsType[*drain.Error](failure)
	// If the broker accepts nothing, a rejection after PoisonTimeout says nothing about the topic.
	isTimeout := kind != permanent && f.mode != doubted && s.refusals.sinceAccepted() >= PoisonTimeout
	if isRejected && !isTimeout {
		s.refusals.reject(f.topic, f.payloadBytes)
		p.skipBackoff()
	}
	return failure
}

// interpret returns the name and meaning of a failure. exact is true if the failure is known to be about f
// rather than another record.
func (p *publisher) interpret(f *inflightMsg, failure error) (reason string, kind failureClass, exact bool) {
	c := p.conn
	if e, ok := errors.AsType[*rejection](failure); ok {
		kind = reasonCodes[e.Reason].class
		// A broker may also end all connections in this way while its ACL is broken, and a bridge has no dead-letter queue.
		if kind == permanent && e.Packet == packet.TypeDisconnect && p.reader != nil {
			kind = ambiguous
		}
		return e.name(), kind, e.Packet != packet.TypeDisconnect || c.hasSingleInflight()
	}
	if (retry.HungUp(failure) || errors.Is(failure, client.ErrProtocol)) && !c.hasRejected() {
		return "CONNECTION_CLOSED", ambiguous, c.hasSingleInflight()
	}
	if errors.Is(failure, errNoAck) {
		return "NOT_ACKNOWLEDGED", ambiguous, c.hasSingleInflight() || c.isOvertaken(f)
	}
	return "", temporary, false
}
