package mqtt

import (
	"cmp"
	"context"
	"errors"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
)

// A rejected message is kept whole in KeptPartition, where it is committed like any other record. It waits there until an
// operator deletes it, or has it judged again (judge.go); package agent/kept does that.

// KeptPartition is where rejected messages are stored.
var KeptPartition = metadata.PartitionID{Stream: metadata.KeptMessagesStream}

var (
	keptRoute = &route{Route: record.Route{Stream: KeptPartition.Stream, Acks: metadata.AcksAll}}
	// nowhere is the partition under which a message is deferred that can't even be kept.
	nowhere = metadata.PartitionID{Partition: -1}
)

// keepOrWithhold keeps a QoS 1 or 2 message, which is acknowledged once it is committed. If that fails, the message gets no
// ack, while those on the client's other topics still get theirs. It returns the error to report.
func (c *conn) keepOrWithhold(p *packet.Publish, rejectErr error, seq uint64) error {
	d := &destination{topic: string(p.Topic), partition: KeptPartition}
	err := c.deferred.cause(KeptPartition) // it must not overtake an earlier one
	if err == nil {
		err = c.keep(c.ctx, p, rejectErr, &keptCompletion{c, rejectionReason(rejectErr)}, seq)
	}
	switch {
	case err == nil:
		return rejectErr
	case errors.Is(err, ingest.ErrTooLarge):
		d.partition = nowhere
		rejectErr = withheldError{rejectErr, problem.TooLargeToKeep}
	case errors.Is(err, ingest.ErrFull):
		if c.deferred.cause(KeptPartition) == nil {
			err = &noSpaceToKeep{err, c.s.revision()}
		}
		rejectErr = withheldError{rejectErr, problem.NoSpaceToKeep}
	}
	c.deferAck(d, seq, err)
	return rejectErr
}

// withheldError is a rejection, and the reason why the message can't be kept.
type withheldError struct {
	error
	because string
}

func (e withheldError) Unwrap() error { return e.error }

// noSpaceToKeep is the cause of a deferral that lasts until there is space, or the permissions may have changed.
type noSpaceToKeep struct {
	error
	revision uint64 // Server.revision when the message was rejected
}

func (e *noSpaceToKeep) Unwrap() error { return e.error }

// hasOutdatedRejection reports whether a rejected message that got no ack might be allowed now.
func (c *conn) hasOutdatedRejection() bool {
	cause, ok := c.deferred.cause(KeptPartition).(*noSpaceToKeep)
	return ok && cause.revision != c.s.revision()
}

// canKeep reports whether there is space for the client's rejected messages.
func (c *conn) canKeep() bool {
	keeper := c.s.config.Keeper
	return (keeper == nil || keeper.HasSpace(c.principal, c.client)) && !c.s.isFull(KeptPartition)
}

var errAwaitsResend = errors.New("its permissions have changed, and it has to resend earlier messages first")

// keep passes the record of a rejected message to the Appender. It returns the errors of the Appender and the Keeper.
func (c *conn) keep(ctx context.Context, p *packet.Publish, rejectErr error, done ingest.Completion, seq uint64) error {
	if _, ok := errors.AsType[truncatedError](rejectErr); ok {
		return ingest.ErrTooLarge
	}
	if err := c.s.reserveKept(c.principal, c.client, p); err != nil {
		return err
	}
	opts := c.router.keptOptions(p, c.client, c.owner(), reasonText(rejectErr))
	opts.Rejection.Address = c.address()
	if c.isRecoverable(p) { // as in publishReliable and toRecord
		if c.incoming.addSearchStart(KeptPartition, c.s) {
			c.saveSession()
		}
		opts.Number = c.incoming.lastNumber()
		opts.Numbered = true
	}
	d := &destination{topic: string(p.Topic), partition: KeptPartition, route: keptRoute}
	r := c.scratch.mapper.ToRecord(p, &opts, c.clock.lastRead)
	return c.s.config.Appender.AppendFrom(ctx, c.sender(d, p), KeptPartition, r, done, seq)
}

func (s *Server) reserveKept(from quota.Principal, client string, p *packet.Publish) error {
	if s.config.Keeper == nil {
		return nil
	}
	return s.config.Keeper.Reserve(from, client, p.Size(packet.V5))
}

// keptOptions returns the options for the record of a rejected message.
func (r *Router) keptOptions(p *packet.Publish, client string, o session.Owner, reason string) record.Options {
	rejection := &record.Rejection{Reason: reason, ACL: o.ACL, ACLUser: o.User}
	if o.ACL != "" { // see permissionsOf
		rejection.ACLUser = cmp.Or(o.User, o.Claimed)
	}
	return record.Options{Key: p.Topic, Client: client, User: o.ProvenUser(), Rejection: rejection, Site: r.site, ClockMark: r.clockMark}
}

// keptCompletion is the Completion for a rejected message. It acknowledges the message once it is stored.
type keptCompletion struct {
	*conn
	reason packet.Reason
}

// Complete implements ingest.Completion.
func (k *keptCompletion) Complete(seq uint64, offset int64, err error) (flush bool) {
	if err != nil {
		return k.conn.Complete(seq, offset, err)
	}
	return k.complete(seq, k.reason)
}
