package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"cistern/agent/api"
)

// ReplayFunc carries out a ReplayRequest, and calls report at least once in ReplayInterval, and before it returns. It returns an
// error without a report if it can't begin. Records that were not sent are no error: see status.ReplayProgress.Problems.
type ReplayFunc func(ctx context.Context, r api.ReplayRequest, report func(api.ReplayProgress)) error

var errReplayStopped = errors.New("the gateway is stopping")

func (s *Server) replay(w http.ResponseWriter, r *http.Request) {
	var request api.ReplayRequest
	if err := readOrder(w, r, &request, api.MaxReplayBytes); err != nil {
		writeError(w, http.StatusBadRequest, fmt.Sprintf("bad request: %v", err))
		return
	}
	if s.Replay == nil {
		http.NotFound(w, r)
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	control, lines, hasBegun := http.NewResponseController(w), json.NewEncoder(w), false
	write := func(line api.ReplayLine) {
		hasBegun = true
		_ = control.SetWriteDeadline(time.Now().Add(transferTimeout))
		if lines.Encode(line) != nil || control.Flush() != nil {
			cancel()
		}
	}
	w.Header().Set("Content-Type", "application/x-ndjson")
	err := s.Replay(ctx, request, func(p api.ReplayProgress) { write(api.ReplayLine{Progress: &p}) })
	if err != nil && ctx.Err() != nil { // or the client has gone, and reads no error
		err = errReplayStopped
	}
	switch {
	case err == nil:
		write(api.ReplayLine{})
	case hasBegun:
		write(api.ReplayLine{Error: err.Error()})
	default:
		writeError(w, http.StatusUnprocessableEntity, err.Error())
	}
}
