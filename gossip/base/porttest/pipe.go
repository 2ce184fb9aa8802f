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
func (l *Pipe) Dial(ctx context.Context, _, _ string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		return client, nil
	case <-l.closed.Done():
		return nil, net.ErrClosed
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept implements net.Listener.
func (l *Pipe) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (l *Pipe) Close() error { l.close(); return nil }

// Addr implements net.Listener.
func (l *Pipe) Addr() net.Addr { return &net.UnixAddr{} }
