package api

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/transfer"
)

// Orders for exports and imports.
var (
	// MoveExported lets the drain leave out records that were exported.
	MoveExported = order[transfer.MoveRequest, transfer.MoveResult](Route{Pattern: "POST /export/move"})
	// ExportRoute is the route of Client.Export.
	ExportRoute = declare(Route{Pattern: "GET /export", Audit: AuditAsExport})
	// ImportRoute is the route of Client.Import.
	ImportRoute = declare(Route{Pattern: "POST /import", BetweenGateways: true, Audit: AuditInParts})
)

// ExportMessage is one message of an export.
type ExportMessage struct {
	Piece   *transfer.Fragment // nil in the last message
	Ended   bool               // this is the last message
	Problem string             // error that ended the export; "" if it is complete
}

// Export calls give with the records that match q, and implements export.Source. It returns the first error of give, the error with
// which the gateway has ended the export, or that of any [Client] request. An export that is cut short is an error.
func (c *Client) Export(ctx context.Context, q transfer.Query, give func(*transfer.Fragment) error) error {
	text, err := json.Marshal(q)
	if err != nil {
		return err
	}
	body, err := c.Get(ctx, "/export?q="+url.QueryEscape(string(text)))
	if err != nil {
		return err
	}
	defer body.Close()
	in := msgpack.NewDecoder(bufio.NewReader(body))
	for {
		var m ExportMessage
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

// Move sends MoveExported, and implements export.Source. Its errors are those of any [Client] request.
func (c *Client) Move(ctx context.Context, o transfer.MoveRequest) (transfer.MoveResult, error) {
	return MoveExported.Send(ctx, c, o)
}

// Import stores a chunk of an export, and implements export.Importer. Its errors are those of any [Client] request. After an
// error, the same chunk can be sent again.
func (c *Client) Import(ctx context.Context, chunk transfer.Chunk) (t transfer.ImportResult, err error) {
	b, err := msgpack.Marshal(chunk)
	if err != nil {
		return t, err
	}
	body, err := c.Request(ctx, http.MethodPost, "/import", b)
	if err != nil {
		return t, err
	}
	err = c.decode(body, &t)
	return t, err
}
