package mqttsink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/status"
	"cistern/gossip/base/retry"
)

// postsClientSuffix is appended to the client ID of the connection for posts.
const postsClientSuffix = "-status"

// errNoPosts is returned by Post while Run is not running.
var errNoPosts = errors.New("the uplink is not running")

// posts manages the connection for Post. It is separate from the record connection, because a broker may
// close a connection over a forbidden topic. Posts share the record connection only if the broker does not
// allow a second one.
type posts struct {
	sink *Sink // holds the connection's config; it is never run

	mu      sync.Mutex      // held by Post
	running context.Context // the context of Sink.Run; nil if it is not running
	conn    *conn           // nil before the first post
	proven  *conn           // the last connection on which a post has succeeded
	shared  *conn           // the record connection, if the broker has rejected a second connection
	reading sync.WaitGroup  // the connections' goroutines
}

func newPosts(s *Sink) *posts {
	return &posts{sink: s.withClientID(s.cfg.ClientID + postsClientSuffix)}
}

func (p *posts) start(ctx context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.running = ctx
}

// stop rejects further posts and waits for the connection to close.
func (p *posts) stop() {
	p.mu.Lock()
	p.running = nil
	p.mu.Unlock()
	p.reading.Wait()
}

// Post implements [drain.Poster]. The value becomes the retained message of the topic prefix + stream + "/" +
// key, so subscribers receive the latest one immediately.
//
// It returns a [*drain.Error] of kind [drain.Denied] if the topic is invalid or the broker does not allow the
// topic or the connection, and ctx.Err() if ctx is canceled while it waits for the response. Other errors,
// such as those from the network, are worth retrying.
func (s *Sink) Post(ctx context.Context, stream, key string, value []byte) error {
	topic := s.cfg.Prefix + stream + "/" + key
	if !isTopic(topic) {
		return &drain.Error{Kind: drain.Denied, Err: fmt.Errorf("%q is not a valid topic", topic)}
	}
	p := s.posts
	p.mu.Lock()
	defer p.mu.Unlock()
	c, err := s.postConn(ctx)
	if err != nil {
		return err
	}
	report := &packet.Publish{QoS: min(c.qos, s.cfg.QoS), Retain: c.retainAvailable, Topic: []byte(topic), Payload: value}
	s.cfg.Origin.Mark(report) // omitted with MQTT 3.1.1
	if c == p.shared {
		err = p.publishShared(ctx, c, report)
	} else {
		defer context.AfterFunc(ctx, func() { c.net.Close() })() // interrupts await
		err = c.publishAndAwait(report, credit{})
	}
	if err == nil {
		p.proven = c
	}
	if err == nil || ctx.Err() != nil {
		return cmp.Or(ctx.Err(), err)
	}
	rejected, isRejection := errors.AsType[*rejection](err)
	isTemporary := isRejection && reasonCodes[rejected.Reason].class == temporary
	mayBeUnrelated := c == p.shared || c == p.proven // a record or the link may have closed the connection
	if isTemporary || (mayBeUnrelated && !isRejection) {
		return err
	}
	// With MQTT 3.1.1, a broker rejects a message by closing the connection.
	return &drain.Error{Kind: drain.Denied, Err: fmt.Errorf("allow client %q to publish retained messages to topic %q: %w", c.sink.cfg.ClientID, topic, err)}
}

// publishAndAwait sends one message and returns the broker's response to it.
func (c *conn) publishAndAwait(message *packet.Publish, reserved credit) error {
	f := &inflightMsg{topic: string(message.Topic), credit: reserved, result: make(chan error, 1)}
	c.publish(message, f)
	c.flush()
	return c.await(f)
}

// publishShared sends a post over the record connection. The post is the only message in flight, so
// that no record is blamed if the broker closes the connection. Canceling ctx leaves the connection open.
func (p *posts) publishShared(ctx context.Context, c *conn, report *packet.Publish) error {
	reserved, err := c.window.acquire(ctx, int(report.Size(c.version)), true)
	if err != nil {
		return err
	}
	result := make(chan error, 1)
	p.reading.Go(func() {
		defer c.window.release(reserved)
		result <- c.publishAndAwait(report, reserved)
	})
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// postConn returns the connection for the next post. The error has the kind drain.Denied if the broker
// accepts the record connection but rejects the post connection for a reason other than its quota. The caller
// must hold s.posts.mu.
func (s *Sink) postConn(ctx context.Context) (*conn, error) {
	p := s.posts
	if p.running == nil {
		return nil, errNoPosts
	}
	if p.shared != nil && p.shared == s.latest.Load() {
		return p.shared, nil
	}
	c, err := p.connect(ctx)
	records := s.latest.Load()
	rejected, isRejection := errors.AsType[*rejection](err)
	switch {
	case err == nil:
		s.fallbacks.Clear(drain.OneConnection, "")
	case records == nil: // the broker is down, or rejects this gateway altogether
	case exceedsSessions(err):
		p.shared = records
		s.fallbacks.Set(drain.OneConnection, "", "the broker rejects a second connection, so reports use the one for records")
		return records, nil
	case isRejection && reasonCodes[rejected.Reason].class != temporary, retry.HungUp(err):
		err = &drain.Error{Kind: drain.Denied, Err: fmt.Errorf("allow a second connection, with the client id %q: %w", p.sink.cfg.ClientID, err)}
	}
	return c, err
}

// exceedsSessions reports whether err may mean that this user has reached the broker's session limit, as
// happens with Azure Event Grid.
func exceedsSessions(err error) bool {
	rejected, ok := errors.AsType[*rejection](err)
	return ok && rejected.Packet == packet.TypeConnack && rejected.Reason == packet.QuotaExceeded
}

// yield closes the post connection unless it is in use, so that the records can have the broker's only
// session.
func (p *posts) yield() {
	if !p.mu.TryLock() {
		return
	}
	defer p.mu.Unlock()
	if p.conn != nil {
		p.conn.net.Close()
	}
}

// connect returns the open connection, or opens a new one.
func (p *posts) connect(ctx context.Context) (*conn, error) {
	if p.conn != nil && p.conn.ctx.Err() == nil {
		return p.conn, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.running, cancel)()
	p.sink.broker.Timeout = p.sink.timing.connect
	c, err := p.sink.dial(ctx)
	if err != nil {
		return nil, err
	}
	running, end := context.WithCancelCause(p.running)
	c.ctx = running
	context.AfterFunc(running, func() { c.net.Close() })
	p.reading.Go(func() { end(c.read()) })
	p.reading.Go(func() { end(c.watch()) })
	p.conn = c
	return c, nil
}

// withClientID returns a sink with the same config as s but a different client ID, for opening another
// connection. It is never run.
func (s *Sink) withClientID(id string) *Sink {
	own := &Sink{cfg: s.cfg, broker: s.broker, timing: s.timing}
	own.cfg.ClientID = id
	own.uplink.Init(time.Now, s.cfg.Logger, status.Uplink{})
	return own
}
