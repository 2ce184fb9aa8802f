package kafkasink

import (
	"sync/atomic"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/bridge/status"
)

// uplink holds the state of the uplink, the latest metadata while it is up, and the selected mode.
type uplink struct {
	drain.UplinkState[*kafka.Cluster]

	chosen atomic.Pointer[choice] // set before the uplink first comes up
}

// markUp stores new metadata and marks the uplink as up.
func (u *uplink) markUp(c *kafka.Cluster, misplaced []string) {
	chosen := u.chosen.Load()
	u.Up(c, func(status *status.Uplink) {
		status.ClusterID = c.ID
		status.Mode = chosen.mode.String()
		status.ModeReason = chosen.reason
		status.TooOld = chosen.tooOld
		status.Misplaced = misplaced
		status.Brokers = nil
		for _, b := range c.Brokers {
			status.Brokers = append(status.Brokers, b.Addr)
		}
	}, "cluster", c.ID, "brokers", len(c.Brokers))
}

// choose changes the mode for new senders and makes Run publish it in the status.
func (u *uplink) choose(c *choice) {
	u.chosen.Store(c)
	u.RetryNow()
}

// probe makes Run request metadata immediately. If err is not nil, the uplink is in the connecting state
// until the response arrives.
func (u *uplink) probe(err error) {
	if err != nil {
		u.SetState(status.UplinkConnecting, err)
	}
	u.RetryNow()
}
