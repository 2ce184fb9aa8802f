package interest

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/gossip/transport"
)

// Protocol is the name of this protocol on the site port.
//
// A follower connects to a gateway and receives its interests, followed by their changes. Each message is an operation
// and a big-endian 64-bit argument. opFlush ends a group of changes. The follower responds with that argument once it has
// committed the records that match the keys which the group has added. Responses may come in any order, so that a
// partition without a leader delays only its own subscribers. A follower ignores operations that it does not know.
const Protocol = "cistern-interest/1"

const (
	opFlush byte = iota // the argument identifies the group, or is 0 if it needs no response
	opAdd               // the argument is a key
	opRemove
	opCommit // the argument is an index into metadata.Lanes; see Registry.AnnounceCommit

	// followerTimeout keeps a follower that hangs from delaying every subscription.
	followerTimeout = 2 * commitTimeout
)

// Site connects a Registry to the other gateways.
type Site struct {
	// Peers returns the site port's address of each other live gateway, by name.
	Peers func() map[string]string
	// Watch returns a channel that is signaled when the result of Peers may have changed.
	Watch func() (changed <-chan struct{}, cancel func())
	// Dial opens a connection to a site port.
	Dial func(ctx context.Context, addr, protocol string) (net.Conn, error)
}

// peer is a gateway that this one follows. isFollowed and interests are guarded by Registry.mu.
type peer struct {
	address string
	stop    context.CancelFunc

	isFollowed bool // interests is complete
	interests  interests
}

// follower is a gateway that follows this one. The fields from output onward are guarded by Registry.mu.
type follower struct {
	conn      net.Conn
	hasOutput chan struct{}

	output    []byte
	lastGroup uint64
	pending   map[uint64]chan struct{} // by group; closed when the follower has responded or is gone
}

// Run follows the other gateways, and serves their followers on ln, which must accept connections only from gateways
// of the site. It returns nil when ctx is canceled, or the error from ln.Accept.
func (r *Registry) Run(ctx context.Context, site Site, ln net.Listener) error {
	var goroutines sync.WaitGroup
	defer goroutines.Wait()
	running, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(running, func() { ln.Close() })
	goroutines.Go(func() {
		changed, unwatch := site.Watch()
		defer unwatch()
		for ok := true; ok; ok = chans.Await(running, changed) == nil {
			r.updatePeers(running, site, &goroutines)
		}
	})
	for {
		conn, err := ln.Accept()
		if err != nil && ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		f := r.addFollower(conn)
		goroutines.Go(func() { r.serve(running, f) })
	}
}

// updatePeers starts following the gateways that have appeared, and drops those that are gone.
func (r *Registry) updatePeers(ctx context.Context, site Site, goroutines *sync.WaitGroup) {
	live := site.Peers()
	r.mu.Lock()
	defer r.mu.Unlock()
	for f := range r.followers {
		if _, isAlive := live[transport.PeerName(f.conn)]; !isAlive { // its devices are about to subscribe here
			go f.conn.Close() // it may block
		}
	}
	for name, p := range r.peers {
		if live[name] != p.address {
			p.stop()
			delete(r.peers, name)
		}
	}
	for name, address := range live {
		if r.peers[name] == nil {
			ctx, stop := context.WithCancel(ctx)
			p := &peer{address: address, stop: stop}
			r.peers[name] = p
			goroutines.Go(func() { r.follow(ctx, site, name, p) })
		}
	}
}

// ---- The gateway that has the interests ----

// AnnounceCommit tells the other gateways that a shared commit is starting in a lane, so that their waiting records join
// it. It does not block.
func (r *Registry) AnnounceCommit(lane string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.announce(opCommit, uint64(slices.Index(metadata.Lanes, lane)))
}

// announce sends a message to all followers. r.mu must be held.
func (r *Registry) announce(op byte, argument uint64) {
	for f := range r.followers {
		f.send(op, argument)
	}
}

// send queues a message. Registry.mu must be held.
func (f *follower) send(op byte, argument uint64) {
	f.output = binary.BigEndian.AppendUint64(append(f.output, op), argument)
	chans.Wake(f.hasOutput)
}

// requestFlush ends a group of changes, and returns a channel that is closed after the response. Registry.mu must
// be held.
func (f *follower) requestFlush() <-chan struct{} {
	if len(f.pending) == 0 {
		_ = f.conn.SetReadDeadline(time.Now().Add(followerTimeout))
	}
	f.lastGroup++
	f.pending[f.lastGroup] = make(chan struct{})
	f.send(opFlush, f.lastGroup)
	return f.pending[f.lastGroup]
}

