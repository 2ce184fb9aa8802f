// Package gossip shows which gateways of a site are alive.
//
// It uses hashicorp/memberlist, an implementation of SWIM. Gateways probe each other
// in turn, with a few small encrypted packets a second, independent of the size of
// the site. A gateway that does not answer is probed through others and over TCP.
// Then it is suspected, and declared dead if it does not refute that in time.
//
// The packets also carry state changes, and the [Meta] of each gateway: facts about
// itself, such as the address of its site port.
//
//	m, err := gossip.New(gossip.Config{Name: "shed", Bind: ":7946", Key: key, Join: []string{"10.0.0.7"}})
//	go m.Run(ctx)
//	changed, stop := m.Watch()
//	for range changed {
//		for _, member := range m.Members() { ... }
//	}
//
// The states are hints, not facts. A gateway that is shown as dead may only have lost
// its network, and two gateways may see different states. Decisions about leaders and
// replicas are made in gossip/quorum, which uses these states as input.
//
// # States
//
//	Alive ◀──▶ Suspect
//	  │  ▲        │
//	  ▼  │        ▼
//	Left └────── Dead
//
// A member is Suspect if its last direct contact with this gateway failed. As long as
// other gateways reach the member, it stays Suspect here and does not become Dead.
//
// A member is Dead if any gateway has declared it dead, even if it was never Suspect
// here. It has Left if it announced that before it stopped. A member becomes Alive
// again from every state.
//
// The site also works with members that are distant, or behind a firewall that drops UDP:
// see paths.go.
//
// On an idle site, heartbeats in a ring replace most probes: see rest.go.
//
// # Joining
//
// The configured addresses are tried for ever, and host names are resolved again and
// again. The last addresses of dead members are tried as well. So the two halves of a
// site find each other after a network failure, even if only one half has configured
// addresses. With mDNS, gateways with the same site key need no addresses at all.
//
// # Callbacks and logging
//
// memberlist calls back while it holds its lock. A slow log at this point would stop
// the gateway's failure detector. So the callbacks only store the member's latest state
// in the roster, a map with a mutex of its own. A separate goroutine of Run logs the
// changes, and the lines of memberlist's own log. If a member changes faster than the
// log is written, only its last state is logged.
package gossip
