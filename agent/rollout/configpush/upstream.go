package configpush

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/agent/uplink/sender"
	"cistern/bridge/auth/operator"
	"cistern/bridge/downlink"
	"cistern/gossip/base/retry"
	"cistern/gossip/transport/sitekey"
)

// UpstreamCommand sets the site and revision of an admin request, signs it with the operator's key, and
// encrypts it with the site's key. The caller sends the returned command to the upstream cluster.
//
// The revision is a Unix time. UpstreamCommand waits up to a second for that time, so that the next change
// gets a higher one.
func UpstreamCommand(ctx context.Context, o *siteconfig.ChangeRequest, site string, by *operator.Key, siteKey sitekey.Key) (*sender.Command, error) {
	o.Site = site
	o.Revision = time.Now().Unix() + 1
	if err := retry.Sleep(ctx, time.Until(time.Unix(o.Revision, 0))); err != nil {
		return nil, err
	}
	sealed, err := o.Seal(by, siteKey)
	if err != nil {
		return nil, err
	}
	return &sender.Command{ID: sender.NewID(), Topic: downlink.RequestPrefix + siteconfig.ChangeRequestTopic, Payload: sealed, QoS: 1}, nil
}

// ErrBadResponse means that a delivery receipt does not contain the outcome of a change.
var ErrBadResponse = errors.New("the site's response can't be read")

// UpstreamOutcome returns the outcome in the delivery receipt of an [UpstreamCommand], or [ErrBadResponse].
func UpstreamOutcome(r *downlink.Receipt) (outcome configdata.Outcome, err error) {
	if err := json.Unmarshal(r.Response, &outcome); err != nil {
		return outcome, ErrBadResponse
	}
	return outcome, nil
}
