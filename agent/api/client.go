package api

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"unicode/utf8"

	"cistern/agent/host/privdrop"
	"cistern/gossip/base/fault"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// Errors returned by a Client that can't connect.
var (
	ErrNotRunning  = fault.Unavailable.Errorf("no gateway is running there") // on the unix socket
	ErrUnreachable = fault.Unavailable.Errorf("no gateway responds there")   // on the site port
)

// Client sends requests to a running gateway over its unix socket or its site port. It is safe for concurrent
// use.
//
// Any request may fail with one of these errors, which can be tested with errors.Is:
//
//   - [ErrNotRunning]: the unix socket does not exist, or no process listens on it.
//   - [ErrUnreachable]: no TCP connection to the site port could be made.
//   - [ErrHungUp]: the gateway closed the connection without a response.
//   - The context's error.
//   - A [*ProblemDetails] from the gateway, which matches its [fault.Code].
//
// The error also matches [fault.OutcomeUnknown] if the request may have changed something.
type Client struct {
	address string // path of the socket, or host:port
	target  string // the gateway to forward reads to; see [Client.ForGateway]
	http    http.Client
}

// NewClient returns a client for the gateway that listens on the given unix socket. Each request uses its own
// connection. When running as root, the client talks only to the user who controls the socket's directory:
// see privdrop.Dial.
func NewClient(socket string) *Client {
	return newClient(socket, func(ctx context.Context) (net.Conn, error) {
		return privdrop.Dial(ctx, &net.Dialer{Timeout: ReadTimeout}, socket)
	})
}

// NewRemoteClient returns a client for the gateway whose site port is at address. dial is the Dial method of
// a transport.Dialer.
func NewRemoteClient(address string, dial func(ctx context.Context, address, protocol string) (net.Conn, error)) *Client {
	return newClient(address, func(ctx context.Context) (net.Conn, error) {
		return dial(ctx, address, Protocol)
	})
}

func newClient(address string, dial func(context.Context) (net.Conn, error)) *Client {
	// A gateway never sends redirects, and a compromised one must not be able to choose the client's
	// requests.
	noRedirect := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &Client{address: address, http: http.Client{CheckRedirect: noRedirect, Transport: &http.Transport{
		DialContext:       func(ctx context.Context, _, _ string) (net.Conn, error) { return dial(ctx) },
		DisableKeepAlives: true,
	}}}
}

// KeepConnection makes c reuse its connection, which saves a TLS handshake for each request to a site port. Call it
// before the first request, and call release after the last.
func (c *Client) KeepConnection() (release func()) {
	t := c.http.Transport.(*http.Transport)
	t.DisableKeepAlives = false
	return t.CloseIdleConnections
}

// ForGateway returns a client that reads the status and devices of another gateway in the site, by way of the gateway
// that c is connected to. If gateway is "", it reads those of the connected gateway.
func (c *Client) ForGateway(gateway string) *Client {
	other := *c
	other.target = gateway
	return &other
}

// read sends a GET request for a path that every gateway in a site serves, and decodes the response.
func read[T any](ctx context.Context, c *Client, path string, q url.Values) (T, error) {
	if c.target != "" {
		q.Set("gateway", c.target)
	}
	return call[T](ctx, c, "GET "+path+"?"+q.Encode(), nil)
}

// Status returns the gateway's state. See [Client] for the possible errors.
func (c *Client) Status(ctx context.Context) (*Document, error) {
	return read[*Document](ctx, c, "/api/v1/status", url.Values{})
}

