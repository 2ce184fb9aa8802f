package site

import (
	"context"
	"fmt"
	"path/filepath"

	"cistern/agent/admin"
	"cistern/agent/api"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/fault"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// HandleRequests registers the handlers for the site's admin requests with server, and has it serve the site
// port.
func (s *ReplicatedSite) HandleRequests(server *admin.Server) {
	operators := &operator.Authenticator{Keys: s.config.Site.OperatorKeys(), File: filepath.Join(s.config.Gateway.Data, "operator")}
	server.Remote = s.Port.Listener(api.Protocol)
	server.AdmitOperator = operators.Admit
	server.Identify = operators.Identify
	api.Evacuate.Handle(server, s.Evacuate)
	api.RemoveMember.Handle(server, s.RemoveMember)
	api.Promote.Handle(server, s.Promote)
	api.Elect.Handle(server, s.Elect)
	api.Invite.Handle(server, s.invite)
}

func (s *ReplicatedSite) member(name string) (metadata.Member, error) {
	m, ok := s.Quorum.Image().Member(name)
	if !ok {
		return m, fmt.Errorf("%q: %w; `cistern site` lists them", name, metadata.ErrUnknownMember)
	}
	return m, nil
}

// Evacuate handles an api.Evacuate request.
func (s *ReplicatedSite) Evacuate(ctx context.Context, req api.MemberRequest) error {
	m, err := s.member(req.Name)
	if err != nil {
		return err
	}
	_, err = s.Submit(ctx, metadata.Change{Evacuate: &metadata.Evacuate{Node: m.ID, On: req.On}})
	return err
}

// RemoveMember handles an api.RemoveMember request.
func (s *ReplicatedSite) RemoveMember(ctx context.Context, req api.MemberRequest) error {
	m, err := s.member(req.Name)
	if err != nil {
		return err
	}
	if m.Name == s.onlyVoter() {
		return fault.Conflict.Errorf("%s is the only voter of the site: stop it, and run `cistern site remove %s` on its standby", m.Name, m.Name)
	}
	_, err = s.Submit(ctx, metadata.Change{RemoveMember: &metadata.RemoveMember{Node: m.ID}})
	return err
}

// createStream returns the metadata change that adds a stream.
func createStream(c metadata.StreamConfig) metadata.Change {
	return metadata.Change{PutStream: &metadata.PutStream{Config: c}}
}

// alterStream returns the metadata change that replaces a stream's options with c.
func alterStream(c metadata.StreamConfig) metadata.Change {
	return metadata.Change{PutStream: &metadata.PutStream{Config: c, Alter: true}}
}

// ApplyStreams applies this gateway's config for some streams to the site, and returns the names of the streams that changed.
// options names those streams, each with the options that the site config has changed or sets.
//
// It stops at the first error from [ReplicatedSite.Submit], which is metadata.ErrNotAllowed if the site rejects the options.
func (s *ReplicatedSite) ApplyStreams(ctx context.Context, options map[string][]string) (changed []string, err error) {
	return s.applyStreams(ctx, func(own, was metadata.StreamConfig) metadata.StreamConfig {
		if named, isAltered := options[was.Name]; isAltered {
			return shortenOnly(named, own, was)
		}
		return was
	}, s.Submit)
}

// shortenOnly returns own, but only the named options may keep records for less time than was does. The others come from
// this gateway's local config, and an operator who changes something else has not seen them.
func shortenOnly(options []string, own, was metadata.StreamConfig) metadata.StreamConfig {
	next := own.WithLongerRetention(was)
	for _, option := range options {
		switch option {
		case "retention":
			next.RetentionTime = own.RetentionTime
		case "retention_bytes":
			next.RetentionBytes = own.RetentionBytes
		case "drop_undrained":
			next.DropUndrained = own.DropUndrained
		case "when_full":
			next.WhenFull = own.WhenFull
		}
	}
	return next
}

// ReloadStreams applies the live options of the streams after a reload. A longer retention holds here at once. A shorter one needs
// ApplyStreams: see [Core.EffectiveConfig]. New streams are created in the background, once the site has a majority. Errors come
// from the store.
func (s *ReplicatedSite) ReloadStreams(context.Context) error {
	if streams := s.configDiffs(); len(streams) > 0 && !s.mayRollBack() {
		s.log.Warn("the site keeps its own options for these streams; change them with `cistern config set`", "streams", streams)
	}
	image := s.Image()
	for _, c := range s.newStreams(image) {
		if _, result := controller.Apply(image, image.Index+1, createStream(c)); result.Err() != nil { // see CheckStream
			s.log.Warn("the site can't create a stream, and the routes don't change while they name it", "stream", c.Name, "error", result.Err())
		}
	}
	chans.Wake(s.reloaded)
	return s.Replicas.Reapply()
}

// CheckStream returns an error if the site would reject c as the new options of a stream.
func (s *ReplicatedSite) CheckStream(c metadata.StreamConfig) error {
	image := s.Image()
	_, result := controller.Apply(image, image.Index+1, alterStream(c)) // it works on a clone, so nothing changes
	return result.Err()
}
