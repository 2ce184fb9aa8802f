// Package floating has the floating address of a site: one IP address for devices, which one living gateway holds.
// Begin with [Address.Run]. lease.go has the protocol, kernel_linux.go the interface.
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
// Connections don't move. The new holder answers a device's next packet with a reset, and the device connects again.
package floating
