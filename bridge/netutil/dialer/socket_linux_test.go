package dialer

import (
	"errors"
	"io"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"cistern/bridge/netutil/progress"
	"cistern/gossip/base/await"
)

func TestSocketOptions(t *testing.T) {
	var d Dialer
	c, err := d.Dial(t.Context(), "tcp", listen(t, func(c net.Conn) { io.Copy(io.Discard, c) }))
	await.NoError(t, err)
	socket, _ := progress.Socket(c)
	await.NoError(t, socket.Control(func(fd uintptr) {
		if name, _ := unix.GetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION); (name == "bbr") == LacksBBR() {
			t.Errorf("got the congestion control %q, and %t from LacksBBR", name, LacksBBR())
		}
		if idle, _ := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_KEEPIDLE); idle <= 50 || idle > 55 {
			t.Errorf("got probes after %d s, want them later than an MQTT ping and before a NAT expires", idle)
		}
		if limit, _ := unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT); limit != 0 {
			t.Errorf("the dial's limit of %d ms still applies", limit)
		}
	}))
	cause := errors.New("no coverage")
	d.Abort(cause)
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, cause) {
		t.Errorf("got %v after Abort, want its cause", err)
	}
}
