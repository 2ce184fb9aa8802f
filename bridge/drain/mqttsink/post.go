package mqttsink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"cistern/bridge/drain"
	"cistern/bridge/mqtt/packet"
)

// postsClient ends the client id of the connection for posts.
const postsClient = "-status"

// errNoPosts is the error of Post while Run is not running.
var errNoPosts = errors.New("the uplink is not running")

// posts is the connection for Post. It is not the one for records, since a broker may close a connection because of a
// forbidden topic.
type posts struct {
	sink *Sink // has the settings of the connection, and is not run

	mu      sync.Mutex      // held by Post
	running context.Context // the context of Sink.Run; nil if it is not running
	conn    *conn           // nil before the first post
	reading sync.WaitGroup  // goroutines of the connections
}

func newPosts(s *Sink) *posts { return &posts{sink: s.withClientID(s.cfg.ClientID + postsClient)} }

func (p *posts) start(ctx context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.running = ctx
}

// stop refuses further posts, and waits until the connection is closed.
func (p *posts) stop() {
	p.mu.Lock()
	p.running = nil
	p.mu.Unlock()
	p.reading.Wait()
}

// Post implements drain.Poster. The value becomes the retained message of the topic prefix + stream + "/" + key, so
// subscribers get the latest one at once.
func (s *Sink) Post(ctx context.Context, stream, key string, value []byte) error {
	topic := s.cfg.Prefix + stream + "/" + key
	if !isTopic(topic) {
		return &drain.Error{Kind: drain.Denied, Err: fmt.Errorf("%q is not a valid topic", topic)}
	}
	p := s.posts
	p.mu.Lock()
	defer p.mu.Unlock()
	c, err := p.connect(ctx)
	if err != nil {
		return err
	}
	f := &flight{topic: topic, answer: make(chan error, 1)}
	report := &packet.Publish{QoS: c.qos, Retain: c.retains, Topic: []byte(topic), Payload: value}
	s.cfg.Origin.Mark(report) // MQTT 3.1.1 leaves it out
	c.publish(report, f)
	c.flush()
	defer context.AfterFunc(ctx, func() { c.net.Close() })() // ends await
	if err = c.await(f); err == nil || ctx.Err() != nil {
		return cmp.Or(ctx.Err(), err)
	}
	if refused, ok := errors.AsType[*refusal](err); ok && answers[refused.reason].meaning == temporary {
		return err
	}
	// In MQTT 3.1.1 a broker refuses a message by closing the connection.
	return &drain.Error{Kind: drain.Denied, Err: fmt.Errorf("allow client %q the topic %q, with retained messages: %w", p.sink.cfg.ClientID, topic, err)}
}

// connect returns the open connection, or a new one.
func (p *posts) connect(ctx context.Context) (*conn, error) {
	if p.running == nil {
		return nil, errNoPosts
	}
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
