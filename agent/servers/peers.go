package servers

import (
	"context"
	"net/netip"
	"time"

	"cistern/agent/site"
	"cistern/bridge/interest"
	"cistern/bridge/mqtt/relay"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/gossip/vip"
)

// peers connects the MQTT server to those of the other gateways. It implements mqtt.Site.
type peers struct {
	site *site.ReplicatedSite
	name string // of this gateway
}

// exchangeInterest exchanges the interests of subscribers with the other gateways, until ctx is canceled.
func (s *Servers) exchangeInterest(ctx context.Context) error {
	return s.Interest.Run(ctx, s.peers.links(), s.peers.site.Port.Listener(interest.Protocol))
}

// exchangeMessages exchanges live messages with the other gateways, until ctx is canceled.
func (s *Servers) exchangeMessages(ctx context.Context) error {
	return s.Relay.Run(ctx, s.peers.links(), s.peers.site.Port.Listener(relay.Protocol))
}

func (p *peers) links() interest.Site {
	return interest.Site{Peers: p.addresses, Watch: p.site.Gossip.Watch, Dial: p.site.Port.Dial}
}

// addresses implements interest.Site.Peers.
func (p *peers) addresses() map[string]string {
	all := map[string]string{}
	for _, m := range p.site.Gossip.Members() {
		if m.Name != p.name && m.State.Present() {
			all[m.Name] = m.Meta.Address
		}
	}
	return all
}

func (p *peers) WasOutOfTouch(since time.Time) bool {
	lapse, isRecent := p.site.Replicas.LastLapse()
	return isRecent && lapse.After(since)
}

func (p *peers) IsCutOff() bool { return p.site.Replicas.IsCutOff() }

func (p *peers) MayHaveGrownSinceLapse(id metadata.PartitionID) bool {
	end, beforeLapse := p.site.Replicas.SeenEnd(id)
	hasNoReplica := end < 0
	return hasNoReplica || end > beforeLapse
}

func (p *peers) IsAvailable(id metadata.PartitionID) bool {
	stream, ok := p.site.Stream(id.Stream)
	return !ok || p.site.Forward.CheckAvailable(id, stream.Acks) == nil
}

func (p *peers) TrackVIP(client netip.AddrPort, port uint16, open bool) {
	p.site.VIP.Track(vip.Connection{Client: client, Port: port}, open)
}

func (p *peers) isAlive(gateway string) bool {
	m, ok := p.site.Image().Member(gateway)
	return ok && !m.Fenced
}

// FollowSite is called with each version of the site's metadata. After an evacuation, it disconnects all devices, which
// have to move to other gateways.
func (s *Servers) FollowSite(before, image *metadata.Image) {
	if image != before { // it may have new streams
		chans.Wake(s.routesChanged)
	}
	was, known := before.Member(s.config.Gateway.Name)
	now, _ := image.Member(s.config.Gateway.Name)
	isEvacuated := known && !was.Evacuated && now.Evacuated
	if server := s.MQTT(); server != nil && isEvacuated {
		server.DisconnectClients()
	}
}
