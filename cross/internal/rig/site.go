package rig

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
)

// Site consists of one or more gateways, the upstream, and the uplink between them.
type Site struct {
	Gateway  *Gateway   // the first gateway, or the only one
	Gateways []*Gateway // all gateways
	Upstream *Upstream
	Uplink   *Uplink
	dir      string
	join     []string // gossip addresses listed in every gateway's local config
	oneHost  bool     // all gateways listen on 127.0.0.1
}

// Binaries holds the paths of the two binaries that a site runs.
type Binaries struct{ Cistern, Upstream string }

// BuildBinaries compiles both binaries into dir.
func BuildBinaries(ctx context.Context, dir string) (Binaries, error) {
	err := Build(ctx, root(), dir, "cistern/agent/cistern", "cistern/cross/internal/fakekafka/standin")
	return Binaries{filepath.Join(dir, "cistern"), filepath.Join(dir, "standin")}, err
}

// root returns the root directory of the main module. Tests run in their own package directories.
func root() string {
	_, file, _, ok := runtime.Caller(0)
	if ok && filepath.IsAbs(file) {
		return filepath.Join(filepath.Dir(file), "../../..")
	}
	return "." // -trimpath removes the path; the demo runs in the root directory
}

// StartSite starts an upstream, an uplink and one gateway. data is the gateway's data directory; if it is
// empty, a temporary one is used. more is TOML to append to the gateway's local config. The changes are applied
// to the gateway before it starts.
func StartSite(ctx context.Context, p Binaries, data, more string, changes ...func(*Gateway) error) (*Site, error) {
	s := &Site{}
	if err := s.startOne(ctx, p, data, more, changes...); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

func (s *Site) startOne(ctx context.Context, p Binaries, data, more string, changes ...func(*Gateway) error) error {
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
	for _, change := range changes {
		if err := change(s.Gateway); err != nil {
			return err
		}
	}
	if err := s.Gateway.Start(ctx); err != nil {
		return fmt.Errorf("starting the gateway: %w", err)
	}
	return nil
}

// startUpstream starts the upstream and the uplink to it.
func (s *Site) startUpstream(p Binaries) (err error) {
	if s.dir, err = os.MkdirTemp("", "cistern-"); err != nil {
		return err
	}
	if s.Uplink, err = NewUplink(); err != nil {
		return err
	}
	s.Upstream = NewUpstream(p.Upstream, filepath.Join(s.dir, "upstream"), s.Uplink.Address())
	if err = s.Upstream.Start(); err != nil {
		return err
	}
	s.Uplink.Restore(s.Upstream.Address())
	return nil
}

// Close kills all processes and removes all directories.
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
