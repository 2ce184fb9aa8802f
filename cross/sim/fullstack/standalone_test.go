package fullstack

import (
	"slices"

	"cistern/gossip/controller/standalone"
	"cistern/gossip/metadata"
)

// openStandalone sets the process up as a standalone gateway, as agent/site does. Its metadata comes from its
// own journal.
func (p *process) openStandalone() {
	s := p.s
	for _, c := range s.streams() {
		p.must(p.store.PutStream(c))
	}
	image := standalone.New(standalone.Config{Site: s.stream.Name, Name: p.g.name,
		Streams: slices.DeleteFunc(p.store.Streams(), func(c metadata.StreamConfig) bool { return metadata.IsGatewayLocal(c.Name) }),
		Epoch:   func(id metadata.PartitionID) int32 { return p.store.Log(id).Epoch() },
	}).Image()
	p.image, p.lastStop = image, image
	s.quorum.mu.Lock()
	s.quorum.image = image
	s.quorum.mu.Unlock()
	p.must(p.replicas.Registered(standalone.Node, standalone.Incarnation))
	p.must(p.replicas.Apply(image))
}
