package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"cistern/agent/api"
	"cistern/agent/rollout/upgrade"
)

const (
	// maxUpdateStall is how long an upload may stall before it fails.
	maxUpdateStall = 30 * time.Second
	// updateTimeout applies to the whole upload, which may be a package sent over a slow uplink.
	updateTimeout = time.Hour
	// maxLinger is how long the server keeps reading after an error. If it closed the connection with unread
	// bytes, the client would not receive the response.
	maxLinger = 5 * time.Second
)

// serveUpdate streams an uploaded package to ReceiveUpdate.
func (s *Server) serveUpdate(w http.ResponseWriter, r *http.Request) {
	if s.ReceiveUpdate == nil {
		writeError(w, http.StatusConflict, api.ErrNoPackage.Error())
		return
	}
	select {
	case s.updates <- struct{}{}:
	default:
		writeError(w, http.StatusServiceUnavailable, "another upgrade is being received; try again when it has finished")
		return
	}
	done := sync.OnceFunc(func() { <-s.updates })
	defer done()
	if r.ContentLength > upgrade.MaxBytes {
		writeError(w, http.StatusRequestEntityTooLarge, fmt.Sprintf("the file is too large for an upgrade: %d bytes, and the limit is %d", r.ContentLength, upgrade.MaxBytes))
		return
	}
	control := http.NewResponseController(w)
	_ = control.EnableFullDuplex() // the response may be written before the whole file is read
	ctx, cancel := context.WithTimeout(r.Context(), updateTimeout)
	defer cancel()
	q := r.URL.Query()
	err := s.ReceiveUpdate(ctx, &updateBody{http.MaxBytesReader(w, r.Body, upgrade.MaxBytes), control}, q.Get("signature"))
	done() // before responding, because the client may send the next file immediately
	_ = control.SetWriteDeadline(time.Now().Add(api.WriteTimeout))
	if err == nil {
		writeJSON(w, http.StatusOK, struct{}{})
		return
	}
	w.Header().Set("Connection", "close")
	writeError(w, http.StatusUnprocessableEntity, err.Error())
	_ = control.Flush()
	_ = control.SetReadDeadline(time.Now().Add(maxLinger))
	_, _ = io.Copy(io.Discard, r.Body)
}

// updateBody reads a request's body. It fails if the client sends nothing for maxUpdateStall.
type updateBody struct {
	io.Reader
	control *http.ResponseController
}

// Read implements io.Reader.
func (u *updateBody) Read(b []byte) (int, error) {
	_ = u.control.SetReadDeadline(time.Now().Add(maxUpdateStall))
	n, err := u.Reader.Read(b)
	if errors.Is(err, io.EOF) { // see readOrder
		_ = u.control.SetReadDeadline(time.Time{})
	}
	return n, err
}
