package admin

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/fault"
)

// replayWriteTimeout applies to each line of progress. It is long because a failed write cancels the replay.
const replayWriteTimeout = 5 * time.Minute

// ReplayFunc executes a ReplayRequest. It calls report at least once per ReplayInterval, and once more before
// it returns. If the replay can't start, it returns an error without calling report. Records that could not
// be sent are not an error; see status.ReplayProgress.Problems.
type ReplayFunc func(ctx context.Context, r api.ReplayRequest, report func(api.ReplayProgress)) error

var errReplayStopped = errors.New("the gateway is stopping")

func (s *Server) replay(w http.ResponseWriter, r *http.Request) {
	var request api.ReplayRequest
	if err := readRequest(w, r, &request, api.MaxReplayBytes); err != nil {
		api.WriteError(w, r, fault.Invalid.Errorf("bad request: %v", err))
		return
	}
	if s.Replay == nil {
		api.NotFound(w, r)
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	control := http.NewResponseController(w)
	lines := json.NewEncoder(w)
	started := false
	write := func(line api.ReplayLine) {
		started = true
		_ = control.SetWriteDeadline(time.Now().Add(replayWriteTimeout))
		if lines.Encode(line) != nil || control.Flush() != nil {
			cancel()
		}
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	err := s.Replay(ctx, request, func(p api.ReplayProgress) { write(api.ReplayLine{Progress: &p}) })
	if err != nil && ctx.Err() != nil { // or the client has disconnected, in which case nobody reads the error
		err = errReplayStopped
	}
	switch {
	case err == nil:
		write(api.ReplayLine{})
	case started:
		write(api.ReplayLine{Error: api.DescribeError(r, err)})
	default:
		api.WriteError(w, r, err)
	}
}
