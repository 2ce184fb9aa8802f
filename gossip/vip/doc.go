// Package vip has the floating address of a site: one IP address for devices, which one living gateway holds.
// Begin with [Address.Run]. lease.go has the protocol, kernel_linux.go the interface. handover.go, conflict.go and clients.go each add one
// exchange to the protocol, as described below. None of them affects the rule that at most one gateway holds the address.
//
// # The lease
//
// A gateway holds the address while a majority of raft's voters has promised it. A voter makes one promise at a time.
//
//	holder   request ──▶ grants ──▶ the kernel has the address ──────────────────▶ it is gone
//	         0           by 0.25 s  for 1 s, which it may round up to 1.35 s       by 1.6 s
//	voter    promises ─────────────────────────────────────────────────────────────────▶ until 1.65 s or later
//
// The holder renews every 0.4 s. Without a majority it removes the address. If it hangs or is killed, the kernel does that:
// the address has a lifetime. After a clean stop it releases the promises. Each side counts on its own monotonic clock, and their
// rates may differ by 3 %. A gateway asks only while it can hold the address, so it never blocks others. All gateways vote.
//
// Promises are only in memory. So a voter grants nothing but renewals for 1.65 s after its start. It does the same after a change
// of the voters, and grants only requests that name its own voters. So two majorities always have a voter in common.
//
// A gateway with the promises first asks the network for the address, and waits 0.1 s. It does not take an address
// that answers: a foreign machine has it, or the kernel of a former holder is late.
//
// # Handover to a gateway that can acknowledge
//
// Each renewal has the holder's [Fitness]. A gateway that is fitter, and could take the address, answers with an offer. After 3 s of offers the
// holder releases the address, and names the fittest one, which gets a head start of 1 s. Without offers it keeps the address however unfit
// it is, since local subscribers and QoS 0 may still work. An [Unfit] gateway asks for a vacant address 1 s later than the others.
//
// # A second machine with the address
//
// Every 5 s the network is asked for the address: by the holder with IPv4, and by the other gateways with IPv6. Two sightings of another machine,
// at least 4 s apart and under the same holder, are a conflict. The renewals take it to all gateways. It ends 17 s after the last sighting.
// The holder keeps the address, and does not announce it more often: two machines that fight over it would break all connections.
//
// # Clients of the previous holder
//
// Connections don't move, and an idle client would not notice that its peer is gone. So the other gateways keep a copy of the addresses and
// ports of the holder's clients: see [Address.Track]. Each renewal has the version of that table, and a gateway that is behind fetches the changes. The next
// holder provokes a packet from each client, which its kernel answers with a reset, like the "tickle ACK" of Samba's CTDB.
//
// # Decisions and their costs
//
// The voters promise directly, not through raft's log or its leader. An entry for each renewal would wear flash. A lease from the
// raft leader would need an election and then a whole term, 3 s, if the leader is the holder. Cost: 10 UDP packets a second in a site
// of three, and 5 for each further gateway. The round trip must be below 0.25 s. A site of two has no address while one is away.
//
// The kernel's lifetime is the fence for a process that hangs. Linux removed an address 1.0 to 1.32 s after its renewal (96 times, idle machine).
// It can be late: 1.7 s on a busy machine, and 2.5 s if another address changed just before the end. The probe covers that, and the
// move then takes longer than 2 s. Cost: two gateways may have the address in these cases, although the promises were kept:
//   - Until the kernel removes it, if the holder hangs, its kernel is late, and the probe does not reach it.
//   - For a moment, if the holder is paused between reading its clock and calling the kernel. It removes the address when it sees that.
//   - For 1.35 s after the holder's whole machine was suspended, since its clock has stood still.
//
// The kernel sends the probes and announcements, so CAP_NET_ADMIN is enough. CAP_NET_RAW would let the process read all traffic.
// Cost: IPv6 changes two settings of the interface for a moment, and announces only once. A device that misses it finds the holder by
// its own probes. The package's service has the capability also where no address is configured, and so it has no user namespace.
//
// The address is added as /32 or /128, without a route. So the kernel does not choose it as a source, and its removal removes
// no other address. Cost: the gateway needs an address of its own in that network.
//
// Fitness is a state that each gateway knows without traffic, not a measurement of acknowledgments. A measurement exists only at the holder, so
// the address would circle while the whole site is slow. Cost: a fault that no state shows, such as a firewall on the MQTT port, moves nothing.
//
// The search for a second machine reads the kernel's neighbor table, since reading ARP packets takes CAP_NET_RAW. Cost: one broadcast in 5 s with IPv4, and one
// multicast from each other gateway with IPv6. IPv6 needs a second gateway on the same link, and a machine that sets the Override flag, as hosts do.
//
// The resets begin with a SYN from an ordinary socket, since a forged ACK takes CAP_NET_RAW. Cost: a stateful firewall or NAT before a client may drop it.
// The copy also lacks connections of the last 0.4 s before a crash. Such clients notice the move with their next packet.
package vip
