package natssink

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"cistern/bridge/drain"
	"cistern/bridge/drain/recordsink"
)

// conn is one connection to a server, and the state of the stream as seen over it.
type conn struct {
	*nats.Conn
	sink *Sink
	ctx  context.Context         // until the connection ends
	end  context.CancelCauseFunc // cancels ctx

	mu       sync.Mutex
	waiting  map[chan answer]string // subjects of the unanswered requests
	bytes    int                    // of the requests that wait
	stream   *streamInfo            // nil: not read yet
	denied   error                  // why the stream can't be used
	subjects map[string]*subject
}

// answer is the result of a request.
type answer struct {
	*nats.Msg
	err error
}

// dialer dials for nats.go. The connection is closed when ctx ends.
type dialer struct {
	ctx    context.Context
	dial   recordsink.Dialer
	secure bool  // the configuration asks for TLS
	failed error // of Dial; nats.go does not return it
}

func (d *dialer) Dial(network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(d.ctx, ConnectTimeout)
	defer cancel()
	nc, err := d.dial.Dial(ctx, network, address)
	if err != nil {
		d.failed = err
		return nil, err
	}
	context.AfterFunc(d.ctx, func() { nc.Close() })
	return &guard{Conn: nc, secure: d.secure}, nil
}

// dial connects to the first server that accepts the connection.
func (s *Sink) dial(ctx context.Context, end context.CancelCauseFunc) (*conn, error) {
	var failures []error
	for _, url := range s.cfg.URLs {
		c := &conn{sink: s, ctx: ctx, end: end, waiting: map[chan answer]string{}, subjects: map[string]*subject{}}
		d := &dialer{ctx: ctx, dial: s.cfg.Dial, secure: strings.HasPrefix(url, "tls:")}
		var err error
		if c.Conn, err = s.options(url, d, c).Connect(); err == nil {
			return c, nil
		}
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		failures = append(failures, fmt.Errorf("%s: %w", url, cmp.Or(d.failed, explain(err))))
	}
	return nil, errors.Join(failures...)
}

// options returns the options for one connection to one server. The connection ends with the first error, and
// recordsink connects again. Then the position on each subject is read again, so nats.go must not buffer messages for
// a later connection.
func (s *Sink) options(url string, d *dialer, c *conn) nats.Options {
	o := s.cfg.Client
	if s.cfg.TLS != nil {
		o.TLSConfig = s.cfg.TLS()
	}
	d.secure = d.secure || o.TLSConfig != nil
	o.Url, o.CustomDialer, o.Timeout = url, d, s.timing.connect
	o.SkipHostLookup, o.IgnoreDiscoveredServers = true, true
	o.AllowReconnect, o.ReconnectOnFlusherError = false, true // ends the connection
	o.PingInterval = 0                                        // pause replaces it
	o.AsyncErrorCB = func(_ *nats.Conn, _ *nats.Subscription, err error) { c.handleError(err) }
	o.ClosedCB = func(nc *nats.Conn) {
		c.end(fmt.Errorf("the connection to %s ended: %w", url, cmp.Or(nc.LastError(), nats.ErrConnectionClosed)))
	}
	return o
}

