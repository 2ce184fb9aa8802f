package site

import (
	"context"
	"net"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/site/invite"
	"cistern/gossip/base/fault"
)

// invite handles an api.Invite request.
func (s *ReplicatedSite) invite(_ context.Context, req api.Invitation) (api.Invitation, error) {
	if s.removal.isRemoved() {
		return api.Invitation{}, fault.Conflict.Errorf("this gateway was removed from the site: ask another one")
	}
	code, err := s.invitations.Open(req.TTL)
	return api.Invitation{Code: code.Text()}, err
}

// offer implements invite.Host.Offer.
func (s *ReplicatedSite) offer() (o *invite.Offer, err error) {
	c := s.config
	o = &invite.Offer{Site: c.Gateway.Site, SiteID: s.ID(), Members: s.Members(), Gateways: map[string]string{}}
	for _, m := range s.Gossip.Members() {
		if m.State.Present() {
			o.Gateways[m.Name] = m.Addr
		}
	}
	if committed := s.cfg.SiteConfig.State().Current; committed != nil {
		o.Revision = committed.Revision
	}
	if o.Config, o.Files, err = c.Shared(); err != nil {
		return nil, err
	}
	return o, nil
}

// auditInvited records that a joining gateway is fetching the site's key and files.
func (s *ReplicatedSite) auditInvited(to net.Addr) {
	from, _, _ := net.SplitHostPort(to.String())
	s.cfg.Audit.Add(audit.Record{Via: audit.ViaSitePort, Who: "holder of an invitation", From: from, Action: "site.invite.fetch", Result: audit.Started})
}
