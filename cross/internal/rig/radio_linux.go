package rig

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// RadioHost is the address of the far end of every [Radio]. It is a loopback address, so that a broker that
// advertises it can also be used without a radio.
const RadioHost = "127.0.0.2"

// The scripts that set up the two ends of a radio.
const (
	commonSetup = `ip link set lo up
		ip link set radio up
		echo 1 >/proc/sys/net/ipv4/conf/radio/route_localnet
		`
	farSetup = commonSetup + `ip address add 192.0.2.2/24 dev radio`

	// A board's congestion control is loss-based, whatever this host uses. Linux always lets a namespace choose
	// Reno. A route could name CUBIC, but that would override the choice of a socket.
	siteSetup = commonSetup + `ip address add 192.0.2.1/24 dev radio
		ip route add table local unicast ` + RadioHost + ` dev radio src 192.0.2.1
		echo cubic >` + congestionControl + ` || echo reno >` + congestionControl

	congestionControl = "/proc/sys/net/ipv4/tcp_congestion_control"
	threadNamespace   = "/proc/thread-self/ns/net"
)

// Conditions describes the link that a [Radio] simulates. The zero value has no delay, rate limit or loss.
type Conditions struct {
	Link
	Loss       float64 // probability that a packet is lost, in each direction
	NoCoverage bool    // all packets are dropped silently, including those in transit
}

// Radio carries IPv4 packets between TUN devices in two network namespaces of its own: the site and the far end.
// Unlike with an [Uplink], the kernel's TCP sees the link, so there are headers, slow start and retransmissions.
type Radio struct {
	CongestionControl string // the default at the site

	site, far radioEnd
	running   sync.WaitGroup

	mu         sync.Mutex
	conditions Conditions
	traffic    Traffic
}

// NewRadio returns a radio with zero Conditions. It fails without root, /dev/net/tun or iproute2.
func NewRadio() (*Radio, error) {
	r := &Radio{}
	if err := r.open(); err != nil {
		r.Close()
		return nil, fmt.Errorf("creating a packet-level link, which needs root, /dev/net/tun and iproute2: %w", err)
	}
	r.running.Go(func() { r.carry(r.far.tun, r.site.tun, &r.traffic.Sent, 1) })
	r.running.Go(func() { r.carry(r.site.tun, r.far.tun, &r.traffic.Received, 2) })
	return r, nil
}

func (r *Radio) open() error {
	if err := r.far.open(farSetup); err != nil {
		return err
	}
	if err := r.site.open(siteSetup); err != nil {
		return err
	}
	return r.AtSite(func() error {
		name, err := os.ReadFile(congestionControl)
		r.CongestionControl = strings.TrimSpace(string(name))
		return err
	})
}

// AtSite calls f in the site's namespace. Sockets that f opens and processes that it starts stay there.
// Goroutines that it starts run in the host's namespace.
func (r *Radio) AtSite(f func() error) error { return inNamespace(r.site.enter, f) }

// Dial connects from the site to an IP address and port.
func (r *Radio) Dial(ctx context.Context, network, address string) (c net.Conn, err error) {
	err = r.AtSite(func() error {
		c, err = new(net.Dialer).DialContext(ctx, network, address)
		return err
	})
	return c, err
}

// Listen listens at the far end. The host of the address must be [RadioHost].
func (r *Radio) Listen(ctx context.Context, address string) (l net.Listener, err error) {
	config := net.ListenConfig{KeepAlive: -1} // Go's probes would count as the sender's traffic
	err = inNamespace(r.far.enter, func() error {
		l, err = config.Listen(ctx, "tcp", address)
		return err
	})
	return l, err
}

// Set changes the conditions immediately.
func (r *Radio) Set(c Conditions) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.conditions = c
}

func (r *Radio) current() Conditions {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.conditions
}

// Traffic returns the IP bytes transmitted so far. That includes packets that were lost on the way, but not those
// that met a full queue or no coverage.
func (r *Radio) Traffic() Traffic {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.traffic
}

// Close removes the link. The kernel removes each namespace when its last process and socket are gone.
func (r *Radio) Close() {
	for _, end := range []radioEnd{r.site, r.far} {
		_ = end.tun.Close()
		_ = end.namespace.Close()
	}
	r.running.Wait()
}

// carry simulates one direction until a read fails. Each read and each write is one packet. transmitted is a field
// of r.traffic, and seed determines which packets are lost.
func (r *Radio) carry(to io.Writer, from io.Reader, transmitted *int64, seed uint64) {
	inTransit := make(chan packet, maxInTransit)
	defer close(inTransit)
	r.running.Go(func() {
		for p := range inTransit {
			time.Sleep(time.Until(p.arrival))
			if !r.current().NoCoverage {
				_, _ = to.Write(p.data) // a failure is one more lost packet
			}
		}
	})
	random := rand.New(rand.NewPCG(seed, 0))
	buf := make([]byte, 1500) // the MTU of a TUN device
	var freeAt time.Time      // when all queued packets have been transmitted
	for {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		c := r.current()
		now := time.Now()
		queued := max(0, freeAt.Sub(now))
		isFull := queued > max(250*time.Millisecond, 2*c.RoundTrip)
		isIPv4 := buf[0]>>4 == 4 // the kernel also sends IPv6 router solicitations
		if c.NoCoverage || isFull || !isIPv4 {
			continue
		}
		freeAt = now.Add(queued + c.transmitTime(n))
		r.mu.Lock()
		*transmitted += int64(n)
		r.mu.Unlock()
		if random.Float64() >= c.Loss {
			inTransit <- packet{bytes.Clone(buf[:n]), freeAt.Add(c.RoundTrip / 2)}
		}
	}
}

// radioEnd is a network namespace with a TUN device. It has no name, so a killed process leaves nothing behind.
type radioEnd struct{ namespace, tun *os.File }

func (e *radioEnd) open(setup string) error {
	create := func() error { return unix.Unshare(unix.CLONE_NEWNET) }
	return inNamespace(create, func() (err error) {
		if e.namespace, err = os.Open(threadNamespace); err != nil {
			return err
		}
		if e.tun, err = openTUN("radio"); err != nil {
			return err
		}
		_, err = command("sh", "-ec", setup)
		return err
	})
}

func (e *radioEnd) enter() error { return unix.Setns(int(e.namespace.Fd()), unix.CLONE_NEWNET) }

// inNamespace calls f on a thread that enter has moved to another network namespace.
func inNamespace(enter, f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	previous, err := os.Open(threadNamespace)
	if err != nil {
		return err
	}
	defer previous.Close()
	if err := enter(); err != nil {
		return err
	}
	defer func() {
		if err := unix.Setns(int(previous.Fd()), unix.CLONE_NEWNET); err != nil {
			panic(err) // other goroutines would run on this thread, in the wrong namespace
		}
	}()
	return f()
}

func openTUN(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	// os.Open would add the file to Go's poller, which only works after TUNSETIFF.
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}
