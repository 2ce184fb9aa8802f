package service

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"cistern/agent/config"
	"cistern/agent/install/mosquitto"
	"cistern/agent/streams"
	"cistern/gossip/base/human"
)

// RestoreMosquitto undoes ReplaceMosquitto. If the configuration has changed since, those changes are kept,
// and the gateway runs without Mosquitto's ports so that it still drains its records and stays in its site.
// If Mosquitto fails to start, the gateway remains in its place.
func (s *Service) RestoreMosquitto(ctx context.Context) (*Report, error) {
	r := new(Report)
	var state takeoverRecord
	if err := s.LoadBackup(takeoverState, &state); errors.Is(err, fs.ErrNotExist) || state.IsUndone {
		r.done("Nothing to undo: `cistern import-mosquitto --install` has not replaced a Mosquitto.")
		return r, nil
	} else if err != nil {
		return nil, err
	}
	text, err := ReadFile(s.Dir, config.MainFile)
	if err != nil {
		return nil, err
	}
	remaining, err := state.without(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.ConfigFile(), err)
	}
	backlog, running := s.backlog(ctx)
	if err := s.startMosquitto(ctx, r, running); err != nil {
		return nil, err
	}
	restoresAll := state.RestoresAll && bytes.Equal(text, state.Text)
	if err := s.restoreFiles(r, restoresAll, remaining); err != nil {
		return nil, err
	}
	state.IsUndone = true
	if err := s.SaveBackup(takeoverState, state); err != nil {
		return nil, err
	}
	c, _ := s.Load()
	_ = s.removeData(filepath.Join(c.Gateway.Data, streams.SeedFile))
	s.yieldPorts(&c)
	outlook := "They are sent when it runs with an uplink."
	if s.HasSystemd() && (state.WasRunning || !restoresAll) {
		if err := s.Restart(ctx, 0); err != nil && !errors.Is(err, ErrWaiting) {
			r.step("Start the gateway: %v", err)
		} else {
			r.done("The gateway runs beside it.")
			if c.Uplink.Upstream() != config.UpstreamNone {
				outlook = "It keeps sending them."
			}
		}
	}
	r.done("The gateway's records stay in %s. Backlog: %s. %s", c.Gateway.Data, backlog, outlook)
	r.done("The Mosquitto has the users that it had when it was stopped, and with persistence the retained messages of that time.")
	return r, nil
}

// backlog describes the number of undrained records and reports whether the gateway responded.
func (s *Service) backlog(ctx context.Context) (records string, running bool) {
	if client, err := s.Client(); err == nil {
		if d, err := client.Status(ctx); err == nil {
			return human.Plural(d.BacklogTotal().Records, "record"), true
		}
	}
	return "an unknown number", false
}

// startMosquitto stops the gateway, then starts and enables Mosquitto.
func (s *Service) startMosquitto(ctx context.Context, r *Report, running bool) error {
	u, err := readUnit(s.root, mosquitto.Unit)
	if err != nil {
		return err
	}
	if s.HasSystemd() {
		if err := s.Stop(); err != nil {
			return err
		}
	} else if running {
		r.step("Stop the gateway: this command can't, since systemd is not running.")
	}
	if !s.HasSystemd() || len(u) == 0 {
		if mosquitto.Find(s.Path(mosquitto.ConfigFile)).PID == 0 {
			r.step("Start the Mosquitto as before, for example: `sudo mosquitto -d -c %s`.", mosquitto.ConfigFile)
		}
		_ = s.setEnabled(mosquitto.Unit, true) // for a later boot with systemd
		return nil
	}
	_, _ = s.Systemctl("reset-failed", mosquitto.Unit)
	if _, err := s.Systemctl("enable", "--now", mosquitto.Unit); err != nil {
		_, _ = s.Systemctl("disable", "--now", mosquitto.Unit)
		return errors.Join(fmt.Errorf("the Mosquitto has not started, so the gateway keeps its place: %w", err), s.Restart(ctx, siteWaitTimeout))
	}
	r.done("The Mosquitto runs again, and starts at boot.")
	return nil
}

// restoreFiles restores all files, or else writes a configuration that can run alongside Mosquitto.
func (s *Service) restoreFiles(r *Report, restoresAll bool, remaining []byte) error {
	if restoresAll {
		r.done("The files in %s are as before.", s.Dir)
		return s.Undo(takeoverFiles)
	}
	dir, err := os.OpenRoot(s.Dir)
	if err != nil {
		return err
	}
	defer dir.Close()
	r.done("The Mosquitto's listeners and bridges are removed from %s. The rest stays.", s.ConfigFile())
	return errors.Join(s.writeFiles(dir, []savedFile{{config.MainFile, true, remaining, 0o644, 0, s.gid}}), s.DeleteBackup(takeoverFiles))
}
