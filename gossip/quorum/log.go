package quorum

import (
	"io"
	"log/slog"

	"cistern/gossip/base/loglimit"

	"github.com/hashicorp/go-hclog"
)

// raftLog forwards the raft library's log messages to a slog.Logger.
type raftLog struct {
	to      *slog.Logger
	limiter *loglimit.Logger // keyed by message, so that a peer that is down for a week does not fill the disk with failed heartbeats
}

func newRaftLog(to *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard, Level: hclog.Off})
	l.RegisterSink(&raftLog{to: to, limiter: loglimit.New(to)})
	return l
}

// Accept implements hclog.SinkAdapter. It lowers the level of each message, because raft's errors are mostly
// about unreachable peers, which gossip already reports.
func (l *raftLog) Accept(_ string, level hclog.Level, msg string, args ...any) {
	switch level {
	case hclog.Error:
		l.limiter.Log(msg, slog.LevelWarn, "raft: "+msg, args...)
	case hclog.Warn:
		l.limiter.Log(msg, slog.LevelInfo, "raft: "+msg, args...)
	default:
		l.to.Debug("raft: "+msg, args...)
	}
}
