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
	// maxUpgradeStall is how long an upload may stall before it fails.
	maxUpgradeStall = 30 * time.Second
	// upgradeTimeout applies to the whole upload, which may be a package sent over a slow uplink.
	upgradeTimeout = time.Hour
	// maxLinger is how long the server keeps reading after an error. If it closed the connection with unread
	// bytes, the client would not receive the response.
	maxLinger = 5 * time.Second
)

// serveUpgrade streams an uploaded package to ReceiveUpgrade.
func (s *Server) serveUpgrade(w http.ResponseWriter, r *http.Request) {
	if s.ReceiveUpgrade == nil {
		writeError(w, http.StatusConflict, api.ErrNoPackage.Error())
		return
	}
	select {
	case s.upgrades <- struct{}{}:
	default:
		writeError(w, http.StatusServiceUnavailable, "another upgrade is being received; try again when it has finished")
		return
	}
	done := sync.OnceFunc(func() { <-s.upgrades })
	defer done()
	if r.ContentLength > upgrade.MaxBytes {
		writeError(w, http.StatusRequestEntityTooLarge, fmt.Sprintf("the file is too large for an upgrade: %d bytes, and the limit is %d", r.ContentLength, upgrade.MaxBytes))
		return
	}
	control := http.NewResponseController(w)
	_ = control.EnableFullDuplex() // the response may be written before the whole file is read
	ctx, cancel := context.WithTimeout(r.Context(), upgradeTimeout)
	defer cancel()
	q := r.URL.Query()
	err := s.ReceiveUpgrade(ctx, &upgradeBody{http.MaxBytesReader(w, r.Body, upgrade.MaxBytes), control}, q.Get("signature"))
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

// upgradeBody reads a request's body. It fails if the client sends nothing for maxUpgradeStall.
type upgradeBody struct {
	io.Reader
	control *http.ResponseController
}

// Read implements io.Reader.
func (u *upgradeBody) Read(b []byte) (int, error) {
	_ = u.control.SetReadDeadline(time.Now().Add(maxUpgradeStall))
	n, err := u.Reader.Read(b)
	if errors.Is(err, io.EOF) { // see readRequest
		_ = u.control.SetReadDeadline(time.Time{})
	}
	return n, err
}
