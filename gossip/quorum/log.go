package quorum

import (
	"io"
	"log/slog"

	"cistern/gossip/base/retry"

	"github.com/hashicorp/go-hclog"
)

// raftLog writes the raft library's messages to the log.
type raftLog struct {
	to      *slog.Logger
	limiter *retry.LogLimiter // by message: a gateway that is away for a week must not fill the flash with failed heartbeats
}

func newRaftLog(to *slog.Logger) hclog.Logger {
	l := hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: io.Discard, Level: hclog.Off})
	l.RegisterSink(&raftLog{to: to, limiter: retry.NewLogLimiter(to)})
	return l
}

// Accept implements hclog.SinkAdapter. It lowers the levels: raft's errors are
// mostly about peers that are away, which gossip reports already.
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
