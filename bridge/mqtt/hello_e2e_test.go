//go:build e2e

package mqtt

import (
	"bytes"
	"crypto/tls"
	"net"
	"os/exec"
	"slices"
	"testing"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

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
