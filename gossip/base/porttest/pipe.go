package porttest

import (
	"context"
	"net"
)

// Pipe is a listener for connections in memory. Package synctest can't advance its clock
// while a goroutine waits for a real connection.
type Pipe struct {
	conns  chan net.Conn
	closed context.Context
	close  context.CancelFunc
}

// NewPipe returns an open Pipe.
func NewPipe() *Pipe {
	closed, end := context.WithCancel(context.Background())
	return &Pipe{make(chan net.Conn), closed, end}
}

// Dial connects to the listener. It ignores the address and the protocol.
func (p *Pipe) Dial(ctx context.Context, _, _ string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case p.conns <- server:
		return client, nil
	case <-p.closed.Done():
		return nil, net.ErrClosed
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept implements net.Listener.
func (p *Pipe) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (p *Pipe) Close() error { p.close(); return nil }

// Addr implements net.Listener.
func (p *Pipe) Addr() net.Addr { return &net.UnixAddr{} }
