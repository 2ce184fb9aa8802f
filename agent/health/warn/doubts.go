package warn

import (
	"cistern/agent/api"
	"cistern/agent/health/digest"
)

// checkDoubts raises the warning of each doubt. Those about kept records say more than their doubts, which viewers may
// see who must not learn of devices.
func (c *check) checkDoubts() {
	for _, d := range digest.Doubts(c.Document) {
		switch d.Cause {
		case api.DoubtStarting:
		case api.DoubtNoReplica: // checkPartitions says what the site is waiting for
		case api.DoubtDeadLetters:
			c.when(c.DLQ.Records > 0, d.Code(), "The dead-letter queue holds %s.", c.DLQ)
			c.when(c.DLQ.Problem != "", d.Code(), "The dead letters of an earlier version can't be read: %s.", c.DLQ.Problem)
		case api.DoubtRejected:
			c.raise(d.Code(), "The site keeps %s. `cistern tail --stream cistern.rejected --from beginning` shows them, "+
				"`cistern drain retry cistern.rejected` sends those that are allowed by then, and `cistern drain skip cistern.rejected --to end` deletes them.", c.Rejected)
		default:
			c.add(d.Code(), string(d.Cause), d.Detail)
		}
	}
}
