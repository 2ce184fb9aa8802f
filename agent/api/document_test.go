package api

import (
	"bytes"
	"encoding/json"
	"testing"
)

// Empty lists are [] in JSON, not null.
func TestDocumentJSON(t *testing.T) {
	b, err := json.Marshal(Document{Health: []ActiveWarning{}, Streams: []Stream{}, Bridges: []Bridge{}, MQTT: MQTT{Listeners: []Listener{}}})
	if err != nil || bytes.Contains(b, []byte("null")) {
		t.Errorf("got %s, %v; want no null", b, err)
	}
	d := Document{Streams: []Stream{{Backlog: Backlog{5, 50, 10, false, 0}}, {Backlog: Backlog{2, 20, -1, false, 2}}}}
	if got := d.BacklogTotal(); got != (Backlog{7, 70, 10, false, 2}) || got.Shown().Records != 5 {
		t.Errorf("total: got %+v, want 7 records, of which 5 are shown", got)
	}
	if got := (&Document{}).BacklogTotal(); got.OldestSeconds != -1 {
		t.Errorf("total without streams: got %+v, want an age of -1", got)
	}
}

func TestSetValue(t *testing.T) {
	var r TailRecord
	if r.SetValue(nil); r.Value != nil || r.ValueBase64 != nil {
		t.Errorf("no value: got %+v, want nil in both fields", r)
	}
	if r.SetValue([]byte{}); r.Value == nil || *r.Value != "" {
		t.Errorf("empty value: got %+v, want an empty string", r)
	}
	if r.SetValue([]byte{0xc3, 0x28}); r.Value != nil || len(r.ValueBase64) != 2 {
		t.Errorf("binary value: got %+v, want it in ValueBase64", r)
	}
}
