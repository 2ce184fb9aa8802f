package admin

import (
	"bytes"
	"net/http"
)

// handleBundle registers a handler for each part of a support bundle.
func (s *Server) handleBundle(mux *http.ServeMux, clients audience) {
	for name, get := range s.Bundle {
		mux.Handle("GET /bundle/"+name, s.auditExport(clients, "bundle", withWriteDeadline(func(w http.ResponseWriter, _ *http.Request) {
			var b bytes.Buffer
			if err := get(&b); err != nil {
				writeError(w, http.StatusInternalServerError, err.Error())
				return
			}
			_, _ = b.WriteTo(w) // fails only if the client has disconnected
		})))
	}
}
