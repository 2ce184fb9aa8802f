package api

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/export"
	"cistern/gossip/metadata"
)

// Orders for exports and imports.
var (
	// MoveExported lets the drain leave out records that were exported.
	MoveExported = order[export.MoveOrder, export.MoveResult](route{pattern: "POST /export/move"})
	// Client.Export and Client.Import call Server.Transfer.
	_ = declare(route{pattern: "GET /export", serve: (*Server).export, audit: asExport})
	_ = declare(route{pattern: "POST /import", serve: (*Server).importChunk, betweenGateways: true, audit: inParts})
)

// RecordTransfer exports stored records, and imports those of another gateway.
type RecordTransfer interface {
	Export(ctx context.Context, q export.Query, give func(*export.Piece) error) error
	export.Importer
}

const (
	// transferTimeout is for one piece of an export or import. The client may write a whole file to a
	// slow USB stick meanwhile.
	transferTimeout = 5 * time.Minute
	// chunkHeadMax is the maximum size of a chunk without its batches.
	chunkHeadMax = 16 << 10
)

// exported is one message of an export.
type exported struct {
	Piece   *export.Piece // nil in the last message
	Ended   bool          // this is the last message
	Problem string        // error that ended the export; "" if it is complete
}

// export writes the records that match the query.
func (s *Server) export(w http.ResponseWriter, r *http.Request) {
	var q export.Query
	if err := json.Unmarshal([]byte(r.URL.Query().Get("q")), &q); err != nil {
		writeJSON(w, http.StatusBadRequest, errorBody{fmt.Sprintf("bad query: %v", err)})
		return
	}
	control, out := http.NewResponseController(w), msgpack.NewEncoder(w)
	last := exported{Ended: true}
	err := s.Transfer.Export(r.Context(), q, func(p *export.Piece) error {
		_ = control.SetWriteDeadline(time.Now().Add(transferTimeout))
		return out.Encode(exported{Piece: p})
	})
	if err != nil {
		last.Problem = err.Error()
	}
	_ = out.Encode(last) // fails only if the client has gone
}

// importChunk stores a chunk, and answers when its records are confirmed. Only one chunk is in
// memory at a time.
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
	var c export.Chunk
	if err := msgpack.NewDecoder(http.MaxBytesReader(w, r.Body, metadata.LargeBatchBytesMax+chunkHeadMax)).Decode(&c); err != nil {
		writeJSON(w, http.StatusBadRequest, errorBody{fmt.Sprintf("bad chunk: %v", err)})
		return
	}
	_ = control.SetReadDeadline(time.Time{}) // see readOrder
	t, err := s.Transfer.Import(r.Context(), c)
	if err != nil {
		writeJSON(w, http.StatusUnprocessableEntity, errorBody{err.Error()})
		return
	}
	writeJSON(w, http.StatusOK, t)
}

// Export implements export.Source.
func (c *Client) Export(ctx context.Context, q export.Query, give func(*export.Piece) error) error {
	text, err := json.Marshal(q)
	if err != nil {
		return err
	}
	body, err := c.get(ctx, "/export?q="+url.QueryEscape(string(text)))
	if err != nil {
		return err
	}
	defer body.Close()
	in := msgpack.NewDecoder(bufio.NewReader(body))
	for {
		var m exported
		if err := in.Decode(&m); err != nil {
			return fmt.Errorf("export from %s: %w", c.address, err)
		}
		switch {
		case m.Problem != "":
			return errors.New(m.Problem)
		case m.Ended:
			return nil
		}
		if err := give(m.Piece); err != nil {
			return err
		}
	}
}

// Move implements export.Source.
func (c *Client) Move(ctx context.Context, o export.MoveOrder) (export.MoveResult, error) {
	return MoveExported.Send(ctx, c, o)
}

// Import implements export.Importer.
func (c *Client) Import(ctx context.Context, chunk export.Chunk) (t export.ImportResult, err error) {
	b, err := msgpack.Marshal(chunk)
	if err != nil {
		return t, err
	}
	body, err := c.send(ctx, http.MethodPost, "/import", b)
	if err != nil {
		return t, err
	}
	err = c.decode(body, &t)
	return t, err
}
