package rig

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
)

// Site is one or more gateways, the centre, and the uplink between them.
type Site struct {
	Gateway  *Gateway   // the first, or the only one
	Gateways []*Gateway // all
	Upstream *Upstream
	Uplink   *Uplink
	dir      string
	join     []string // gossip addresses that every gateway has in its configuration
}

// Programs has the paths of the two binaries that a site runs.
type Programs struct{ Cistern, Upstream string }

// BuildPrograms compiles both programs into dir.
func BuildPrograms(ctx context.Context, dir string) (Programs, error) {
	err := Build(ctx, root(), dir, "cistern/agent/cistern", "cistern/cross/internal/fakekafka/standin")
	return Programs{filepath.Join(dir, "cistern"), filepath.Join(dir, "standin")}, err
}

// root returns the folder of the main module. Tests run in their own folders.
func root() string {
	_, file, _, ok := runtime.Caller(0)
	if ok && filepath.IsAbs(file) {
		return filepath.Join(filepath.Dir(file), "../../..")
	}
	return "." // with -trimpath there is no path; the demo runs in the root folder
}

// StartSite starts a centre, an uplink and one gateway. data is the gateway's data
// folder; if empty, a temporary one. more is TOML for its configuration.
func StartSite(ctx context.Context, p Programs, data, more string) (*Site, error) {
	s := &Site{}
	if err := s.startOne(ctx, p, data, more); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

func (s *Site) startOne(ctx context.Context, p Programs, data, more string) error {
	if err := s.startUpstream(p); err != nil {
		return err
	}
	if data == "" {
		data = filepath.Join(s.dir, "data")
	}
	var err error
	if s.Gateway, err = NewGateway(p.Cistern, s.dir, data, s.Uplink.Address(), more); err != nil {
		return err
	}
	s.Gateways = []*Gateway{s.Gateway}
	if err := s.Gateway.Start(ctx); err != nil {
		return fmt.Errorf("starting the gateway: %w", err)
	}
	return nil
}

// startUpstream starts the centre and the uplink to it.
func (s *Site) startUpstream(p Programs) (err error) {
	if s.dir, err = os.MkdirTemp("", "cistern-"); err != nil {
		return err
	}
	if s.Uplink, err = NewUplink(); err != nil {
		return err
	}
	s.Upstream = NewUpstream(p.Upstream, filepath.Join(s.dir, "centre"), s.Uplink.Address())
	if err = s.Upstream.Start(); err != nil {
		return err
	}
	s.Uplink.Restore(s.Upstream.Address())
	return nil
}

// Close kills all processes and removes all folders.
func (s *Site) Close() {
	for _, g := range s.Gateways {
		g.Kill()
	}
	if s.Uplink != nil {
		s.Uplink.Close()
	}
	if s.Upstream != nil {
		s.Upstream.Kill()
	}
	_ = os.RemoveAll(s.dir)
}
