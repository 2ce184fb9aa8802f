package mqtt

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	"os/exec"
	"slices"
	"sync/atomic"
	"testing"
	"testing/iotest"

	"golang.org/x/crypto/cryptobyte"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/packet"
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

// A client that requests small records gets them, both for bursts and for large messages. Other clients still
// get large records.
func TestSmallTLSRecords(t *testing.T) {
	if _, err := exec.LookPath("openssl"); err != nil {
		t.Skip("openssl is not installed") // crypto/tls cannot request small records
	}
	a := certstest.New(t, "authority")
	g := autoCommit(startTLS(t, a))

	smallAddress, smallRecords := recordMeter(t, g.addr)
	openssl := exec.CommandContext(t.Context(), "openssl", "s_client", "-quiet", "-tls1_2", "-cipher", "AESGCM", "-maxfraglen", "512", "-connect", smallAddress)
	in, inErr := openssl.StdinPipe()
	out, outErr := openssl.StdoutPipe()
	for _, err := range []error{inErr, outErr, openssl.Start()} {
		await.NoError(t, err)
	}
	t.Cleanup(func() { openssl.Wait() })
	unused, _ := net.Pipe()
	nc := pipeConn{unused, in, out}
	small := &client{t: t, nc: nc, in: packet.NewReader(nc, packet.MaxRemainingLength, nil), v: packet.V311}

	ordinaryAddress, ordinaryRecords := recordMeter(t, g.addr)
	g.addr = ordinaryAddress
	ordinary := g.dial(packet.V311).secure(&tls.Config{RootCAs: a.Pool, MaxVersion: tls.VersionTLS12})
	for id, c := range map[string]*client{"small": small, "ordinary": ordinary} {
		c.expectConnack(packet.Success, id)
		c.subscribe("t", 0)
	}
	g.addr = g.Addrs()[0].String()
	publisher := g.dial(packet.V311).secure(&tls.Config{RootCAs: a.Pool})
	publisher.expectConnack(packet.Success, "publisher")
	sizes := append(slices.Repeat([]int{100}, 50), 200_000)
	for i, size := range sizes {
		publisher.publishAcked("t", uint16(i+1), func(p *packet.Publish) { p.Payload = bytes.Repeat([]byte{byte(i)}, size) })
	}
	for i, size := range sizes {
		for _, c := range []*client{small, ordinary} {
			if got := c.expectPublish().Payload; !bytes.Equal(got, bytes.Repeat([]byte{byte(i)}, size)) {
				t.Fatalf("message %d: got %d bytes that differ from the %d that were sent", i, len(got), size)
			}
		}
	}
	const gcmOverhead = 8 + 16
	if got := smallRecords.Load(); got != 512+gcmOverhead {
		t.Errorf("the largest record for the small client has %d bytes, want %d", got, 512+gcmOverhead)
	}
	if got := ordinaryRecords.Load(); got < 4096 {
		t.Errorf("the largest record for the ordinary client has only %d bytes", got)
	}
}
