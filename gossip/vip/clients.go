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
	Client netip.AddrPort // without a zone; IPv4 is not mapped to IPv6
	Port   uint16         // of the listener
}

// Connections are grouped in buckets, and a bucket is sent as a whole. That takes no log of changes, and repairs any loss.
const (
	bucketCount = 1024
	// maxPageBytes keeps a page in one packet, also in a tunnel. It limits a bucket to 120 connections with IPv4, and to
	// 48 with IPv6. No bucket is likely to be full below 80,000 and 25,000 connections.
	maxPageBytes   = 1000
	bucketOverhead = 40 // an upper bound for the bytes of an encoded bucket without connections
)

// bucket is a part of the holder's connections.
type bucket struct {
	Index       uint16 `msgpack:"i"`
	Connections []byte `msgpack:"c"` // each one is the listener's port, the client's port and its IP address, in network byte order
}

// page has the buckets whose last change has a version in (After, Until].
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

// encodedSize returns the size of a connection from an address of this family.
func encodedSize(family netip.Addr) int { return 4 + family.BitLen()/8 }

// clientTable has the connections to the virtual IP at this gateway. Its methods are safe for concurrent use.
type clientTable struct {
	mu      sync.Mutex
	version uint64 // counts changes
	buckets map[uint16]*versionedBucket
}

type versionedBucket struct {
	version     uint64
	connections []byte // see bucket
}

var bucketSeed = maphash.MakeSeed() // random, so that no client can choose its bucket

// set adds or removes a connection. One that was added twice has to be removed twice: a device may use its port again
// before the server has cleaned up the previous connection.
func (t *clientTable) set(c Connection, isOpen bool) {
	entry := c.appendTo(nil)
	index := uint16(maphash.Bytes(bucketSeed, entry) % bucketCount)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.buckets == nil {
		t.buckets = map[uint16]*versionedBucket{}
	}
	b := cmp.Or(t.buckets[index], &versionedBucket{})
	t.version++
	t.buckets[index], b.version = b, t.version
	if isOpen {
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

// pageAfter returns the oldest changes after a version, as many as fit in a page.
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
	p, room := &page{After: version, Until: version}, maxPageBytes
	for _, index := range changed {
		b := t.buckets[index]
		connections := b.connections[:min(len(b.connections), maxPageBytes-bucketOverhead)] // a multiple of both encoded sizes
		if room -= len(connections) + bucketOverhead; room < 0 {
			break
		}
		p.Buckets, p.Until = append(p.Buckets, bucket{index, slices.Clone(connections)}), b.version
	}
	return p
}

// clientCopy is a gateway's copy of the holder's clientTable. It has at most bucketCount * maxPageBytes bytes.
type clientCopy struct {
	process uint64 // of the holder
	version uint64 // the copy has all changes up to it
	wanted  uint64 // the version in the holder's last message
	buckets map[uint16][]byte
}

// apply adds a page. It reports false if the page is a repeat, or is late.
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

// connections decodes the copy. family is the virtual IP.
func (c *clientCopy) connections(family netip.Addr) (all []Connection) {
	size := encodedSize(family)
	for _, b := range c.buckets {
		for ; len(b) >= size; b = b[size:] {
			ip, _ := netip.AddrFromSlice(b[4:size]) // it has 4 or 16 bytes
			all = append(all, Connection{netip.AddrPortFrom(ip, binary.BigEndian.Uint16(b[2:])), binary.BigEndian.Uint16(b)})
		}
	}
	return all
}

// followClients is called for each renewal of another gateway, and for its release. A table that has not changed costs no packet.
func (l *lease) followClients(m message) {
	if m.Process != l.copied.process {
		l.copied = clientCopy{process: m.Process}
	}
	l.copied.wanted = m.Version
	l.fetchClients(m.From)
}

// fetchClients asks the holder for the next page. Each page leads to the next request, so pages never crowd out the packets
// of the lease. After a loss, the next renewal continues the transfer.
func (l *lease) fetchClients(holder string) {
	if c := &l.copied; c.version < c.wanted {
		l.send(holder, message{Kind: fetch, From: l.name, Process: c.process, Version: c.version})
	}
}
