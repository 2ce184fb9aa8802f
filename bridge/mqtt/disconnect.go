package mqtt

import (
	"errors"
	"io"

	"cistern/gossip/sys"

	"cistern/bridge/mqtt/packet"
)

// findDisconnect searches the unread bytes of a connection for a DISCONNECT, after its client has connected again. On a busy
// gateway, the new CONNECT may be handled before the DISCONNECT. If the DISCONNECT was ignored, the client's will would be
// published, and its session would stay. findDisconnect returns err if there is no DISCONNECT.
func (c *conn) findDisconnect(err error) error {
	if !errors.Is(err, errEnded) || c.successor.Load() == nil || !c.isPlain {
		return err
	}
	rest := packet.NewReader(io.MultiReader(c.in.Rest(), io.LimitReader((*unreadBytes)(c), unreadBytesMax)), c.s.limits.PacketBytes, nil)
	for {
		h, body, end := rest.Next()
		if end != nil {
			return err
		}
		if h.Type == packet.TypeDisconnect {
			if reason := c.disconnected(body); errors.Is(reason, errLeft) || errors.Is(reason, errLeftWill) {
				return reason
			}
			return err
		}
	}
}

// unreadBytesMax limits the bytes that findDisconnect reads from the socket, since a client may send faster than it reads.
// The limit is larger than the receive buffers of Linux by default.
const unreadBytesMax = 8 << 20

// unreadBytes reads the bytes that have arrived on a connection, and does not wait for more.
type unreadBytes conn

// Read implements io.Reader.
func (u *unreadBytes) Read(p []byte) (n int, err error) {
	failed := u.socket.Control(func(fd uintptr) { n, err = sys.Read(fd, p) })
	if failed != nil || err != nil || n <= 0 {
		return 0, io.EOF
	}
	return n, nil
}
