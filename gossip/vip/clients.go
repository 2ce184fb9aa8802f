package vip

import (
	"cmp"
	"encoding/binary"
	"hash/maphash"
	"net/netip"
	"slices"
	"sync"
)

// Connection is a client's TCP connection to the virtual IP.
type Connection struct {
	Client netip.AddrPort // has no zone, and an IPv4 address is not mapped to IPv6
	Port   uint16         // the listener's port
}

// Connections are grouped into buckets, and a bucket is always sent in full. This needs no change log and
// recovers from any packet loss.
const (
	bucketCount = 1024
	// maxPageBytes keeps a page within one packet, even through a tunnel. It limits a bucket to 120
	// connections with IPv4 and 48 with IPv6. A bucket is unlikely to fill up below 80,000 and 25,000 total
	// connections, respectively.
	maxPageBytes   = 1000
	bucketOverhead = 40 // upper bound on the encoded size of an empty bucket
)

// bucket is a subset of the owner's connections.
type bucket struct {
	Index       uint16 `msgpack:"i"`
	Connections []byte `msgpack:"c"` // for each connection: listener port, client port and client IP address, in network byte order
}

// page holds the buckets whose last change has a version in (After, Until].
type page struct {
	After   uint64   `msgpack:"a"`
	Until   uint64   `msgpack:"u"`
	Buckets []bucket `msgpack:"b"`
}

func (c Connection) appendTo(b []byte) []byte {
	b = binary.BigEndian.AppendUint16(b, c.Port)
	b = binary.BigEndian.AppendUint16(b, c.Client.Port())
	return append(b, c.Client.Addr().AsSlice()...)
}

// encodedSize returns the encoded size of a connection in the given address's family.
func encodedSize(family netip.Addr) int { return 4 + family.BitLen()/8 }

// clientTable holds this gateway's connections to the virtual IP. It is safe for concurrent use.
type clientTable struct {
	mu      sync.Mutex
	version uint64 // incremented on every change
	buckets map[uint16]*versionedBucket
}

type versionedBucket struct {
	version     uint64
	connections []byte // see bucket
}

var bucketSeed = maphash.MakeSeed() // random, so that no client can choose its bucket

// set adds or removes a connection. A connection that was added twice must be removed twice, because a device
// may reuse its port before the server has cleaned up the previous connection.
func (t *clientTable) set(c Connection, open bool) {
	entry := c.appendTo(nil)
	index := uint16(maphash.Bytes(bucketSeed, entry) % bucketCount)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.buckets == nil {
		t.buckets = map[uint16]*versionedBucket{}
	}
	b := cmp.Or(t.buckets[index], &versionedBucket{})
	t.version++
	t.buckets[index] = b
	b.version = t.version
	if open {
		b.connections = append(b.connections, entry...)
		return
	}
	for at := 0; at+len(entry) <= len(b.connections); at += len(entry) {
		if slices.Equal(b.connections[at:at+len(entry)], entry) {
			b.connections = slices.Delete(b.connections, at, at+len(entry))
			return
		}
	}
}

func (t *clientTable) currentVersion() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.version
}

// pageAfter returns as many of the changes after version as fit in a page, oldest first.
func (t *clientTable) pageAfter(version uint64) *page {
	t.mu.Lock()
	defer t.mu.Unlock()
	var changed []uint16
	for index, b := range t.buckets {
		if b.version > version {
			changed = append(changed, index)
		}
	}
	slices.SortFunc(changed, func(a, b uint16) int { return cmp.Compare(t.buckets[a].version, t.buckets[b].version) })
	p := &page{After: version, Until: version}
	space := maxPageBytes
	for _, index := range changed {
		b := t.buckets[index]
		connections := b.connections[:min(len(b.connections), maxPageBytes-bucketOverhead)] // the limit is a multiple of both encoded sizes
		if space -= len(connections) + bucketOverhead; space < 0 {
			break
		}
		p.Buckets = append(p.Buckets, bucket{index, slices.Clone(connections)})
		p.Until = b.version
	}
	return p
}

// clientCopy is a gateway's copy of the owner's clientTable. It holds at most bucketCount * maxPageBytes
// bytes.
type clientCopy struct {
	process uint64 // the owner's process ID
	version uint64 // the copy includes all changes up to this version
	wanted  uint64 // the version in the owner's last message
	buckets map[uint16][]byte
}

// apply merges a page into the copy. It returns false if the page is a duplicate or arrived late.
func (c *clientCopy) apply(p *page) bool {
	if p.After != c.version || p.Until <= c.version {
		return false
	}
	if c.buckets == nil {
		c.buckets = map[uint16][]byte{}
	}
	for _, b := range p.Buckets {
		if b.Index < bucketCount && len(b.Connections) <= maxPageBytes {
			c.buckets[b.Index] = b.Connections
		}
	}
	c.version = p.Until
	return true
}

// connections decodes the copy. family is the virtual IP, which determines the address family.
func (c *clientCopy) connections(family netip.Addr) (all []Connection) {
	size := encodedSize(family)
	for _, b := range c.buckets {
		for ; len(b) >= size; b = b[size:] {
			ip, _ := netip.AddrFromSlice(b[4:size]) // cannot fail: the slice has 4 or 16 bytes
			all = append(all, Connection{netip.AddrPortFrom(ip, binary.BigEndian.Uint16(b[2:])), binary.BigEndian.Uint16(b)})
		}
	}
	return all
}

// followClients updates the copy of the owner's table. It is called for each renewal and release from another
// gateway, and sends nothing if the table has not changed.
func (l *lease) followClients(m message) {
	if m.Process != l.copied.process {
		l.copied = clientCopy{process: m.Process}
	}
	l.copied.wanted = m.Version
	l.fetchClients(m.From)
}

// fetchClients requests the next page from the owner. Each page triggers the next request, so pages never
// crowd out the lease's own packets. If a packet is lost, the next renewal resumes the transfer.
func (l *lease) fetchClients(owner string) {
	if c := &l.copied; c.version < c.wanted {
		l.send(owner, message{Kind: fetch, From: l.name, Process: c.process, Version: c.version})
	}
}
