package quorum

import (
	"context"
	"io"
	"log/slog"

	"cistern/gossip/retry"

	"github.com/hashicorp/go-hclog"
)

// raftLog writes the raft library's messages to the log.
type raftLog struct {
	to     *slog.Logger
	recent retry.LogLimit // by message: a gateway that is away for a week must not fill the flash with failed heartbeats
}

func newRaftLog(to *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard, Level: hclog.Off})
	l.RegisterSink(&raftLog{to: to})
	return l
}

// Accept implements hclog.SinkAdapter. It lowers the levels: raft's errors are
// mostly about peers that are away, which gossip reports already.
func (l *raftLog) Accept(_ string, level hclog.Level, msg string, args ...any) {
	to := slog.LevelDebug
	switch level {
	case hclog.Error:
		to = slog.LevelWarn
	case hclog.Warn:
		to = slog.LevelInfo
	}
	if to > slog.LevelDebug && !l.recent.Allows(msg) {
		to = slog.LevelDebug
	}
	if l.to.Enabled(context.Background(), to) {
		l.to.Log(context.Background(), to, "raft: "+msg, args...)
	}
}
