package gossip

import (
	"net"
	"slices"

	"github.com/hashicorp/memberlist"
)

// messageMark is the first byte of a message of Send. No name begins with it, so a version without messages ignores it
// as the heartbeat of an unknown member.
const messageMark = 0

// messagesMax limits the messages that wait for their reader.
const messagesMax = 64

// Send sends a message to a member, in one encrypted UDP packet. The member may count as dead. The message is lost without an
// error if the member is unknown, or Run is not running.
func (m *Membership) Send(to string, b []byte) {
	list, members := m.list.Load(), m.Members()
	i := slices.IndexFunc(members, func(x Member) bool { return x.Name == to })
	if list == nil || i < 0 {
		return
	}
	if addr, err := net.ResolveUDPAddr("udp", members[i].Addr); err == nil {
		_ = list.SendBestEffort(&memberlist.Node{Name: to, Addr: addr.IP, Port: uint16(addr.Port)}, append([]byte{messageMark}, b...))
	}
}

// Messages returns the messages that members have sent by Send. If the reader falls behind, further ones are lost.
func (m *Membership) Messages() <-chan []byte { return m.messages }

func (m *Membership) queueMessage(b []byte) {
	select {
	case m.messages <- slices.Clone(b): // memberlist uses b again
	default:
	}
}
