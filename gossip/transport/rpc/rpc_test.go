package rpc

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// dialPipe returns a connection whose requests and responses consist of a one-byte ID, along with the remote
// end, which consumes all requests.
func dialPipe(t *testing.T) (*Conn[byte], net.Conn) {
	near, far := net.Pipe()
	go io.Copy(io.Discard, far)
	c := NewConn(near, "test", func(in *bufio.Reader, _ func() (Call[byte], bool)) (uint32, byte, error) {
		id, err := in.ReadByte()
		return uint32(id), id, err
	})
	t.Cleanup(c.Close)
	return c, far
}

func call(ctx context.Context, c *Conn[byte]) (byte, error) {
	return Await(ctx, func(done func(byte, error)) error {
		return c.Start(Call[byte]{Timeout: time.Minute, Done: done}, func(buf []byte, id uint32) ([]byte, error) { return append(buf, byte(id)), nil })
	})
}

// A slow call does not delay later ones, and its response is harmless if it arrives after the caller has
// given up.
func TestResponsesInAnyOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, far := dialPipe(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := call(ctx, c); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("got %v, want DeadlineExceeded", err)
		}
		time.AfterFunc(time.Second, func() { far.Write([]byte{2}) })
		if got, err := call(t.Context(), c); got != 2 || err != nil || c.IsIdle(0) {
			t.Fatalf("got response %d and %v, IsIdle is %v; want 2, with the first call pending", got, err, c.IsIdle(0))
		}
		far.Write([]byte{1})
		time.Sleep(time.Hour)
		if c.Err() != nil || !c.IsIdle(time.Minute) {
			t.Fatalf("got %v, IsIdle is %v; want an idle connection", c.Err(), c.IsIdle(time.Minute))
		}
		far.Write([]byte{1})
		<-c.Done() // no request has this ID anymore
	})
}

// Abandoned calls do not pile up when a gateway never responds.
func TestAbandonedCallClosesConn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := dialPipe(t)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		call(ctx, c)
		<-c.Done()
		if _, err := call(t.Context(), c); !errors.Is(err, ErrTimeout) {
			t.Errorf("got %v, want ErrTimeout", err)
		}
	})
}

// The server receives the last byte of a request only after BeforeLastByte has returned, and never if it
// returned an error.
func TestBeforeLastByte(t *testing.T) {
	for want, summary := range map[string]error{"request": nil, "reques": errors.New("withdrawn")} {
		synctest.Test(t, func(t *testing.T) {
			near, far := net.Pipe()
			c := NewConn(near, "test", func(in *bufio.Reader, _ func() (Call[byte], bool)) (uint32, byte, error) {
				_, err := in.ReadByte()
				return 0, 0, err
			})
			defer c.Close()
			decided, result := make(chan error), make(chan error, 1)
			go c.Start(Call[byte]{Timeout: time.Minute, BeforeLastByte: func() error { return <-decided }, Done: func(_ byte, err error) { result <- err }},
				func(buf []byte, _ uint32) ([]byte, error) { return append(buf, "request"...), nil })
			got := make([]byte, 100)
			n, _ := far.Read(got)
			if got = got[:n]; string(got) != "reques" {
				t.Errorf("before the decision the server got %q, want all but the last byte", got)
			}
			decided <- summary
			rest, _ := io.ReadAll(far) // until the error or the timeout closes the connection
			if got = append(got, rest...); string(got) != want {
				t.Errorf("the server got %q, want %q", got, want)
			}
			if err := <-result; summary != nil && !errors.Is(err, summary) {
				t.Errorf("the call completed with %v, want %v", err, summary)
			}
		})
	}
}

func TestRedialer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r Redialer[*Conn[byte]]
		dials, rejection := 0, errors.New("refused")
		dial := func(ctx context.Context) (*Conn[byte], error) {
			dials++
			time.Sleep(time.Second)
			if dials == 1 {
				return nil, rejection
			}
			c, _ := dialPipe(t)
			return c, ctx.Err()
		}
		get := func(step string, limit time.Duration, want error, wantDials int) *Conn[byte] {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			c, err := r.Get(ctx, dial)
			synctest.Wait()
			if !errors.Is(err, want) || dials != wantDials {
				t.Fatalf("%s: got %v after %d dials, want %v after %d", step, err, dials, want, wantDials)
			}
			return c
		}
		var others sync.WaitGroup
		others.Go(func() { r.Get(t.Context(), dial) })
		get("two callers", time.Hour, rejection, 1)
		others.Wait()
		if !r.HasFailed() {
			t.Error("HasFailed is false after a failed dial")
		}
		get("a short timeout", 600*time.Millisecond, context.DeadlineExceeded, 2)
		get("the dial continued", 600*time.Millisecond, nil, 2).Close()
		c := get("the connection was closed", time.Hour, nil, 3)
		if old, ok := r.TakeIf(func(*Conn[byte]) bool { return true }); !ok || old != c {
			t.Errorf("TakeIf: got %p, %t, want the open connection %p", old, ok, c)
		}
		if c.Err() != nil || r.HasFailed() {
			t.Errorf("after TakeIf: error %v, HasFailed %t, want neither", c.Err(), r.HasFailed())
		}
		c = get("the connection was taken", time.Hour, nil, 4)
		r.Close()
		if !errors.Is(c.Err(), ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed", c.Err())
		}
		get("after Close", time.Hour, ErrClosed, 4)
	})
}

// Close cancels a dial in progress and closes the connection if the dial still returns one.
func TestCloseDuringDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r Redialer[*Conn[byte]]
		c, _ := dialPipe(t)
		go r.Get(t.Context(), func(ctx context.Context) (*Conn[byte], error) { <-ctx.Done(); return c, nil })
		synctest.Wait()
		r.Close()
		if !errors.Is(c.Err(), ErrClosed) {
			t.Errorf("got %v, want ErrClosed", c.Err())
		}
	})
}
