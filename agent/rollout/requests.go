package rollout

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"

	"cistern/agent/admin/audit"
	"cistern/agent/config/configdata"
	"cistern/agent/config/siteconfig"
	"cistern/bridge/auth/operator"
	"cistern/bridge/auth/userlist"
	"cistern/bridge/downlink"
	"cistern/gossip/transport/sitekey"
)

// Respond implements downlink.Config.HandleRequest. The response is a [configdata.Response]. An error gives the reason for
// rejecting the request. A repeated request has no effect.
func (s *SiteConfig) Respond(ctx context.Context, topic string, sealed []byte) ([]byte, error) {
	record := &audit.Record{Via: audit.ViaUpstream, Who: audit.Anonymous, Result: audit.Denied}
	var handle func(context.Context, []byte, *audit.Record) (configdata.Response, error)
	switch topic {
	case downlink.RequestPrefix + siteconfig.ChangeRequestTopic:
		record.Action, handle = "config.propose", s.changeConfig
	case downlink.RequestPrefix + userlist.RequestTopic:
		record.Action, handle = "users", s.changeUsers
	default:
		return nil, errors.New("the gateway knows no such request")
	}
	var response configdata.Response
	plain, err := s.decrypt(sealed)
	if err == nil {
		response, err = handle(ctx, plain, record)
	}
	if errors.Is(err, downlink.ErrNotNow) { // the attempt that ends the request is audited
		return nil, err
	}
	if record.Result == audit.Failed && ctx.Err() != nil {
		record.Result = audit.Started // the gateway is stopping, and the request will be redelivered
	}
	s.gateway.Audit.Add(*record)
	if err != nil {
		return nil, err
	}
	return json.Marshal(response)
}

// decrypt opens a request with one of the site's keys.
func (s *SiteConfig) decrypt(sealed []byte) ([]byte, error) {
	if len(s.operators) == 0 {
		return nil, errors.New("the site accepts no changes through Kafka: it has no operators in [site]")
	}
	keys, err := sitekey.LoadAll(s.gateway.Config.Site.KeyFile)
	if err != nil {
		return nil, err
	}
	for _, k := range keys {
		if plain, ok := k.Open(sealed); ok {
			return plain, nil
		}
	}
	return nil, errors.New("it is not encrypted with a key of this site: check --site and --key-file")
}

// checkNotInFuture returns an error for a revision that would block all changes until its time.
func (s *SiteConfig) checkNotInFuture(revision int64) error {
	if now, known := s.gateway.Time.ReliableTime(); known && operator.CheckRevision(uint64(revision), now) != nil {
		return errors.New("it was signed in the future: correct the workstation's clock")
	}
	return nil
}

// keyRestarted is the table key for [Gateway.Restarted], which only the gateway that started the site knows. The key is
// part of the on-disk format.
const keyRestarted = "restarted"

// reasonBeforeRestart is why a site rejects a request that was meant for its previous disk. Its empty tables would otherwise
// accept a replay of any old one, such as a password or an ACL from before a revocation.
const reasonBeforeRestart = "the site was started again with a card that was made later, and has what its directory had then"

// restarted returns the site's Gateway.Restarted as a revision, or 0.
func (s *SiteConfig) restarted() int64 {
	value, _ := s.table.Get(keyRestarted)
	stored, _ := strconv.ParseInt(string(value), 10, 64) // 0 if there is none
	return max(stored, s.gateway.Restarted.Unix())
}

// shareRestarted stores Gateway.Restarted for the gateways that join the site later.
func (s *SiteConfig) shareRestarted(ctx context.Context) error {
	if _, isStored := s.table.Get(keyRestarted); isStored || s.gateway.Restarted.IsZero() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.table.Timeout(reportTimeout))
	defer cancel()
	return s.table.Put(ctx, keyRestarted, fmt.Append(nil, s.gateway.Restarted.Unix()))
}
