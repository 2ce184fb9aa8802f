package api

import (
	"bytes"
	"context"
	"io"
	"net/http"
)

// handleBundle adds the parts of a support bundle.
func (s *Server) handleBundle(mux *http.ServeMux, clients audience) {
	for name, get := range s.Bundle {
		mux.Handle("GET /bundle/"+name, s.auditExport(clients, "bundle", withWriteDeadline(func(w http.ResponseWriter, _ *http.Request) {
			var b bytes.Buffer
			if err := get(&b); err != nil {
				writeJSON(w, http.StatusInternalServerError, errorBody{err.Error()})
				return
			}
			_, _ = b.WriteTo(w) // fails only if the client has gone
		})))
	}
}

// Copy writes the answer of a path, such as /metrics, to w.
func (c *Client) Copy(ctx context.Context, path string, w io.Writer) error {
	body, err := c.get(ctx, path)
	if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.Copy(w, body)
	return err
}
