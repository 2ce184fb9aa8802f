package natssink

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"cistern/bridge/drain"
	"cistern/bridge/drain/recordsink"
	"cistern/gossip/metadata"
)

// Limits of the sink.
const (
	// GroupRecordsMax and GroupBytesMax bound an atomic batch. 1000 is the server's limit.
	GroupRecordsMax = 1000
	GroupBytesMax   = 1 << 20
	// ConnectTimeout bounds dialing one server, and then its greeting with TLS.
	ConnectTimeout = 15 * time.Second
	// AnswerTimeout bounds the wait for an answer after a request is written. See also recordsink.SendTime.
	AnswerTimeout = 30 * time.Second
	// ProbeInterval is the time without an answer after which the sink requests the state of the stream.
	ProbeInterval = 30 * time.Second
	// FlowsMax is the maximum number of positions in a message.
	FlowsMax = 32
	// ScanMax is the maximum number of messages of other publishers that the search for the position reads.
	ScanMax = 1000
)

// Config has the servers and the stream. agent/config has checked its values, except for
// the characters in names.
type Config struct {
	URLs    []string           // nats://host[:4222] or tls://host[:4222], tried in this order
	Client  nats.Options       // name, credentials and TLS; the sink sets the rest
	TLS     func() *tls.Config // replaces Client.TLSConfig for each connection, unless it is nil
	Site    string
	Stream  string // of JetStream
	Subject string // template, with {stream} and {partition}

	Dial   recordsink.Dialer
	Logger *slog.Logger
}

// Sink is the drain.Sink for a JetStream stream.
type Sink struct {
	*recordsink.Sink
	cfg    Config
	uplink drain.UplinkState[*conn]
	timing struct{ connect, answer, probe time.Duration } // tests set other values
}

// New returns a sink. It connects when Run is called.
func New(cfg Config) (*Sink, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	s := &Sink{cfg: cfg}
	s.timing.connect, s.timing.answer, s.timing.probe = ConnectTimeout, AnswerTimeout, ProbeInterval
	s.uplink.Init(time.Now, cfg.Logger, drain.Uplink{Brokers: cfg.URLs})
	s.Sink = recordsink.New(recordsink.Protocol{State: &s.uplink, Connect: s.connect, Open: s.open})
	return s, nil
}

func (c *Config) check() error {
	if c.Stream == "" || strings.ContainsAny(c.Stream, " .*>/\\\t\r\n") {
		return fmt.Errorf("%q is not a valid name of a JetStream stream", c.Stream)
	}
	subject := expand(c.Subject, c.Site, "s", 0)
	if !validSubject(subject) {
		return fmt.Errorf("subject %q does not give valid subjects, but for example %q", c.Subject, subject)
	}
	if strings.HasPrefix(subject, "$") || strings.HasPrefix(subject, "_INBOX") {
		return errors.New("a subject that begins with $ or _INBOX is reserved for the server")
	}
	return nil
}

// validSubject reports whether s can be published to.
func validSubject(s string) bool {
	for token := range strings.SplitSeq(s, ".") {
		if token == "" || strings.ContainsAny(token, " *>\t\r\n\x00") {
			return false
		}
	}
	return true
}

// expand replaces the placeholders in a template. A dot in a name becomes %2E, so that different partitions get
// different subjects.
func expand(template, site, stream string, partition int32) string {
	token := func(s string) string { return strings.ReplaceAll(s, ".", "%2E") }
	return strings.NewReplacer("{site}", token(site), "{stream}", token(stream), "{partition}", fmt.Sprint(partition)).Replace(template)
}

// connect connects, and reads the state of the stream: at the start, after RetryNow and after ProbeInterval. It
// returns when the connection has ended.
func (s *Sink) connect(ctx context.Context, end context.CancelCauseFunc) error {
	c, err := s.dial(ctx, end)
	if err != nil {
		return err
	}
	for err == nil {
		if err = c.readStream(); err == nil {
			err = s.pause(ctx)
		}
	}
	end(err) // closes the socket; without it Close would wait for a write that makes no progress
	c.Close()
	return err
}

// pause waits until the last answer is older than ProbeInterval, or until RetryNow.
func (s *Sink) pause(ctx context.Context) error {
	for {
		left := s.timing.probe - time.Since(s.uplink.Status().LastAnswer)
		if left <= 0 {
			return nil
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-s.uplink.Wake():
			return nil
		case <-time.After(left):
		}
	}
}

// open returns the publisher of a flow, and the position of partition p on its subject.
func (s *Sink) open(ctx context.Context, p metadata.PartitionID, c *drain.Cursor, _ drain.Opening) (recordsink.Publisher, int64, error) {
	name := expand(s.cfg.Subject, s.cfg.Site, metadata.Origin(p.Stream), p.Partition)
	if !validSubject(name) {
		return nil, 0, &drain.Error{Kind: drain.Denied, Err: fmt.Errorf("%q is not a valid subject", name)}
	}
	conn, err := s.uplink.Await(ctx)
	if err != nil {
		return nil, 0, err
	}
	stream, err := conn.usable(name)
	if err != nil { // read the stream again: it may have been changed
		if conn, err = s.uplink.Refresh(ctx); err != nil {
			return nil, 0, err
		}
		if stream, err = conn.usable(name); err != nil {
			return nil, 0, err
		}
	}
	to := drain.Target{Cluster: s.cfg.Stream, Topic: name, TopicID: stream.id(), Partition: p.Partition}
	subject := conn.subject(name)
	own, err := subject.open(ctx, c, to)
	if _, lost := errors.AsType[*drain.LostError](err); err != nil && !lost {
		err = subject.classify(err)
	}
	if err != nil {
		return nil, 0, err
	}
	return &publisher{subject: subject, id: own.id, ownLast: own.seq}, own.next, nil
}
