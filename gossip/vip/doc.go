// Package vip manages the virtual IP of a site: a single IP address that devices connect to and that one live
// gateway owns at a time.
//
// Start with [Manager.Run]. The protocol is in lease.go and the network interface code is in kernel_linux.go.
// handover.go, conflict.go and clients.go each add one exchange to the protocol, as described below. None of
// them affects the invariant that at most one gateway owns the address.
//
// # The lease
//
// A gateway owns the address for as long as a majority of the raft voters has promised it the lease. Each
// voter makes only one promise at a time.
//
//	owner    request ──▶ grants ──▶ the kernel has the address ──────────────────▶ it is gone
//	         0           by 0.25 s  for 1 s, which it may round up to 1.35 s       by 1.6 s
//	voter    promises ─────────────────────────────────────────────────────────────────▶ until 1.65 s or later
//
// The owner renews the lease every 0.4 s and removes the address if it does not get a majority. If it hangs
// or is killed, the kernel removes the address when its lifetime expires. On a clean shutdown the owner
// releases the promises. Each side measures time with its own monotonic clock, and the clock rates may differ
// by 3%. A gateway requests the lease only while it is able to hold the address, so it never blocks the
// others. Every gateway takes part in voting.
//
// Promises are kept only in memory, so for the first 1.65 s after it starts, a voter grants only renewals. It
// does the same after the set of voters changes, and it grants only requests that name the same voters as it
// knows. This ensures that any two majorities have a voter in common.
//
// A gateway that has won the lease first probes the network for the address and waits 0.1 s. If anything
// responds, it does not take the address, because either an unrelated host is using it or the previous
// owner's kernel is late in removing it.
//
// # Handover to a gateway that can acknowledge
//
// Each renewal carries the owner's [Fitness]. A gateway that is fitter and could take the address responds
// with an offer. After 3 s of offers, the owner releases the address and names the fittest gateway as its
// successor, which gets a head start of 1 s. Without offers the owner keeps the address no matter how unfit
// it is, because local subscribers and QoS 0 may still work. An [Unfit] gateway requests an unassigned
// address 1 s later than the others.
//
// # Address conflicts
//
// The network is probed for the address every 5 s, by the owner with IPv4 and by the other gateways with
// IPv6. Two sightings of another host, at least 4 s apart and under the same owner, count as a conflict.
// Renewals spread it to all gateways, and it clears 17 s after the last sighting. The owner keeps the address
// and does not announce it any more often, because two hosts fighting over it would break all connections.
//
// # Clients of the previous owner
//
// Connections do not move with the address, and an idle client would not notice that its peer is gone. The
// other gateways therefore keep a copy of the addresses and ports of the owner's clients; see
// [Manager.Track]. Each renewal carries the version of that table, and a gateway that is behind fetches the
// changes. The next owner provokes a packet from each client, to which its kernel responds with a reset, like
// the "tickle ACK" in Samba's CTDB.
//
// # Decisions and their costs
//
// The voters make their promises directly rather than through the raft log or the raft leader. A log entry
// per renewal would wear out the flash. If the raft leader granted the lease and was also the owner, a
// failover would take an election plus a full lease period, 3 s in total. The cost is 10 UDP packets per
// second in a three-node site, and 5 more for each additional gateway. The round-trip time must be below 0.25
// s, and a two-node site has no virtual IP while its primary is down.
//
// The address's lifetime in the kernel is what fences a hung process. In 96 runs on an idle host, Linux
// removed an address 1.0 to 1.32 s after its renewal. It can take longer: 1.7 s on a busy host, and 2.5 s if
// another address changed just before the expiry. The probe covers that case, but the failover then takes
// more than 2 s. The cost is that two gateways may have the address in the following cases, even though all
// promises were kept:
//   - Until the kernel removes it, if the owner hangs, its kernel is late and the probe does not reach it.
//   - Briefly, if the owner is paused between reading its clock and calling the kernel. It removes the
//     address as soon as it notices.
//   - For 1.35 s after the owner's whole host was suspended, because its clock was stopped.
//
// The kernel sends the probes and announcements, so CAP_NET_ADMIN is sufficient. CAP_NET_RAW would let the
// process read all traffic. The cost is that with IPv6, two sysctls of the interface are changed briefly and
// the address is announced only once. A device that misses the announcement finds the owner through its own
// probes. Also, the packaged service has the capability even where no virtual IP is configured, so it runs
// without a user namespace.
//
// The address is added as a /32 or /128 without a route, so the kernel does not pick it as a source address
// and removing it does not remove any other address. The cost is that the gateway needs its own address in
// that network.
//
// Fitness is based on state that each gateway knows without any traffic, not on measured acknowledgments.
// Only the owner could take such measurements, so the address would keep rotating whenever the whole site was
// slow. The cost is that a fault that is not reflected in that state, such as a firewall on the MQTT port,
// does not move the address.
//
// Conflict detection reads the kernel's neighbor table, because reading ARP packets requires CAP_NET_RAW. The
// cost is one broadcast every 5 s with IPv4, or one multicast from every other gateway with IPv6. With IPv6,
// detection needs a second gateway on the same link, and the conflicting host must set the Override flag, as
// hosts normally do.
//
// A reset starts with a SYN from an ordinary socket, because forging an ACK requires CAP_NET_RAW. The cost is
// that a stateful firewall or NAT in front of a client may drop it. The copy of the table also misses
// connections from the last 0.4 s before a crash. Those clients notice the move when they send their next
// packet.
package vip
