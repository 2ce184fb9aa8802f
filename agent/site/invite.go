package site

import (
	"context"

	"cistern/agent/api"
	"cistern/agent/site/invite"
	"cistern/gossip/base/fault"
)

// invite handles an api.Invite request.
func (s *Site) invite(_ context.Context, req api.Invitation) (api.Invitation, error) {
	if s.removal.isRemoved() {
		return api.Invitation{}, fault.Conflict.Errorf("this gateway was removed from the site: ask another one")
	}
	code, err := s.invitations.Open(req.TTL)
	return api.Invitation{Code: code.Text()}, err
}

// offer implements invite.Host.Offer.
func (s *Site) offer() (o *invite.Offer, err error) {
	c := s.config
	o = &invite.Offer{Site: c.Gateway.Site, SiteID: s.ID(), Members: s.Members(), Gateways: map[string]string{}}
	for _, m := range s.Gossip.Members() {
		if m.State.Present() {
			o.Gateways[m.Name] = m.Addr
		}
	}
	o.Revision = s.cfg.Revision()
	if o.Config, o.Files, err = c.Shared(); err != nil {
		return nil, err
	}
	return o, nil
}
