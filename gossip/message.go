package gossip

import (
	"net"
	"slices"

	"github.com/hashicorp/memberlist"
)

// messagePrefix is the first byte of every message sent with Send. No gateway name starts with it, which
// tells a message from a heartbeat.
const messagePrefix = 0

// maxMessages is the capacity of the queue of unread messages.
const maxMessages = 64

// Send sends a best-effort message to a member, in a single encrypted UDP packet. It sends even if the member
// is considered dead. The message is silently dropped if the member is unknown or Run is not running.
func (m *Membership) Send(to string, b []byte) {
	list := m.list.Load()
	members := m.Members()
	i := slices.IndexFunc(members, func(x Member) bool { return x.Name == to })
	if list == nil || i < 0 {
		return
	}
	if addr, err := net.ResolveUDPAddr("udp", members[i].Addr); err == nil {
		_ = list.SendBestEffort(&memberlist.Node{Name: to, Addr: addr.IP, Port: uint16(addr.Port)}, append([]byte{messagePrefix}, b...))
	}
}

// Messages returns the channel of messages that members have sent with Send. New messages are dropped if the
// reader falls behind.
func (m *Membership) Messages() <-chan []byte { return m.messages }

func (m *Membership) queueMessage(b []byte) {
	select {
	case m.messages <- slices.Clone(b): // memberlist reuses b
	default:
	}
}