// call sends a request with body as JSON, if it is not nil, and decodes the response.
func call[T any](ctx context.Context, c *Client, methodAndPath string, body any) (resp T, err error) {
	method, path, _ := strings.Cut(methodAndPath, " ")
	timeout := WriteTimeout
	if method == http.MethodPost {
		timeout += RequestTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var encoded []byte
	if body != nil {
		if encoded, err = json.Marshal(body); err != nil {
			return resp, err
		}
	}
	response, err := c.Request(ctx, method, path, encoded)
	if err != nil {
		return resp, err
	}
	defer response.Close()
	if err := decode(response, &resp); err != nil {
		return resp, unclassified(methodAndPath).Errorf("response from %s: %w", c.address, err)
	}
	return resp, nil
}

// decode decodes the JSON of a response.
func decode(body io.Reader, response any) error {
	text, err := io.ReadAll(io.LimitReader(body, MaxResponseBytes))
	if err != nil {
		return err
	}
	return json.Unmarshal(escapeControls(text), response)
}

// controls matches every JSON escape sequence, and the control characters that JSON allows unescaped.
var controls = regexp.MustCompile(`\\u[0-9a-fA-F]{4}|\\.|[\x{7f}-\x{9f}]`)

// escapeControls replaces the control characters in JSON, except for newlines and tabs, with visible text
// such as \x1b. This keeps a stolen gateway from manipulating an operator's terminal.
func escapeControls(text []byte) []byte {
	return controls.ReplaceAllFunc(text, func(match []byte) []byte {
		code, isEscape := bytes.CutPrefix(match, []byte(`\u00`))
		if isEscape {
			if n, _ := strconv.ParseUint(string(code), 16, 8); n < ' ' || (n >= 0x7f && n <= 0x9f) {
				return append([]byte(`\\x`), code...)
			}
		}
		if r, _ := utf8.DecodeRune(match); r >= 0x7f {
			return fmt.Appendf(nil, `\\x%02x`, r)
		}
		return match
	})
}

// maxLineBytes limits one line of a tail. Escaped JSON can be six times as long as the record.
const maxLineBytes = 7 * metadata.MaxLargeBatchBytes

// ErrTailCutShort means that a tail that does not follow has not reached its last record.
var ErrTailCutShort = fault.Unavailable.Errorf("the gateway stopped or the connection broke before the last record; try again")

// Tail calls show for each record that matches q. It returns nil at the end of the records or at q.Limit, and if the
// gateway stops a tail that follows. Otherwise it returns the first error from show or q.OnGap, the error with which the gateway
// ended the tail, ErrTailCutShort, or one of the errors listed at [Client].
func (c *Client) Tail(ctx context.Context, q TailQuery, show func(*TailRecord) error) error {
	header := http.Header{}
	if q.OnGap != nil {
		header.Set(GapsHeader, "true")
	}
	body, err := c.request(ctx, http.MethodGet, "/api/v1/tail?"+q.encode(), header, nil)
	if err != nil {
		return err
	}
	defer body.Close()
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, maxLineBytes)
	for lines.Scan() {
		var line struct {
			TailRecord
			GapLine
			ErrorLine
		}
		if err := json.Unmarshal(lines.Bytes(), &line); err != nil {
			if lines.Err() != nil {
				break // the connection broke within this line
			}
			return fmt.Errorf("tail from %s: %w", c.address, err)
		}
		if line.Error != nil {
			_ = json.Unmarshal(escapeControls(lines.Bytes()), &line)
			return line.Error
		}
		if line.Gap != nil && q.OnGap != nil {
			_ = json.Unmarshal(escapeControls(lines.Bytes()), &line)
			err = q.OnGap(*line.Gap)
		} else {
			err = show(&line.TailRecord)
		}
		if err != nil {
			return err
		}
	}
	if ctx.Err() != nil || !errors.Is(lines.Err(), io.ErrUnexpectedEOF) {
		return cmp.Or(ctx.Err(), lines.Err())
	}
	if !q.Follow {
		return ErrTailCutShort
	}
	return nil
}

// Get is [Client.Request] with GET and without a body.
func (c *Client) Get(ctx context.Context, path string) (io.ReadCloser, error) {
	return c.Request(ctx, http.MethodGet, path, nil)
}

// Request sends a raw HTTP request and returns the response body, which the caller must close. path may
// include a query, and body is JSON or nil. There is no timeout other than ctx. Any status but 200 is an
// error: see [Client].
func (c *Client) Request(ctx context.Context, method, path string, body []byte) (io.ReadCloser, error) {
	return c.request(ctx, method, path, http.Header{}, body)
}

func (c *Client) request(ctx context.Context, method, path string, header http.Header, body []byte) (io.ReadCloser, error) {
	connected := false // until then, the gateway can't have received anything
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected = true }})
	r, err := http.NewRequestWithContext(ctx, method, "http://cistern"+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	r.Header = header
	if body != nil {
		r.Header.Set("Content-Type", "application/json")
	}
	if user := os.Getenv("SUDO_USER"); user != "" {
		r.Header.Set(SudoHeader, url.PathEscape(user))
	}
	resp, err := c.http.Do(r)
	switch {
	case err != nil && connected && unclassified(method+" "+r.URL.Path) == fault.OutcomeUnknown:
		return nil, fault.OutcomeUnknown.Errorf("%s: %w", c.address, connectionError(err))
	case err != nil:
		return nil, fmt.Errorf("%s: %w", c.address, connectionError(err))
	case resp.StatusCode == http.StatusOK:
		return resp.Body, nil
	}
	defer resp.Body.Close()
	p := &ProblemDetails{Detail: resp.Status}
	_ = decode(resp.Body, p) // any other body leaves the error without a code
	return nil, DescribeError(r, p)
}

// connectionError converts an error from http.Client.Do to one of those listed at [Client], if possible.
func connectionError(err error) error {
	err = errors.Unwrap(err) // the text of the *url.Error contains a URL with a placeholder host
	dial, isDial := errors.AsType[*net.OpError](err)
	switch {
	case isDial && dial.Op == "dial" && dial.Net == "tcp":
		return fmt.Errorf("%w (%w)", ErrUnreachable, dial.Err)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return ErrNotRunning
	case retry.HungUp(err), err.Error() == "http: server closed idle connection": // net/http does not export this error
		return ErrHungUp
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, os.ErrDeadlineExceeded):
		return fault.Unavailable.Errorf("the gateway does not respond (%w)", err)
	}
	return err
}

// ErrHungUp is returned if the gateway closed the connection without a response.
var ErrHungUp = fault.Unavailable.Errorf("the gateway closed the connection: it is stopping, or has too many connections")

// Copy writes the response for a path, such as /metrics, to w. It returns any error from w, or one of the
// errors listed at [Client].
func (c *Client) Copy(ctx context.Context, path string, w io.Writer) error {
	body, err := c.Get(ctx, path)
	if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.Copy(w, body)
	return err
}

// Protocol is the name of the admin API's protocol on the site port.
const Protocol = "cistern-admin/1"
