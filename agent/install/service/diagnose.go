package service

import (
	"errors"
	"strings"

	"cistern/agent"
	"cistern/agent/host/privdrop"
)

// FindObstacle returns the reason why the service could not start now, or nil. It needs root, or the service's user.
func (s *Service) FindObstacle() error {
	c, err := privdrop.AsRoot(s.Load)
	if err != nil {
		return err
	}
	if _, errs := s.Check(c); len(errs) > 0 {
		return Obstacles(errs)
	}
	return s.AsUser(func() error { _, err := agent.Check(c); return err })
}

// Failure returns the reason and the hint that the gateway has reported when it last ended. err is nil if it has not failed.
// Any user may call it.
func (s *Service) Failure() (hint string, err error) {
	state := s.State(Unit)
	if !state.HasEnded || state.Reason == "" {
		return "", nil
	}
	reason, hint, _ := strings.Cut(strings.TrimPrefix(state.Reason, "cistern: "), "\nhint: ")
	return hint, errors.New(reason)
}
