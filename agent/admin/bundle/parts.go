package bundle

import (
	"context"
	"fmt"
	"io"
	"log/slog"

	"cistern/agent/config"
	"cistern/agent/host/clock"
)

// HostParts returns the parts of a support bundle that don't need a running gateway, keyed by file name.
func HostParts(c *config.Config, version string) map[string]func(io.Writer) error {
	return map[string]func(io.Writer) error{
		"config.txt": func(w io.Writer) error { _, err := io.WriteString(w, c.Public()); return err },
		"files.txt":  func(w io.Writer) error { return Files(w, c.Gateway.Data) },
		"kernel.txt": Kernel,
		"system.txt": func(w io.Writer) error {
			fmt.Fprintf(w, "cistern %s\nclock: %s\n", version, clock.New(clock.System()).Check())
			return System(w, c.Gateway.Data)
		},
	}
}

// GatewayParts returns the parts of a support bundle that the status server serves.
func GatewayParts(c *config.Config, version string, recent *Log) map[string]func(io.Writer) error {
	parts := HostParts(c, version)
	parts["log.txt"] = func(w io.Writer) error { _, err := recent.WriteTo(w); return err }
	return parts
}

// KeepRecent returns a logger that also writes to recent.
func KeepRecent(log *slog.Logger, recent *Log) *slog.Logger {
	return slog.New(slog.NewMultiHandler(log.Handler(), slog.NewTextHandler(recent, &slog.HandlerOptions{Level: handlerLevel{log.Handler()}})))
}

// handlerLevel reports a handler's current level.
type handlerLevel struct{ slog.Handler }

// Level implements slog.Leveler.
func (l handlerLevel) Level() slog.Level {
	for _, level := range []slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn} {
		if l.Enabled(context.Background(), level) {
			return level
		}
	}
	return slog.LevelError
}
