package nbd

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"path/filepath"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

// client is a minimal NBD client.
type client struct {
	t      *testing.T
	conn   net.Conn
	cookie uint64
}

// startServer serves a new card, and returns a client that is connected to the server.
func startServer(t *testing.T) (*Card, *Server, *client) {
	t.Helper()
	card, _ := newCard(t, testBlocks)
	socket := filepath.Join(t.TempDir(), "s")
	s, err := Listen(card, socket)
	must(t, err)
	t.Cleanup(func() { s.Close() })
	conn, err := net.Dial("unix", socket)
	must(t, err)
	must(t, conn.SetDeadline(time.Now().Add(await.Limit)))
	t.Cleanup(func() { conn.Close() })
	return card, s, &client{t: t, conn: conn}
}

func (c *client) send(parts ...any) {
	c.t.Helper()
	var b bytes.Buffer
	for _, p := range parts {
		must(c.t, binary.Write(&b, binary.BigEndian, p))
	}
	_, err := c.conn.Write(b.Bytes())
	must(c.t, err)
}

func (c *client) receive(n int) []byte {
	c.t.Helper()
	b := make([]byte, n)
	_, err := io.ReadFull(c.conn, b)
	must(c.t, err)
	return b
}

// option sends an option and returns the kinds of all its replies.
func (c *client) option(number uint32) (kinds []uint32) {
	c.t.Helper()
	c.send(uint64(magicOption), number, uint32(0))
	for {
		head := c.receive(20)
		kind := binary.BigEndian.Uint32(head[12:])
		c.receive(int(binary.BigEndian.Uint32(head[16:])))
		kinds = append(kinds, kind)
		if kind != replyInfo {
			return kinds
		}
	}
}

// negotiate does the handshake and chooses the export.
func (c *client) negotiate() {
	c.t.Helper()
	c.receive(18)
	c.send(uint32(flagFixedNewstyle | flagNoZeroes))
	if k := c.option(99); k[0] != replyUnsupported {
		c.t.Fatalf("an unknown option: got replies %v, want %d", k, uint32(replyUnsupported))
	}
	if k := c.option(optionGo); len(k) != 3 || k[2] != replyAck {
		c.t.Fatalf("option GO: got replies %v, want 3, the last one %d", k, replyAck)
	}
}

// request sends a command and returns the error code of the reply.
func (c *client) request(flags, command uint16, off uint64, n uint32, data []byte) uint32 {
	c.t.Helper()
	c.cookie++
	c.send(uint32(magicRequest), flags, command, c.cookie, off, n, data)
	b := c.receive(16)
	if binary.BigEndian.Uint32(b) != magicReply || binary.BigEndian.Uint64(b[8:]) != c.cookie {
		c.t.Fatalf("got reply % x, want one to request %d", b, c.cookie)
	}
	return binary.BigEndian.Uint32(b[4:])
}

func TestServerHandlesRequests(t *testing.T) {
	card, s, c := startServer(t)
	c.negotiate()
	data := filled(blockBytes, 'x')
	if code := c.request(0, commandWrite, 512, blockBytes, data); code != 0 {
		t.Fatalf("write: got code %d, want 0", code)
	}
	if code := c.request(0, commandRead, 512, blockBytes, nil); code != 0 || !bytes.Equal(c.receive(blockBytes), data) {
		t.Fatalf("read: got code %d, or wrong data; want code 0 and the data written", code)
	}
	if len(card.cache) != 2 {
		t.Errorf("%d blocks in the cache, want 2", len(card.cache))
	}
	if code := c.request(0, commandFlush, 0, 0, nil); code != 0 || len(card.cache) != 0 {
		t.Errorf("flush: got code %d and %d blocks in the cache, want 0 and 0", code, len(card.cache))
	}
	if code := c.request(commandFUA, commandWrite, 0, 512, data[:512]); code != 0 || len(card.cache) != 0 {
		t.Errorf("write-through: got code %d and %d blocks in the cache, want 0 and 0", code, len(card.cache))
	}
	if code := c.request(0, commandWrite, testBlocks*blockBytes-1, 2, data[:2]); code != errorInvalid {
		t.Errorf("a write beyond the end: got code %d, want %d", code, errorInvalid)
	}
	if code := c.request(0, 77, 0, 0, nil); code != errorInvalid {
		t.Errorf("an unknown command: got code %d, want %d", code, errorInvalid)
	}
	c.send(uint32(magicRequest), uint16(0), uint16(commandDisconnect), uint64(0), uint64(0), uint32(0))
	if _, err := c.conn.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("after a disconnect: got %v, want %v", err, io.EOF)
	}
	must(t, s.Close())
}

func TestNoReplyAfterPowerCut(t *testing.T) {
	card, s, c := startServer(t)
	c.negotiate()
	card.PowerCut(1)
	c.send(uint32(magicRequest), uint16(0), uint16(commandFlush), uint64(1), uint64(0), uint32(0))
	responded := make(chan error, 1)
	go func() {
		_, err := c.conn.Read(make([]byte, 1))
		responded <- err
	}()
	// Read returns an error only if the connection was closed without a reply.
	must(t, s.Close())
	if err := <-responded; err == nil {
		t.Error("got a reply to a flush without power, want none")
	}
}

func TestInvalidMessagesCloseConnection(t *testing.T) {
	for name, bad := range map[string][]any{
		"flags":       {uint32(1 << 31)},
		"wrong magic": {uint32(flagFixedNewstyle), uint64(1), uint64(2)},
		"long option": {uint32(flagFixedNewstyle), uint64(magicOption), uint32(optionGo), uint32(maxOptionBytes + 1)},
	} {
		t.Run(name, func(t *testing.T) {
			_, s, c := startServer(t)
			c.receive(18)
			c.send(bad...)
			if _, err := c.conn.Read(make([]byte, 1)); err != io.EOF {
				t.Errorf("the connection is still open: %v", err)
			}
			if err := s.Close(); !errors.Is(err, ErrProtocol) {
				t.Errorf("the server's error: got %v, want %v", err, ErrProtocol)
			}
		})
	}
}

// FuzzServe checks that the server returns one of the expected errors for any input.
func FuzzServe(f *testing.F) {
	be := binary.BigEndian
	begin := be.AppendUint32(nil, flagFixedNewstyle|flagNoZeroes)
	begin = be.AppendUint32(be.AppendUint32(be.AppendUint64(begin, magicOption), optionGo), 0)
	request := func(command uint16, off uint64, n uint32) []byte {
		b := be.AppendUint16(be.AppendUint16(be.AppendUint32(nil, magicRequest), 0), command)
		return be.AppendUint32(be.AppendUint64(be.AppendUint64(b, 5), off), n)
	}
	f.Add([]byte{})
	f.Add(begin)
	f.Add(append(bytes.Clone(begin), request(commandRead, 0, 512)...))
	f.Add(append(append(bytes.Clone(begin), request(commandWrite, 512, 4)...), "data"...))
	f.Add(append(bytes.Clone(begin), request(commandFlush, 0, 0)...))
	f.Add(append(bytes.Clone(begin), request(commandRead, 1<<63, 1<<31)...))
	f.Fuzz(func(t *testing.T, in []byte) {
		card, _ := newCard(t, 4)
		s := &Server{card: card, done: make(chan struct{})}
		var out bytes.Buffer
		err := s.serve(struct {
			io.Reader
			io.Writer
		}{bytes.NewReader(in), &out})
		if err == nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, ErrProtocol) {
			return
		}
		t.Errorf("unexpected error: %v", err)
	})
}
