package kafkasink

import (
	"context"
	"errors"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/gossip/incident"
	"cistern/gossip/metadata"
)

// centrePartition is the partition at the centre to which a flow is drained.
type centrePartition struct {
	sink   *Sink
	from   metadata.PartitionID // the partition on the gateway
	to     drain.Target         // the partition at the centre
	leader int32                // node id of its leader

	isBlind *bool // set if batches are in doubt, and the gateway may not look them up
}

// lookUp sets the cursor to the flow's position at the target, in sequence mode. If the target has changed,
// the flow begins there with a new producer id.
func (p centrePartition) lookUp(ctx context.Context, c *drain.Cursor, opening drain.Opening) error {
	switch {
	case !c.IsOpened():
		return p.begin(ctx, c, c.Begin)
	case c.Target.IsElsewhere(p.to):
		p.sink.cfg.Logger.Warn("the uplink leads to another centre", "target", p.to.String(), "cluster", p.to.Cluster,
			"was", c.Target.String(), "cluster_before", c.Target.Cluster, "position", c.Position)
		return p.begin(ctx, c, c.MoveTo)
	case !sameTopic(c.Target, p.to):
		return p.handleRecreated(ctx, c)
	case !opening.First && !opening.Relocate:
		return nil
	}
	known, err := p.describeProducer(ctx, c)
	if err != nil || known {
		return err
	}
	before := c.Position
	err = p.search(ctx, c)
	if err == nil && opening.Contradicted && c.Position == before {
		err = p.searchBefore(ctx, c)
	}
	if err != nil {
		return p.checkSearchError(c, opening, err)
	}
	// The broker has refused the sequence number, but it follows from the correct position.
	isUnexplained := opening.Contradicted && c.Position == before
	if isUnexplained && c.First > c.Base && c.IsUnacknowledged() {
		return p.begin(ctx, c, c.Begin) // an empty topic accepts only 0 as the first sequence number
	}
	if opening.Forgotten || isUnexplained && p.mayBeForgotten(c) {
		return p.newProducerID(ctx, c)
	}
	return nil
}

// begin begins the flow at the target. beginAt is Begin or MoveTo of the cursor. Another gateway with a copy
// of the log may have sent records there already, so begin also looks up the position.
func (p centrePartition) begin(ctx context.Context, c *drain.Cursor, beginAt func(time.Time, drain.Target, int64)) error {
	end, err := p.sink.client.Offset(ctx, p.leader, p.to.Topic, p.to.Partition, kafka.Latest)
	if err != nil {
		return err
	}
	beginAt(p.sink.cfg.Now(), p.to, end)
	_, err = p.describeProducer(ctx, c)
	return err
}

// lookUpOnChange looks up the last position of sequence mode, before another mode continues there.
func (p centrePartition) lookUpOnChange(ctx context.Context, c *drain.Cursor) error {
	known, err := p.describeProducer(ctx, c)
	if err != nil || known || !c.InDoubt {
		return err
	}
	return p.search(ctx, c)
}

// checkSearchError returns nil if the flow can go on after a failed search.
// This is so if the gateway has no right to read the topic, but the broker
// still knows the producer and so recognises batches that are sent again
// with the same boundaries. It rejects others, and the partition stops then.
func (p centrePartition) checkSearchError(c *drain.Cursor, opening drain.Opening, err error) error {
	if kindOf(err) != drain.Denied || opening.Contradicted || c.InDoubt && p.mayBeForgotten(c) {
		return err
	}
	if !c.InDoubt {
		return nil
	}
	*p.isBlind = true
	p.sink.cfg.Logger.Warn("can't look up at the centre which records arrived before a crash: grant READ on the topic", incident.Duplicates.Attr(), "target", p.to.String(), "error", err)
	return nil
}

// mayBeForgotten reports whether the brokers may have forgotten the producer. Only then can the flow take a
// new producer id. Otherwise a request from before a crash could still arrive, and be stored as well.
func (p centrePartition) mayBeForgotten(c *drain.Cursor) bool {
	return p.sink.cfg.Now().UnixMilli()-c.AckedAt > drain.SilenceMax.Milliseconds()
}

// newProducerID requests a producer id from the centre, which no longer knows the flow's own.
func (p centrePartition) newProducerID(ctx context.Context, c *drain.Cursor) error {
	end, err := p.sink.client.Offset(ctx, p.leader, p.to.Topic, p.to.Partition, kafka.Latest)
	if err != nil {
		return err
	}
	id, epoch, err := p.sink.client.InitProducerID(ctx)
	if err != nil {
		return err
	}
	c.BeginAssigned(p.sink.cfg.Now(), p.to, id, epoch, end)
	p.sink.cfg.Logger.Info("new producer id from the centre, which no longer knows the last one", "target", p.to.String(), "producer", id, "position", c.Position)
	return nil
}

// describeProducer sets the cursor's position from the flow's last sequence number at the leader. It returns
// false if the leader does not know the producer, or does not support or allow the request.
func (p centrePartition) describeProducer(ctx context.Context, c *drain.Cursor) (bool, error) {
	states, err := p.sink.client.Producers(ctx, p.leader, p.to.Topic, p.to.Partition)
	if errors.Is(err, kafka.ErrTooOld) || isFinal(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	for _, st := range states {
		if st.ID != c.Producer || st.Epoch != int32(c.ProducerEpoch) || st.LastSequence < 0 {
			continue
		}
		was := c.Position
		c.SetLastSequence(st.LastSequence)
		if c.Position < was {
			p.logLost(c.Position, was)
		}
		return true, nil
	}
	return false, nil
}

// logLost logs that the centre has lost acknowledged records, with the offsets [from, to) on flash.
func (p centrePartition) logLost(from, to int64) {
	p.sink.cfg.Logger.Error("the centre lost records that it had acknowledged; sending those again that are still on flash",
		"target", p.to.String(), "from", from, "to", to)
}

func kindOf(err error) drain.ErrorKind { return drain.KindOf(classify(err)) }
