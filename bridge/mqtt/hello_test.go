package mqtt

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/iotest"

	"golang.org/x/crypto/cryptobyte"

	"cistern/gossip/base/await"
)

// helloWith returns a ClientHello with the given extensions, split into records of at most size bytes.
func helloWith(extensions []byte, size int) []byte {
	var message, records cryptobyte.Builder
	message.AddUint8(1)
	message.AddUint24LengthPrefixed(func(b *cryptobyte.Builder) {
		b.AddBytes(make([]byte, 2+32))
		b.AddBytes([]byte{0, 0, 2, 0xc0, 0x2f, 1, 0}) // no session, one cipher suite, no compression
		b.AddUint16LengthPrefixed(func(b *cryptobyte.Builder) { b.AddBytes(extensions) })
	})
	for fragment := range slices.Chunk(message.BytesOrPanic(), size) {
		records.AddBytes([]byte{22, 3, 1})
		records.AddUint16LengthPrefixed(func(b *cryptobyte.Builder) { b.AddBytes(fragment) })
	}
	return records.BytesOrPanic()
}

// readerConn is a read-only connection.
type readerConn struct {
	net.Conn
	r io.Reader
}

func (c readerConn) Read(p []byte) (int, error) { return c.r.Read(p) }

// readHello passes bytes through a helloReader, and returns its limit.
func readHello(t *testing.T, input []byte) uint32 {
	h := &helloReader{Conn: readerConn{r: iotest.OneByteReader(bytes.NewReader(input))}}
	if got, _ := io.ReadAll(h); !bytes.Equal(got, input) {
		t.Errorf("read %x, want %x", got, input)
	}
	if len(h.seen) >= maxHelloSize {
		t.Errorf("%d bytes are still buffered", len(h.seen))
	}
	return h.recordLimit.Load()
}

func TestClientHelloRecordLimit(t *testing.T) {
	for extensions, want := range map[string]uint32{
		"":                                 0,
		"\x00\x01\x00\x01\x01":             512,
		"\x00\x01\x00\x01\x04":             4096,
		"\x00\x01\x00\x01\x00":             0,
		"\x00\x01\x00\x01\xff":             0,
		"\x00\x01\x00\x09\x01":             0,
		"\x00\x1c\x00\x02\x04\x01":         1024,
		"\x00\x1c\x00\x02\x00\x00":         63,
		"\x00\x1c\x00\x02\x40\x01":         0, // Firefox and GnuTLS send the largest limit
		"\x00\x17\x00\x00" + mfl1K:         1024,
		mfl1K + "\x00\x1c\x00\x02\x08\x01": 2048,
	} {
		for _, size := range []int{1 << 14, 7} {
			if got := readHello(t, helloWith([]byte(extensions), size)); got != want {
				t.Errorf("%x in records of %d bytes: got %d, want %d", extensions, size, got, want)
			}
		}
	}
	if got := readHello(t, helloWith(make([]byte, 2*maxHelloSize), 1<<14)); got != 0 {
		t.Errorf("a huge hello: got %d, want 0", got)
	}
}

// mfl1K is a max_fragment_length extension that requests 1024 bytes.
const mfl1K = "\x00\x01\x00\x01\x02"

func FuzzHello(f *testing.F) {
	f.Add(helloWith([]byte(mfl1K), 20))
	f.Fuzz(func(t *testing.T, input []byte) {
		if limit := readHello(t, input); limit != 0 && limit < 63 {
			t.Errorf("got limit %d", limit)
		}
	})
}

// recordMeter is a proxy for one TLS 1.2 connection. It measures the largest application data record that the
// server sends.
func recordMeter(t *testing.T, server string) (address string, largest *atomic.Int64) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	await.NoError(t, err)
	far, err := net.Dial("tcp", server)
	await.NoError(t, err)
	t.Cleanup(func() { ln.Close(); far.Close() })
	largest = new(atomic.Int64)
	go func() {
		near, err := ln.Accept()
		if err != nil {
			return
		}
		defer near.Close()
		go io.Copy(far, near)
		const applicationData = 23
		for header := make([]byte, 5); ; {
			if _, err := io.ReadFull(far, header); err != nil {
				return
			}
			size := int64(binary.BigEndian.Uint16(header[3:]))
			if header[0] == applicationData {
				largest.Store(max(largest.Load(), size))
			}
			near.Write(header)
			io.CopyN(near, far, size)
		}
	}()
	return ln.Addr().String(), largest
}

// pipeConn is a connection over the standard input and output of a process.
type pipeConn struct {
	net.Conn // supplies the methods that the client does not rely on
	in       io.Writer
	out      io.Reader
}

func (c pipeConn) Read(p []byte) (int, error)  { return c.out.Read(p) }
func (c pipeConn) Write(p []byte) (int, error) { return c.in.Write(p) }
