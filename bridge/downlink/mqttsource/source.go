package mqttsource

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"cistern/bridge/downlink"
	"cistern/bridge/drain/mqttsink"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
)

// Source reads the orders of one site. It implements downlink.Source. Calls of Read must not overlap.
type Source struct {
	Sink  *mqttsink.Sink // has the broker's address and the login
	Site  string
	Topic string // an order for the topic T on site has the topic Topic/T at the broker

	isNew bool // the broker has begun a new session, and the site has not stored that yet
}

// clientID returns the client id of the site's session. Two sites of one name have different sessions, if their topics differ.
func (s *Source) clientID() string {
	return fmt.Sprintf("cistern-orders-%s-%08x", s.Site, crc32.ChecksumIEEE([]byte(s.Topic)))
}

const (
	// partition is that of all origins.
	partition = -1
	// Options of the subscription in MQTT 5.
	retainAsPublished, sendNoRetained packet.Options = 1 << 3, 2 << 4
	// storeTimeMax is the time for storing orders after which the source connects again. Later messages have waited in the
	// connection meanwhile, and only the broker knows how much of their expiry is left.
	storeTimeMax = 5 * time.Second
)

var errStale = errors.New("orders have waited for the site: connecting again, to learn which ones have expired")

// session is one call of Read.
type session struct {
	*Source
	link    *client.Link
	in      *downlink.Inbox
	history history
	count   int64  // of the messages that the site has stored: Origin.Next
	answers []byte // packets for the broker, which wait for the next commit
}

// Read implements downlink.Source.
func (s *Source) Read(ctx context.Context, in *downlink.Inbox) error {
	link, err := s.Sink.Resume(ctx, s.clientID())
	if err != nil {
		return err
	}
	defer link.Close()
	defer context.AfterFunc(ctx, link.Close)()
	link.SetSizeMax(metadata.BatchBytesMax)
	c := &session{Source: s, link: link, in: in}
	for err = c.begin(ctx); err == nil; {
		err = c.step(ctx)
	}
	return err
}

// begin subscribes, and notes whether the session is new. It always subscribes: the last connection may have ended before that.
func (s *session) begin(ctx context.Context) error {
	options := packet.Options(s.link.QoS)
	if s.link.Version == packet.V5 {
		options |= retainAsPublished | sendNoRetained
	}
	subscribe := packet.Subscribe{PacketID: 1}
	subscribe.Add(s.Topic+"/#", options)
	err := s.link.Send(subscribe.AppendTo(nil, s.link.Version))

	s.isNew = s.isNew || !s.link.Resumes
	last, hasRead := s.in.Last(partition)
	s.count = last.Next
	start := downlink.Origin{Partition: partition, Next: s.count, Sum: sumOfStart}
	switch {
	case !hasRead:
		s.in.Skip(start)
	case s.isNew:
		text := fmt.Sprintf("the broker has lost the session of client %q, with the orders that waited there: it needs persistence", s.clientID())
		err = errors.Join(err, s.in.AddGap(ctx, start, text))
	}
	if err = errors.Join(err, s.in.Commit(ctx)); err != nil {
		return err
	}
	s.isNew = false
	return s.history.load(s.in)
}

// step waits for a packet, and handles all that have arrived. It stores their orders, and then answers.
func (s *session) step(ctx context.Context) error {
	var received time.Time
	for received.IsZero() || s.link.Ready() {
		h, body, err := s.link.Next()
		if received.IsZero() {
			received = time.Now()
		}
		if err == nil {
			err = s.handle(ctx, h, body, received)
		}
		if err != nil {
			return err
		}
	}
	if err := s.in.Commit(ctx); err != nil {
		return err
	}
	if err := s.link.Send(s.answers); err != nil {
		return err
	}
	s.answers = s.answers[:0]
	s.link.Shrink()
	switch {
	case time.Since(received) > storeTimeMax:
		return errStale
	case s.history.isFull():
		return s.history.load(s.in)
	}
	return nil
}

func (s *session) handle(ctx context.Context, h packet.Header, body []byte, received time.Time) error {
	switch h.Type {
	case packet.TypePublish:
		return s.handleMessage(ctx, h, body, received)
	case packet.TypePubrel:
		var a packet.Ack
		err := a.Decode(s.link.Version, body)
		s.answer(packet.TypePubcomp, a.PacketID)
		return err
	case packet.TypeSuback:
		return s.handleSuback(body)
	case packet.TypePingresp:
		return nil
	}
	return fmt.Errorf("the broker violated the MQTT protocol: unexpected %s", h.Type)
}

func (s *session) answer(t packet.Type, id uint16) {
	s.answers = packet.AppendAck(s.answers, s.link.Version, t, id, packet.Success)
}

func (s *session) handleSuback(body []byte) error {
	var a packet.Suback
	if err := a.Decode(s.link.Version, body); err != nil || len(a.Reasons) != 1 {
		return fmt.Errorf("the broker violated the MQTT protocol: its SUBACK is %.20x", body)
	}
	switch reason := packet.Reason(a.Reasons[0]); {
	case reason.Failed():
		return fmt.Errorf("the broker refuses the subscription (%s): allow client %q to read %q in its access list", reason, s.clientID(), s.Topic+"/#")
	case reason == packet.Success:
		return fmt.Errorf("the broker grants only QoS 0 for %q, so it keeps no orders for the site: allow QoS 1", s.Topic+"/#")
	}
	s.in.Connected()
	return nil
}

// handleMessage adds the order of a PUBLISH to the inbox, unless the site has it.
func (s *session) handleMessage(ctx context.Context, h packet.Header, body []byte, received time.Time) error {
	m, err := decode(s.link.Version, h, body)
	if err != nil {
		return err
	}
	switch m.QoS {
	case 1:
		s.answer(packet.TypePuback, m.PacketID)
	case 2:
		s.answer(packet.TypePubrec, m.PacketID)
	}
	if m.Retain && s.link.Version != packet.V5 { // only the answers to SUBSCRIBE have this flag
		return nil
	}
	o, id := m.order(s.Topic, received)
	isRepeat, doubt := s.history.check(id, m.Dup)
	if isRepeat {
		return nil
	}
	if o.Refusal == nil {
		o.Refusal = doubt
	}
	s.history.add(id)
	s.count++
	o.Origin.Partition, o.Origin.Next, o.Origin.Sum = partition, s.count, uint64(id)
	return s.in.Add(ctx, o)
}
