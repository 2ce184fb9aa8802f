package mqtt

import (
	"container/list"
	"errors"
	"sync"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
)

// A large message is not copied to each subscriber's output. Subscribers share it through a cache, and each
// one copies only the chunk that it is about to write. When the cache is full, it drops the least recently
// used message, even in the middle of a packet; the next chunk is then reread from the log. A slow subscriber
// therefore cannot withhold memory from the others, and nobody has to be disconnected. The cost is extra
// reads when subscribers are working on more distinct messages than the cache can hold.

const (
	maxCopiedBytes = 16 << 10 // larger messages are always sent from the cache
	chunkBytes     = 4 << 10
)

// largeCache holds the large messages that are being sent to subscribers.
type largeCache struct {
	memory *quarter // for content that can be reread
	pinned *quarter // for content that has no record

	mu     sync.Mutex // acquired after conn.mu
	all    map[largeKey]*largeMessage
	loaded list.List // *largeMessage entries whose content can be reread, most recently used first
}

// largeKey identifies a message. It includes the time and size, because an offset may hold a different record
// after an unclean leader election.
type largeKey struct {
	partition metadata.PartitionID
	offset    int64
	time      int64 // in ms
	size      int
	unstored  *record.Message // set if there is no record yet; see fanout.Fanout.Receive
}

func keyOf(m *record.Message) largeKey {
	if m.Partition == (metadata.PartitionID{}) {
		return largeKey{unstored: m}
	}
	return largeKey{partition: m.Partition, offset: m.Offset, time: m.Time.UnixMilli(), size: len(m.Payload)}
}

// largeMessage is a cache entry.
type largeMessage struct {
	key     largeKey
	stub    *record.Message // the message without its payload and properties
	loading sync.Mutex      // held while the content is being reread

	// largeCache.mu guards the fields below.
	packets  int           // number of packets that refer to it
	content  *content      // nil if it was dropped
	reserved int           // bytes of memory
	element  *list.Element // in largeCache.loaded, or nil
}

// content is a message whose user properties are already encoded, so that they can be copied in chunks.
type content struct {
	record.Message
	users []byte
}

// acquire returns the entry for m and its content. The caller must call release. acquire returns nil if m has
// no record and there is no memory for it.
func (lc *largeCache) acquire(m *record.Message) (*largeMessage, *content) {
	lc.mu.Lock()
	defer lc.mu.Unlock()
	key := keyOf(m)
	l := lc.all[key]
	if l == nil {
		l = &largeMessage{key: key, stub: &record.Message{Topic: m.Topic, Partition: m.Partition, Offset: m.Offset, Expires: m.Expires, Size: m.Size}}
	}
	if l.content == nil && !lc.load(l, m) {
		return nil, nil
	}
	lc.all[key] = l
	l.packets++
	return l, l.content
}

// load sets l's content to m, dropping other content until it fits. mu must be held.
func (lc *largeCache) load(l *largeMessage, m *record.Message) bool {
	c := &content{Message: record.Message{Topic: m.Topic, Payload: m.Payload, Expires: m.Expires, Properties: m.Properties}}
	c.users = c.Properties.CutUserProperties()
	size := m.Size + len(c.users)
	if l.key.unstored != nil {
		if !lc.pinned.Reserve(size) {
			return false
		}
		l.content = c
		l.reserved = size
		return true
	}
	for !lc.memory.Reserve(size) {
		last := lc.loaded.Back()
		if last == nil { // allow one message to exceed the limit, so that deliveries make progress
			size = 0
			break
		}
		lc.drop(last.Value.(*largeMessage))
	}
	l.content = c
	l.reserved = size
	l.element = lc.loaded.PushFront(l)
	return true
}

// drop frees l's content. mu must be held.
func (lc *largeCache) drop(l *largeMessage) {
	if l.element != nil {
		lc.loaded.Remove(l.element)
		lc.memory.Release(l.reserved)
	} else {
		lc.pinned.Release(l.reserved)
	}
	l.content = nil
	l.reserved = 0
	l.element = nil
}

// release is called when a packet has been written or abandoned. p may be nil.
func (lc *largeCache) release(p *largePacket) {
	if p == nil {
		return
	}
	lc.mu.Lock()
	defer lc.mu.Unlock()
	p.packets--
	if p.packets == 0 {
		lc.drop(p.largeMessage)
		delete(lc.all, p.key)
	}
}

