package record

import (
	"testing"

	"cistern/bridge/mqtt/packet"
)

// Only the site that marked a message recognizes it. A response with copied properties is a new message.
func TestOrigin(t *testing.T) {
	own, other := Origin(func() string { return "a" }), Origin(func() string { return "b" })
	p := packet.Publish{Topic: []byte("plant/a"), Payload: []byte("on")}
	if own.IsOwn(&p) {
		t.Error("a message without a marker was recognized")
	}
	own.Mark(&p)
	if !own.IsOwn(&p) || other.IsOwn(&p) {
		t.Errorf("recognized by its site: %v, by another one: %v", own.IsOwn(&p), other.IsOwn(&p))
	}
	toOtherTopic, otherPayload := p, p
	toOtherTopic.Topic, otherPayload.Payload = []byte("plant/a/set"), []byte("off")
	if own.IsOwn(&toOtherTopic) || own.IsOwn(&otherPayload) {
		t.Error("a response with copied properties was mistaken for the site's own record")
	}
}
