package peer

import (
	"time"

	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// transit finds the Produce requests of a connection that a cut or a freeze has held up on their way.
//
// TCP delivers such a request when the network recovers. By then its devices may have sent newer messages through
// another gateway, even if the cut was too short for the failure detector. The leader therefore closes the connection,
// and the sender checks the batches before it resends them.
//
// The two clocks are unrelated, so each request is compared with the previous one that was on time, and the first
// with the start of the connection.
type transit struct {
	sentAt    time.Duration // see sentAtTag
	arrivedAt time.Time
}

// isDelayed reports whether a request has batches, and took much longer than the previous one.
func (t *transit) isDelayed(req *kmsg.ProduceRequest) bool {
	bytes := 0
	for _, topic := range req.Topics {
		for _, p := range topic.Partitions {
			bytes += len(p.Records)
		}
	}
	now := time.Now()
	sentAt := time.Duration(getOffset(&req.UnknownTags, sentAtTag))
	delay := now.Sub(t.arrivedAt) - (sentAt - t.sentAt)
	hasClock := sentAt != 0 // 0.10.0 sends none
	if hasClock && delay >= replica.MaxGap+transferTime(bytes) {
		return bytes > 0
	}
	t.sentAt = sentAt
	t.arrivedAt = now
	return false
}
