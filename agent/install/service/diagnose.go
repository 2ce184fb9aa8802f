package service

import (
	"errors"
	"strings"

	"cistern/agent/check"
	"cistern/agent/host/privdrop"
)

// Diagnose returns the reason the service could not start right now, or nil. It must be called as root or
// as the service user.
func (s *Service) Diagnose() error {
	c, err := privdrop.AsRoot(s.Load)
	if err != nil {
		return err
	}
	if _, errs := s.Check(c); len(errs) > 0 {
		return StartErrors(errs)
	}
	return s.AsUser(func() error { _, err := check.Config(c); return err })
}

// Failure returns the hint and error that the gateway reported when it last exited. err is nil if it has not
// failed. Any user may call it.
func (s *Service) Failure() (hint string, err error) {
	state := s.State(Unit)
	if !state.Exited || state.Reason == "" {
		return "", nil
	}
	reason, hint, _ := strings.Cut(strings.TrimPrefix(state.Reason, "cistern: "), "\nhint: ")
	return hint, errors.New(reason)
}
