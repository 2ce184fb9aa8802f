package progress

import (
	"time"

	"golang.org/x/sys/unix"
)

func stateOf(fd int) State {
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return State{}
	}
	pending, _ := unix.IoctlGetUint32(fd, unix.SIOCOUTQ) // 0 after an error
	ago := func(ms uint32) time.Time { return time.Now().Add(-time.Duration(ms) * time.Millisecond) }
	// A peer that is gone sends no acknowledgements. A peer that does not read sends some, and gets no data.
	sentAt := ago(max(info.Last_ack_recv, info.Last_data_sent))
	return State{Acked: info.Bytes_acked, Pending: int(pending), SentAt: sentAt, ReceivedAt: ago(info.Last_data_recv), Retransmits: int(info.Retransmits)}
}