// use returns the content of l, or nil if it was dropped. If m is not nil, it replaces dropped content.
func (lc *largeCache) use(l *largeMessage, m *record.Message) *content {
	lc.mu.Lock()
	defer lc.mu.Unlock()
	switch {
	case l.element != nil:
		lc.loaded.MoveToFront(l.element)
	case l.content == nil && m != nil:
		lc.load(l, m)
	}
	return l.content
}

var errMessageGone = &packet.Error{Reason: packet.UnspecifiedError, Detail: "a large message was deleted or replaced before the client had read it"}

// largeContent returns l's content. If it was dropped, it is reread from the log or from the retained messages.
func (s *Server) largeContent(l *largeMessage) (*content, error) {
	l.loading.Lock()
	defer l.loading.Unlock()
	if c := s.large.use(l, nil); c != nil {
		return c, nil
	}
	m, err := s.fanout.Find(l.key.partition, l.key.offset)
	if m == nil && s.config.Retained != nil {
		m = s.config.Retained.Get(l.stub.Topic)
	}
	switch {
	case m != nil && keyOf(m) == l.key:
		return s.large.use(l, m), nil
	case err == nil || errors.Is(err, segstore.ErrUnknownStream):
		return nil, errMessageGone
	}
	return nil, err
}

// largePacket is the PUBLISH of a large message for one subscriber.
type largePacket struct {
	*largeMessage
	publishFlags
	size int // of the packet
	at   int // its position in buffer.b
}

// newLargePacket returns the packet for m, or nil if there is no memory. The caller must call
// largeCache.release. mu must be held.
func (c *conn) newLargePacket(m *record.Message, delivery fanout.Delivery) *largePacket {
	l, content := c.s.large.acquire(m)
	if l == nil {
		return nil
	}
	flags := publishFlags{qos: delivery.QoS, ids: delivery.IDs}
	p := flags.publish(&content.Message)
	return &largePacket{largeMessage: l, size: p.Size(c.version)}
}

// writeLarge writes a packet in chunks, so that it holds only one chunk while it waits for the client. It
// runs on the writer.
func (c *conn) writeLarge(p *largePacket) error {
	chunk := buffers.Get().(*buffer)
	defer chunk.free()
	for sent := 0; sent < p.size; sent += len(chunk.b) {
		content, err := c.awaitContent(p.largeMessage)
		if err != nil {
			return err
		}
		chunk.b = p.appendChunk(chunk.b[:0], content, c.version, sent)
		if len(chunk.b) == 0 { // a different record with the same key
			return errMessageGone
		}
		if err := c.writeAll(chunk.b); err != nil {
			return err
		}
		c.chunkWrittenAt.Store(int64(time.Since(c.s.startTime)))
	}
	return nil
}

// awaitContent returns l's content, retrying while the log is unreadable. It runs on the writer.
func (c *conn) awaitContent(l *largeMessage) (*content, error) {
	backoff := retry.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	for end := time.Now().Add(c.s.limits.WriteTimeout); ; {
		content, err := c.s.largeContent(l)
		switch {
		case err == nil:
			return content, nil
		case errors.Is(err, errMessageGone):
			c.s.count.deliveryMissed.Inc()
			return nil, err
		case time.Now().After(end) || backoff.Sleep(c.ctx) != nil: // acks are queued behind the packet
			return nil, &packet.Error{Reason: packet.ServerBusy, Detail: "a large message can't be reread right now: " + err.Error()}
		}
	}
}

// appendChunk appends up to chunkBytes of the packet, starting at byte offset from, to dst, which must be
// empty.
func (p *largePacket) appendChunk(dst []byte, c *content, v packet.Version, from int) []byte {
	parts := [3][]byte{2: c.Payload}
	if v == packet.V5 {
		parts[1] = c.users
	}
	if headSize := p.size - len(parts[1]) - len(parts[2]); from < headSize {
		publish := p.publish(&c.Message)
		parts[0] = publish.AppendHead(nil, v)
	} else {
		from -= headSize
	}
	for _, part := range parts {
		skipped := min(from, len(part))
		part = part[skipped:]
		from -= skipped
		dst = append(dst, part[:min(len(part), chunkBytes-len(dst))]...)
	}
	return dst
}
