package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync"
	"time"

	"cistern/agent/rollout/upgrade"
)

// Orders for a gateway that runs from the Debian package. update.System explains them.
var (
	// GetUpdateState returns the gateway's package and its last update.
	GetUpdateState = query[*UpdateState](route{pattern: "GET /update", unavailable: upgrade.ErrNoPackage})
	// Client.SendUpdate sends a package to Server.ReceiveUpdate.
	_ = declare(route{pattern: "POST /update", serve: (*Server).serveUpdate})
	// GetFlow returns what flows through the site now, for InstallOrder.Before.
	GetFlow = query[*Flow](route{pattern: "GET /flow", unavailable: upgrade.ErrNoPackage})
	// InstallUpdate begins the trial of the package that was sent. The gateway restarts.
	InstallUpdate = action[InstallOrder](route{pattern: "POST /update/install", unavailable: upgrade.ErrNoPackage})
)

// UpdateState is the package that a gateway runs from, and its last update.
type UpdateState struct {
	upgrade.Package
	Gateway string          `json:"gateway"`
	Last    upgrade.Attempt `json:"last,omitzero"`
	Missing []string        `json:"missing,omitempty"` // conditions for the end of a trial that the gateway does not meet
}

// InstallOrder is the request of InstallUpdate.
type InstallOrder struct {
	Version string `json:"version"`
	Before  *Flow  `json:"before,omitempty"` // what has to flow with the new version; nil for what flows now
}

const (
	// updateStallMax is how long a client may send nothing of an update.
	updateStallMax = 30 * time.Second
	// updateTimeout is for the whole file: a package over a slow uplink.
	updateTimeout = time.Hour
	// lingerMax is how long the server reads on after an error. If it closed the connection with
	// bytes unread, the client would not get the response.
	lingerMax = 5 * time.Second
)

// serveUpdate passes a package on while it arrives.
func (s *Server) serveUpdate(w http.ResponseWriter, r *http.Request) {
	if s.ReceiveUpdate == nil {
		writeJSON(w, http.StatusConflict, errorBody{upgrade.ErrNoPackage.Error()})
		return
	}
	select {
	case s.updates <- struct{}{}:
	default:
		writeJSON(w, http.StatusServiceUnavailable, errorBody{"another update is being received; try again when it has ended"})
		return
	}
	done := sync.OnceFunc(func() { <-s.updates })
	defer done()
	if r.ContentLength > upgrade.BytesMax {
		writeJSON(w, http.StatusRequestEntityTooLarge, errorBody{fmt.Sprintf("the file is too large for an update: %d bytes, and the limit is %d", r.ContentLength, upgrade.BytesMax)})
		return
	}
	control := http.NewResponseController(w)
	_ = control.EnableFullDuplex() // the response may be written before the whole file is read
	ctx, cancel := context.WithTimeout(r.Context(), updateTimeout)
	defer cancel()
	q := r.URL.Query()
	err := s.ReceiveUpdate(ctx, &updateBody{http.MaxBytesReader(w, r.Body, upgrade.BytesMax), control}, q.Get("signature"))
	done() // before the response, since the client may then send the next file at once
	_ = control.SetWriteDeadline(time.Now().Add(writeTimeout))
	if err == nil {
		writeJSON(w, http.StatusOK, struct{}{})
		return
	}
	w.Header().Set("Connection", "close")
	writeJSON(w, http.StatusUnprocessableEntity, errorBody{err.Error()})
	_ = control.Flush()
	_ = control.SetReadDeadline(time.Now().Add(lingerMax))
	_, _ = io.Copy(io.Discard, r.Body)
}

// updateBody reads a request's body. It fails if the client sends nothing for updateStallMax.
type updateBody struct {
	io.Reader
	control *http.ResponseController
}

// Read implements io.Reader.
func (u *updateBody) Read(b []byte) (int, error) {
	_ = u.control.SetReadDeadline(time.Now().Add(updateStallMax))
	n, err := u.Reader.Read(b)
	if errors.Is(err, io.EOF) { // see readOrder
		_ = u.control.SetReadDeadline(time.Time{})
	}
	return n, err
}

// SendUpdate sends a package of size bytes, and returns when the gateway has verified it: see update.System.Receive.
func (c *Client) SendUpdate(ctx context.Context, file io.Reader, size int64, signature string) error {
	q := url.Values{"signature": {signature}}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://cistern/update?"+q.Encode(), file)
	if err != nil {
		return err
	}
	r.ContentLength = size
	r.Header.Set("Expect", "100-continue") // a server that refuses the update does not get the file
	body, err := c.do(r)
	if err != nil {
		return err
	}
	return body.Close()
}
