// Package forward delivers the batches produced by this gateway's devices to their partition leaders, exactly
// once and in order per partition.
//
//	ingest ─▶ Submit ─▶ fresh ─▶ window ─▶ leader
//
// Each partition has a [Queue], a state machine that does no I/O, so the simulator (cross/sim) can run the
// same code. [Forwarder] connects the queues to the leaders and the clock. A standalone gateway needs no queues, and
// uses [Direct].
//
// At most MaxInFlight batches per partition are in flight, and the rest wait in memory. After an error,
// batches are sent one at a time, starting after a backoff or as soon as the site's metadata changes.
//
// Only a leader acknowledges a batch. While there is none, batches wait in memory, and once the limits in
// package ingest are reached, further messages are rejected. If the process exits, the devices have not
// received an acknowledgment and will publish again.
//
// # Exactly-once delivery
//
// As with Kafka's idempotent producer (KIP-98), each batch carries a producer ID and a sequence number, and
// keeps them when it is resent. A leader accepts each sequence number only once, and only in order. It is
// therefore safe to resend a batch without knowing whether the leader has it.
//
// A batch is never renumbered, because a request that has timed out may still reach a leader. If earlier batches
// were rejected, withdrawn or forgotten, the leader reports a gap, and the batch is resent with [replica.AfterGap].
//
// # Records that have waited
//
// A device that gets no acknowledgment moves to another gateway, resends its message there, and goes on with newer ones.
// Before each attempt, the sender of a record may therefore withdraw it (see [ingest.Reviewer]), and only the rest of
// the batch is sent.
//
// A gateway does not see its devices leave while it is out of touch itself. A batch that has waited through such an
// interruption is held until the gateway has read what the others have stored meanwhile; see check.go. Its reviewers
// then learn which records are superseded. An interruption is one of these:
//
//   - A lapse: the gateway was frozen, cut off or fenced; see [replica.Manager.LastLapse].
//   - The leader did not respond, although the site has not lost it. That includes a request that TCP has held up, which
//     the leader rejects.
//
// An ordinary failover is neither, and neither is a slow disk.
//
// # Late batches
//
// A batch that has waited for [replica.LateAfter] is sent with the attribute [batch.Header.Late], and so are those
// queued behind it. They are stored and drained like any other, but MQTT subscribers don't receive their messages at QoS 0.
//
// # Limitations
//
// A record can still be stored twice: see the exceptions device-resends and leader-forgot-producer.
package forward