// handleError handles an error that the server has sent. If it has denied a subject, the waiting requests to that
// subject fail, since they would get no answer. All other errors end the connection.
func (c *conn) handleError(err error) {
	if !errors.Is(err, nats.ErrPermissionViolation) || strings.Contains(err.Error(), "Subscription") {
		c.end(explain(err)) // no answer would arrive any more
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for answers, subject := range c.waiting {
		if strings.Contains(err.Error(), strconv.Quote(subject)) {
			answers <- answer{err: err}
			delete(c.waiting, answers)
		}
	}
}

// request sends a message to JetStream and decodes the answer into result.
func (c *conn) request(ctx context.Context, m *nats.Msg, result any) error {
	answers := make(chan answer, 2) // one from RequestMsg, one from handleError
	c.mu.Lock()
	c.waiting[answers] = m.Subject
	c.bytes += len(m.Data)
	timeout := c.sink.timing.answer + recordsink.SendTime(c.bytes)
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.waiting, answers)
		c.bytes -= len(m.Data)
	}()
	go func() {
		reply, err := c.RequestMsg(m, timeout)
		answers <- answer{reply, err}
	}()
	select {
	case a := <-answers:
		if a.err != nil {
			return cmp.Or(context.Cause(c.ctx), fmt.Errorf("%s: %w", m.Subject, a.err))
		}
		c.sink.uplink.Answered()
		return parse(a.Data, result)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// parse decodes an answer of JetStream. If it has an error, parse returns that as a *nats.APIError.
func parse(b []byte, result any) error {
	var failed struct {
		Error *nats.APIError `json:"error"`
	}
	if err := json.Unmarshal(b, &failed); err != nil {
		return fmt.Errorf("the answer of JetStream is not valid JSON: %w", err)
	}
	if failed.Error != nil {
		return failed.Error
	}
	return json.Unmarshal(b, result)
}

// call makes an API request about the stream.
func (c *conn) call(ctx context.Context, api string, question, result any) error {
	body, err := json.Marshal(question)
	if err != nil {
		return err
	}
	return c.request(ctx, &nats.Msg{Subject: "$JS.API." + api + "." + c.sink.cfg.Stream, Data: body}, result)
}

// info requests the stream's configuration and state.
func (c *conn) info(ctx context.Context) (*streamInfo, error) {
	info := &streamInfo{}
	return info, c.call(ctx, "STREAM.INFO", struct{}{}, info)
}

// readStream reads the stream's configuration. When there is an answer, the uplink is up.
func (c *conn) readStream() error {
	info, err := c.info(c.ctx)
	answer, _ := errors.AsType[*nats.APIError](err)
	switch {
	case err == nil:
		err = info.check(c.sink.cfg.Stream)
	case errors.Is(err, nats.ErrNoResponders) || slices.Contains(noJetStream, codeOf(err)):
		return errors.New("the server has no JetStream for this user, or not yet: enable it on the server, and for the user's account")
	case errors.Is(err, nats.ErrPermissionViolation):
		err = explain(err)
	case answer != nil && answer.Code < http.StatusInternalServerError:
		err = c.sink.explainMissing(err)
	default:
		return err // a cluster without a leader, for example
	}
	c.mu.Lock()
	c.stream, c.denied = info, err
	c.mu.Unlock()
	why := "the stream takes atomic batches"
	if !info.Config.Atomic {
		why = "the stream has no allow_atomic: each record costs a round trip"
	}
	c.sink.uplink.Up(c, func(u *drain.Uplink) {
		u.ClusterID = cmp.Or(c.ConnectedClusterName(), c.ConnectedServerName())
		u.Mode, u.ModeWhy = "expected_sequence", why
	}, "server", c.ConnectedServerName(), "version", c.ConnectedServerVersion(), "publishing", why)
	return nil
}

// usable returns the stream, or an error if it does not take the subject.
func (c *conn) usable(subject string) (*streamInfo, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.denied != nil {
		return nil, &drain.Error{Kind: drain.Denied, Err: c.denied}
	}
	for _, filter := range c.stream.Config.Subjects {
		if matches(filter, subject) {
			return c.stream, nil
		}
	}
	all := strings.Join(append(c.stream.Config.Subjects, subject), ",")
	name := c.sink.cfg.Stream
	return nil, &drain.Error{Kind: drain.Denied, Err: fmt.Errorf("the JetStream stream %s does not take %s: `nats stream edit %s --subjects '%s'`", name, subject, name, all)}
}

// confirmLimit returns nil if the server's max_payload was not raised since the connection began. Otherwise it ends
// the connection, because nats.go would send no larger message over it. The server reports the limit only to new
// connections, so confirmLimit opens one.
func (c *conn) confirmLimit() error {
	ctx, end := context.WithCancelCause(c.ctx)
	defer end(nil)
	now, err := c.sink.dial(ctx, end)
	if err != nil {
		return fmt.Errorf("reading the server's max_payload: %w", err)
	}
	defer now.Close()
	if now.MaxPayload() <= c.MaxPayload() {
		return nil
	}
	err = fmt.Errorf("max_payload of the server was raised to %d: connecting again", now.MaxPayload())
	c.end(err)
	return err
}

// limits returns the largest size of a message, and whether the stream takes atomic batches.
func (c *conn) limits() (bytes int64, atomic bool) {
	bytes = c.MaxPayload()
	c.mu.Lock()
	defer c.mu.Unlock()
	if most := int64(c.stream.Config.MaxMsgSize); most > 0 {
		bytes = min(bytes, most)
	}
	return bytes, c.stream.Config.Atomic
}

// subject returns the state of a subject.
func (c *conn) subject(name string) *subject {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.subjects[name]
	if s == nil {
		s = &subject{conn: c, name: name, lock: make(chan struct{}, 1), groupMax: GroupRecordsMax}
		c.subjects[name] = s
	}
	return s
}
