package mqtt

import (
	"context"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/segstore/ingest"
)

// This file decides what becomes of a message that has waited on this gateway, while its client may have gone on at
// another one. The rule is that the site wins: a message is never stored as current after a newer one on its topic.
// Package forward finds out whether there is one, and calls an [ingest.Reviewer] from any goroutine, with its own lock held.
//
//	message                 is withdrawn if it is superseded, or if
//	QoS 1                   the client has given up waiting
//	QoS 2 with a session    it could reach the log after the search on another gateway; see incoming.go
//	will                    the client may have connected again
//	QoS 0                   (see qos0Reviewer)
//
// A withdrawal ends the connection. If the client is still there, it reconnects and resends the message, which then is
// the newest. That is no reason to publish its will, so the client gets session.ReconnectGrace.

// reviewer returns the Reviewer for a message of this connection.
func (c *conn) reviewer(p *packet.Publish, isAckedAtOnce bool) ingest.Reviewer {
	isResent := p.QoS > 0 && !isAckedAtOnce
	switch {
	case isResent && c.isRecoverable(p):
		return qos2Reviewer{c}
	case isResent:
		return qos1Reviewer{c}
	case p.Retain:
		return retainedQoS0Reviewer{c}
	}
	return qos0Reviewer{}
}

// withdrawIf returns the decision on a message that its client resends. After one withdrawal, all later messages are withdrawn too.
func (c *conn) withdrawIf(isOutdated bool) ingest.Decision {
	if isOutdated {
		c.withdrawn.Store(true)
	}
	if c.withdrawn.Load() {
		return ingest.Withdraw // the result ends the connection; see acknowledge
	}
	return ingest.Send
}

type qos1Reviewer struct{ *conn }

// Review implements ingest.Reviewer. A client that says DISCONNECT without waiting for its PUBACK will not resend the
// message, and expects it to be stored.
func (c qos1Reviewer) Review(w ingest.Wait) ingest.Decision {
	hasWaited := w.IsDelayed || w.IsInterrupted
	return c.withdrawIf(w.IsSuperseded || (hasWaited && c.dropped.Load()))
}

type qos2Reviewer struct{ *conn }

// Review implements ingest.Reviewer.
func (c qos2Reviewer) Review(w ingest.Wait) ingest.Decision {
	mayBeSearchedFor := w.IsStalled || (w.IsInterrupted && time.Since(w.Since) >= settleDelay)
	return c.withdrawIf(w.IsSuperseded || mayBeSearchedFor || c.ended.Load())
}

// qos0Reviewer keeps a superseded reading, since nobody resends it. It reaches the upstream with its own timestamp, but
// no subscriber.
type qos0Reviewer struct{}

// Review implements ingest.Reviewer.
func (qos0Reviewer) Review(w ingest.Wait) ingest.Decision {
	if w.IsSuperseded {
		return ingest.Archive
	}
	return ingest.Send
}

type retainedQoS0Reviewer struct{ *conn }

// servedFor is how long a gateway must have heard from a client after one of its messages began to wait, to have served it
// through the interruption. It exceeds the wait for a shared commit.
const servedFor = 2 * time.Second

// Review implements ingest.Reviewer. A retained message is state, so consumers of the upstream take the last record of its topic
// for the current value. If the client was lost along with the site, as when a cable is pulled, its last message is therefore
// dropped, as a power cut would drop it. But a client that went on publishing has left a series of readings, and those are kept.
func (c retainedQoS0Reviewer) Review(w ingest.Wait) ingest.Decision {
	if !w.IsSuperseded {
		return ingest.Send
	}
	if c.lastHeard().Sub(w.Since) >= servedFor {
		c.wasServed.Store(true)
	}
	if !c.withdrawn.Swap(true) { // most devices publish their state again when they connect
		go c.end(packet.ServerBusy, supersededReason)
	}
	if c.wasServed.Load() {
		return ingest.Archive
	}
	return ingest.Withdraw
}

const supersededReason = "another gateway has stored a newer message on one of its topics while this one was cut off"

// willReviewer is the Reviewer for a will. Its context is that of session.Publish.
type willReviewer struct{ context.Context }

// Review implements ingest.Reviewer. After an interruption, the session store has to find out again whether the will is due.
func (r willReviewer) Review(w ingest.Wait) ingest.Decision {
	if w.IsInterrupted || (w.IsDelayed && r.Err() != nil) {
		return ingest.Withdraw
	}
	return ingest.Send
}
