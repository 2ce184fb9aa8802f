package main

import (
	"log/slog"
	"os"
	"strings"

	"cistern/agent"
	"cistern/agent/config"
	"cistern/agent/settings"
)

// reloader reads the configuration again after each SIGHUP.
type reloader struct {
	hangups <-chan os.Signal
	gateway *gatewayFlags
	folder  *settings.Folder
	running config.Config // with which the gateway was started
	level   *slog.LevelVar
	log     *slog.Logger
}

// run reloads until the channel is closed.
func (r *reloader) run() {
	for range r.hangups {
		r.reload()
	}
}

// reload applies the changes that need no restart, and logs the keys of the others. A configuration
// with errors changes nothing.
func (r *reloader) reload() {
	if r.gateway.config == "" && r.folder.State().InEffect() == nil {
		r.log.Info("SIGHUP ignored: the gateway runs without a configuration file")
		return
	}
	next, err := r.gateway.load()
	if err == nil {
		next, err = r.folder.Reload(next)
	}
	if err == nil {
		_, err = agent.Check(next) // `cistern status` shows the warnings
	}
	if err != nil {
		for _, line := range strings.Split(err.Error(), "\n") {
			r.log.Error("SIGHUP: the configuration has errors; nothing was changed", "error", line)
		}
		return
	}
	setLevel(r.level, next.Log.Level)
	var later []string
	for _, key := range r.running.Changes(&next) {
		if key != "log.level" && !r.running.IsReadAgain(key, &next) {
			later = append(later, key)
		}
	}
	r.log.Info("SIGHUP: log level, users and client certificates were read again", "level", next.Log.Level)
	if len(later) > 0 {
		r.log.Warn("SIGHUP: these changes need a restart", "keys", strings.Join(later, ", "))
	}
}

// setLevel sets the log level to a name that was checked before.
func setLevel(v *slog.LevelVar, name string) {
	var level slog.Level
	_ = level.UnmarshalText([]byte(name))
	v.Set(level)
}
