package admin

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/agent/api"
	"cistern/bridge/transfer"
	"cistern/gossip/metadata"
)

// RecordTransfer exports stored records, and imports those of another gateway.
type RecordTransfer interface {
	Export(ctx context.Context, q transfer.Query, emit func(*transfer.Fragment) error) error
	Import(ctx context.Context, c transfer.Chunk) (transfer.ImportResult, error)
}

const (
	// transferTimeout applies to each fragment of an export or chunk of an import. It is long because the
	// client may be writing a whole file to a slow USB stick in the meantime.
	transferTimeout = 5 * time.Minute
	// maxChunkHeaderBytes is the maximum size of a chunk without its batches.
	maxChunkHeaderBytes = 16 << 10
)

// export writes the records that match the query.
func (s *Server) export(w http.ResponseWriter, r *http.Request) {
	var q transfer.Query
	if err := decodeStrictly(strings.NewReader(r.URL.Query().Get("q")), &q); err != nil {
		writeError(w, http.StatusBadRequest, fmt.Sprintf("bad query: q must be a JSON object: %v", err))
		return
	}
	w.Header().Set("Content-Type", api.MessagePackType)
	control, out := http.NewResponseController(w), msgpack.NewEncoder(w)
	last := api.ExportMessage{Ended: true}
	err := s.Transfer.Export(r.Context(), q, func(p *transfer.Fragment) error {
		_ = control.SetWriteDeadline(time.Now().Add(transferTimeout))
		return out.Encode(api.ExportMessage{Fragment: p})
	})
	if err != nil {
		last.Problem = err.Error()
	}
	_ = out.Encode(last) // fails only if the client has disconnected
}

// importChunk stores a chunk and responds once its records are acknowledged. Only one chunk is in memory at a
// time.
func (s *Server) importChunk(w http.ResponseWriter, r *http.Request) {
	select {
	case s.imports <- struct{}{}:
		defer func() { <-s.imports }()
	case <-r.Context().Done():
		return
	}
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Now().Add(transferTimeout))
	_ = control.SetWriteDeadline(time.Now().Add(2 * transferTimeout))
	var c transfer.Chunk
	if err := msgpack.NewDecoder(http.MaxBytesReader(w, r.Body, metadata.MaxLargeBatchBytes+maxChunkHeaderBytes)).Decode(&c); err != nil {
		writeError(w, http.StatusBadRequest, fmt.Sprintf("bad chunk: %v", err))
		return
	}
	_ = control.SetReadDeadline(time.Time{}) // see readRequest
	t, err := s.Transfer.Import(r.Context(), c)
	if err != nil {
		writeError(w, http.StatusUnprocessableEntity, err.Error())
		return
	}
	writeJSON(w, http.StatusOK, t)
}