// serve serves a follower until its connection fails or ctx is canceled.
func (r *Registry) serve(ctx context.Context, f *follower) {
	defer r.removeFollower(f)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { f.conn.Close() })
	go r.writeOutput(ctx, f)
	var group [8]byte
	for {
		if _, err := io.ReadFull(f.conn, group[:]); err != nil {
			return
		}
		r.endFlush(f, binary.BigEndian.Uint64(group[:]))
	}
}

func (r *Registry) writeOutput(ctx context.Context, f *follower) {
	for chans.Await(ctx, f.hasOutput) == nil {
		r.mu.Lock()
		output := f.output
		f.output = nil
		r.mu.Unlock()
		_ = f.conn.SetWriteDeadline(time.Now().Add(followerTimeout))
		if _, err := f.conn.Write(output); err != nil {
			f.conn.Close()
			return
		}
	}
}

// endFlush handles a follower's response.
func (r *Registry) endFlush(f *follower, group uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if done := f.pending[group]; done != nil {
		close(done)
		delete(f.pending, group)
	}
	var deadline time.Time
	if len(f.pending) > 0 {
		deadline = time.Now().Add(followerTimeout)
	}
	_ = f.conn.SetReadDeadline(deadline)
}

func (r *Registry) addFollower(conn net.Conn) *follower {
	f := &follower{conn: conn, hasOutput: make(chan struct{}, 1), pending: map[uint64]chan struct{}{}}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range []set{r.local.waiting, r.local.live} {
		for k := range s.counts {
			f.send(opAdd, uint64(k))
		}
	}
	f.send(opFlush, 0)
	r.followers[f] = struct{}{}
	return f
}

func (r *Registry) removeFollower(f *follower) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.followers, f)
	for _, done := range f.pending {
		close(done)
	}
}

// ---- The follower ----

// OnCommit sets the function that is called when another gateway announces a commit. It must be called before Run, and
// join must not block.
func (r *Registry) OnCommit(join func(lane string)) { r.join = join }

func (r *Registry) joinCommit(lane uint64) {
	if r.join != nil && lane < uint64(len(metadata.Lanes)) {
		r.join(metadata.Lanes[lane])
	}
}

// follow keeps p up to date until ctx is canceled. Errors are not logged, since the site reports its broken links.
func (r *Registry) follow(ctx context.Context, site Site, name string, p *peer) {
	backoff := retry.Backoff{Min: 100 * time.Millisecond, Max: 10 * time.Second}
	for {
		// Records may be waiting for which p has subscribers by now.
		r.records.Flush(func(string) bool { return true })
		if backoff.Sleep(ctx) != nil {
			return
		}
		conn, err := transport.DialGateway(ctx, site.Dial, name, p.address, Protocol)
		if err != nil {
			continue
		}
		r.receive(ctx, conn, p)
		r.mu.Lock()
		if p.isFollowed {
			backoff.Reset()
		}
		p.isFollowed = false
		p.interests = interests{}
		r.mu.Unlock()
	}
}

// receive applies p's changes until the connection fails or ctx is canceled.
func (r *Registry) receive(ctx context.Context, conn net.Conn, p *peer) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	in := bufio.NewReader(conn)
	for {
		added, group, err := r.applyGroup(in, p)
		if err != nil {
			return
		}
		pending := r.records.Flush(added.matches)
		if group == 0 {
			continue
		}
		go func() {
			awaitAll(ctx, pending)
			_, _ = conn.Write(binary.BigEndian.AppendUint64(nil, group)) // after an error, reading fails too
		}()
	}
}

// applyGroup applies a group of changes, and returns the keys that it has added. Errors come from in.
func (r *Registry) applyGroup(in io.Reader, p *peer) (added set, group uint64, err error) {
	var message [1 + 8]byte
	for {
		if _, err := io.ReadFull(in, message[:]); err != nil {
			return added, 0, err
		}
		op := message[0]
		argument := binary.BigEndian.Uint64(message[1:])
		if op == opCommit {
			r.joinCommit(argument)
			continue
		}
		r.mu.Lock()
		switch k := key(argument); op {
		case opAdd:
			if k.shape() != isHeld { // no opFlush follows those
				added.add(k)
			}
			if p.interests.setOf(k).counts[k] == 0 { // a key may be announced repeatedly
				r.addTo(&p.interests, k)
			}
		case opRemove:
			p.interests.setOf(k).remove(k)
		case opFlush:
			p.isFollowed = true
		}
		r.mu.Unlock()
		if op == opFlush {
			return added, argument, nil
		}
	}
}
