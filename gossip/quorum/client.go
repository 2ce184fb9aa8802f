package quorum

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/gossip/transport/rpc"
)

// client sends requests to other gateways. It keeps one connection per gateway and multiplexes requests over
// it.
type client struct {
	port Port
	book *addressBook

	mu    sync.Mutex
	peers map[string]*rpc.Redialer[peerConn] // by name; nil after close
}

// peerConn is a connection to another gateway.
type peerConn struct {
	*rpc.Conn[response]
	addr string
}

// errNoConnection means that the request was definitely not sent.
var errNoConnection = errors.New("no connection")

func newClient(p Port, book *addressBook) *client {
	return &client{port: p, book: book, peers: map[string]*rpc.Redialer[peerConn]{}}
}

// propose forwards a change to the raft leader.
func (c *client) propose(ctx context.Context, leader string, change []byte) (metadata.Result, error) {
	resp, err := c.call(ctx, leader, request{Kind: kindPropose, Change: change})
	switch {
	case errors.Is(err, errNoConnection):
		return metadata.Result{}, fmt.Errorf("%w: %w", errNotLeader, err)
	case err != nil:
		return metadata.Result{}, fmt.Errorf("%w: raft leader %s: %w", ErrUnknownOutcome, leader, err)
	case resp.Status == statusOK && resp.Result != nil:
		return *resp.Result, nil
	case resp.Status == statusNotLeader || resp.Status == statusUnknownKind:
		return metadata.Result{}, fmt.Errorf("%w: %s: %s", errNotLeader, leader, resp.Detail)
	}
	return metadata.Result{}, fmt.Errorf("%w: raft leader %s: %s", ErrUnknownOutcome, leader, resp.Detail)
}

// call sends a request to the named gateway and waits for the response.
func (c *client) call(ctx context.Context, name string, r request) (response, error) {
	p, err := c.connect(ctx, name)
	if err != nil {
		return response{}, fmt.Errorf("%w: %w", errNoConnection, err)
	}
	if deadline, ok := ctx.Deadline(); ok {
		r.WaitMS = max(1, time.Until(deadline).Milliseconds())
	}
	return rpc.Await(ctx, func(done func(response, error)) error {
		call := rpc.Call[response]{Name: "a request", Timeout: responseTimeout, WriteDeadline: time.Now().Add(requestTimeout), Done: done}
		err := p.Start(call, func(buf []byte, id uint32) ([]byte, error) {
			r.ID = uint64(id)
			return appendFrame(buf, &r)
		})
		if err != nil {
			return fmt.Errorf("%w: %w", errNoConnection, err)
		}
		return nil
	})
}

// connect returns the connection to the named gateway, dialing it if necessary.
func (c *client) connect(ctx context.Context, name string) (peerConn, error) {
	addr, ok := c.book.lookup(name)
	if !ok {
		return peerConn{}, fmt.Errorf("the address of gateway %s is unknown", name)
	}
	c.mu.Lock()
	if c.peers != nil && c.peers[name] == nil {
		c.peers[name] = new(rpc.Redialer[peerConn])
	}
	peer := c.peers[name]
	c.mu.Unlock()
	if peer == nil {
		return peerConn{}, ErrStopped
	}
	if old, ok := peer.TakeIf(func(p peerConn) bool { return p.addr != addr || p.IsIdle(clientIdleTimeout) }); ok {
		old.Close()
	}
	return peer.Get(ctx, func(ctx context.Context) (peerConn, error) {
		conn, err := dialPeer(ctx, c.port, name, addr, ProtocolQuorum)
		if err != nil {
			return peerConn{}, err
		}
		return peerConn{rpc.NewConn(conn, "gateway "+name, readResponse), addr}, nil
	})
}

// readResponse is the rpc.ReadFunc of ProtocolQuorum.
func readResponse(in *bufio.Reader, _ func() (rpc.Call[response], bool)) (id uint32, resp response, err error) {
	err = readFrame(in, &resp)
	return uint32(resp.ID), resp, err
}

func (c *client) close() {
	c.mu.Lock()
	peers := c.peers
	c.peers = nil
	c.mu.Unlock()
	for _, peer := range peers {
		peer.Close()
	}
}
