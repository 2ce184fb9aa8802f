package admin

import (
	"bytes"
	"net/http"

	"cistern/agent/api"
)

// bundlePart serves one part of a support bundle.
func (s *Server) bundlePart(w http.ResponseWriter, r *http.Request) {
	get, ok := s.Bundle[r.PathValue("part")]
	if !ok {
		api.NotFound(w, r)
		return
	}
	var b bytes.Buffer
	if err := get(&b); err != nil {
		api.WriteError(w, r, err)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = b.WriteTo(w) // fails only if the client has disconnected
}
