package session

import (
	"context"
	"testing"
)

// A connection's goroutine may call Save after the connection has closed.
func TestMemoryIgnoresLateSave(t *testing.T) {
	var m Memory
	c, last := &Client{Key: "a", Expiry: Forever}, &State{Number: 2}
	m.Open(t.Context(), c)
	m.Close(c.Key, End{Expiry: Forever, State: last})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	m.Save(t.Context(), c.Key, func() *State { return nil })
	m.Save(ended, c.Key, func() *State { return &State{Number: 1} })
	if got, err := m.Open(t.Context(), c); got != last || err != nil {
		t.Errorf("Open returned %+v, %v, want %+v", got, err, last)
	}
}
