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

// Admin requests for exports and imports.
var (
	// MoveExported makes the drain skip records that were exported.
	MoveExported = endpoint[transfer.MoveRequest, transfer.MoveResult](Route{Pattern: "POST /api/v1/export/move"})
	// ExportRoute is the route of Client.Export.
	ExportRoute = declare(Route{Pattern: "GET /api/v1/export", Audit: AuditAsExport})
	// ImportRoute is the route of Client.Import.
	ImportRoute = declare(Route{Pattern: "POST /api/v1/import", BetweenGateways: true, Audit: AuditInParts})
)

// ExportMessage is one message of an export.
type ExportMessage struct {
	Fragment *transfer.Fragment // nil in the last message
	Ended    bool               // this is the last message
	Problem  string             // error that ended the export; "" if it is complete
}

// Export implements export.Source. It calls yield with the records that match q. It returns the first error
// from yield, the error with which the gateway ended the export, or one of the errors listed at [Client]. A
// truncated export is an error.
func (c *Client) Export(ctx context.Context, q transfer.Query, yield func(*transfer.Fragment) error) error {
	text, err := json.Marshal(q)
	if err != nil {
		return err
	}
	body, err := c.Get(ctx, "/api/v1/export?q="+url.QueryEscape(string(text)))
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
		if err := yield(m.Fragment); err != nil {
			return err
		}
	}
}

// Move implements export.Source by sending MoveExported. See [Client] for the possible errors.
func (c *Client) Move(ctx context.Context, o transfer.MoveRequest) (transfer.MoveResult, error) {
	return MoveExported.Send(ctx, c, o)
}

// Import implements export.Importer by storing one chunk of an export. See [Client] for the possible errors.
// After an error, it is safe to send the same chunk again.
func (c *Client) Import(ctx context.Context, chunk transfer.Chunk) (t transfer.ImportResult, err error) {
	b, err := msgpack.Marshal(chunk)
	if err != nil {
		return t, err
	}
	body, err := c.send(ctx, http.MethodPost, "/api/v1/import", MessagePackType, b)
	if err != nil {
		return t, err
	}
	err = c.decode(body, &t)
	return t, err
}
