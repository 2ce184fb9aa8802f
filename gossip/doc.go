// Package gossip tracks which gateways of a site are alive.
//
// It is built on hashicorp/memberlist, an implementation of the SWIM protocol. Gateways probe each other in
// turn, which takes a few small encrypted packets per second regardless of the size of the site. A gateway
// that does not respond is probed indirectly through other members, and over TCP. If that fails too, it
// becomes a suspect, and is declared dead unless it refutes the suspicion in time.
//
// The same packets carry state changes and each gateway's [Meta], in which it publishes information about
// itself, such as the address of its site port.
//
//	m, err := gossip.New(gossip.Config{Name: "shed", Bind: ":7946", Key: key, Join: []string{"10.0.0.7"}})
//	go m.Run(ctx)
//	changed, stop := m.Watch()
//	for range changed {
//		for _, member := range m.Members() { ... }
//	}
//
// Member states are only hints. A gateway that appears dead may merely have lost its network, and two
// gateways may disagree about a third. Decisions about leaders and replicas are made in gossip/quorum, which
// takes these states as input.
//
// # States
//
//	Alive ◀──▶ Suspect
//	  │  ▲        │
//	  ▼  │        ▼
//	Left └────── Dead
//
// A member is Suspect if this gateway's last attempt to contact it directly failed. As long as other gateways
// can reach the member, it stays Suspect here and does not become Dead.
//
// A member is Dead if any gateway has declared it dead and this one can't reach it either (confirm.go), even if it
// was never Suspect here. It has Left if it announced its departure before it stopped. A member can return to Alive
// from any state.
//
// Members may be on high-latency links or behind a firewall that drops UDP; see paths.go.
//
// On an idle site, a ring of heartbeats replaces most probes; see idle.go.
//
// # Joining
//
// The configured addresses are retried indefinitely, and host names are resolved again periodically. The last
// known addresses of dead members are retried as well, so the two halves of a site find each other after a
// network partition even if only one half has configured addresses. With mDNS, gateways that have the same
// site key need no addresses at all.
//
// # Callbacks and logging
//
// memberlist invokes its callbacks while holding its lock, so a slow logger there would stall the failure
// detector. The callbacks therefore only store the member's latest state in the roster, a map with its own
// mutex. Run starts a separate goroutine that logs the changes along with memberlist's own log output. If a
// member changes state faster than the log is written, only its latest state is logged.
package gossip
