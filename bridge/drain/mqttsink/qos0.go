package mqttsink

import (
	"errors"
	"sync"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/retry"
)

// checkPeriod is how long a bridge checks QoS 0 messages after the broker has closed two connections within that time.
const checkPeriod = time.Minute

// qos0Checks finds the topics on which a broker refuses QoS 0 messages by closing the connection. Those get no response,
// so a check sends one on its own, followed by a PINGREQ. A message is never resent, so there is no suspect.
type qos0Checks struct {
	topics refusals // separate from the sink's, because a check proves less

	mu       sync.Mutex
	closedAt time.Time // when a QoS 0 message may last have closed a connection
	until    time.Time // until then, the first message on each topic is checked
}

// errClosedByQoS0 is the error for a message that has failed its check, as the previous one on its topic did.
var errClosedByQoS0 = &rejection{Rejection: client.Rejection{Packet: packet.TypePuback, Reason: packet.NotAuthorized},
	local: "the broker closes the connection after each message on this topic", localName: "CONNECTION_CLOSED"}

// isClosedByBroker reports whether err means that the broker has ended a connection, possibly because of a message.
func isClosedByBroker(err error) bool {
	if rejected, ok := errors.AsType[*rejection](err); ok {
		return reasonCodes[rejected.Reason].class != temporary
	}
	return retry.HungUp(err)
}

// noteClose records that a QoS 0 message may have closed a connection. It reports whether that starts the checks.
func (q *qos0Checks) noteClose() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	now := time.Now()
	starts := now.Sub(q.closedAt) < checkPeriod && now.After(q.until)
	q.closedAt = now
	if starts {
		q.until = now.Add(checkPeriod)
		q.topics.forgetAccepted()
	}
	return starts
}

// isDue reports whether the next message on a topic has to be checked.
func (q *qos0Checks) isDue(topic string) bool {
	q.mu.Lock()
	isChecking := time.Now().Before(q.until)
	q.mu.Unlock()
	hasFailed, _ := q.topics.lastResult(topic)
	return hasFailed || (isChecking && q.topics.isNew(topic))
}

// check waits until the broker has read the QoS 0 message f, which is the only one in flight. It returns the result for f.
func (p *publisher) check(f *inflightMsg) error {
	topics := &p.reader.bridge.qos0.topics
	err := p.conn.awaitRead()
	if err == nil {
		topics.accept(f.topic)
	}
	if !isClosedByBroker(err) {
		return nil
	}
	isFirst := topics.fail(f.topic)
	topics.reject(f.topic, f.payloadBytes)
	p.skipBackoff()
	if isFirst { // it may be a coincidence
		return nil
	}
	return errClosedByQoS0
}
