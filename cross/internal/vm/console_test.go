package vm

import (
	"context"
	"errors"
	"strings"
	"testing"
)

func TestAwaitReturnsCompleteLine(t *testing.T) {
	c := newConsole()
	got := make(chan string, 1)
	go func() {
		line, err := c.await(t.Context(), "ready")
		if err != nil {
			line = err.Error()
		}
		got <- line
	}()
	for _, chunk := range []string{"booting\r\nthe agent is re", "ady after 3", " s\r\nmore"} {
		_, _ = c.Write([]byte(chunk))
	}
	if line, want := <-got, "the agent is ready after 3 s"; line != want {
		t.Errorf("got line %q, want %q", line, want)
	}
	if lineWith(c.buf, "more") != "" {
		t.Error("found an incomplete line, want none")
	}
	c.close()
	if _, err := c.await(t.Context(), "never"); !errors.Is(err, errOff) {
		t.Errorf("after the end of the output: got %v, want %v", err, errOff)
	}
}

func TestAwaitReturnsWhenContextIsCanceled(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	cause := errors.New("enough")
	cancel(cause)
	if _, err := newConsole().await(ctx, "x"); !errors.Is(err, cause) {
		t.Errorf("got %v, want %v", err, cause)
	}
}

func TestConsoleKeepsNewestOutput(t *testing.T) {
	c := newConsole()
	line := strings.Repeat("x", 99) + "\n"
	const n = 2 * maxConsoleBytes / 100
	for range n {
		_, _ = c.Write([]byte(line))
	}
	c.addLine("the last")
	if len(c.buf) > maxConsoleBytes {
		t.Errorf("got %d bytes kept, want at most %d", len(c.buf), maxConsoleBytes)
	}
	if tail, want := c.tail(150), strings.Repeat("x", 99)+"\nthe last"; tail != want {
		t.Errorf("got tail %q, want %q", tail, want)
	}
}
