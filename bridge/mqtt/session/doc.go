// Package session stores the MQTT sessions of a site. [Store] is its interface, and [Durable] the
// main type.
//
// A client finds its session at every gateway of the site: its subscriptions, its positions in the
// logs, the deliveries that it has not acknowledged, and the QoS 2 packet ids that it has not
// released. The session of a client that is away is a small value in a table. The messages that the
// client has missed are only in the logs.
//
// Wills are stored here too, since a gateway that dies can't publish those of its clients.
//
// # Client ids
//
// Entries are found by a session key, which scopes the client id by a user: see [Key]. The caller chooses the key, and an
// entry keeps it. A second table has one owner for each client id: see [Registry].
//
// # A client that moves
//
// [Durable] writes one entry for each client that has a session or a will. Only a new session has
// to be on flash before the CONNACK. A client with a stored session does not wait for that write.
//
//	gateway A                    table                      gateway B
//	   │   entry: connected to A   │                           │
//	   ├──────────────────────────▶│                           │  CONNECT
//	   │                           │◀──────── claim ───────────┤
//	   │◀──────────────────────────┤                           │
//	   │  ends its connection      │                           │
//	   ├──────── answer ──────────▶│──────────────────────────▶│  CONNACK
//
// If A has died, or does not answer within answerWait, B continues with the session that was
// written last. It reads this from its flash, since it may not know yet that the write is confirmed.
//
// Entries have versions. With [Choose], all gateways ignore an entry that reaches the log after a
// newer one. So a gateway that was disconnected can't replace a session with an old one.
//
// # A gateway that dies
//
// Writing each session every few seconds would wear flash out. Most clients are idle: they have
// acknowledged all records that the live tails have read (see package fanout). So in each
// positionsInterval, a process writes the positions of its live tails once for all idle clients. Before that, it writes the
// sessions of the other clients one by one.
//
// The leader of the table publishes the wills of the clients that do not come back within
// [ReturnTime]. The will stays in the entry until its record is on flash. So after a further crash
// it may be published twice, but it is never lost.
//
// # A site that can't be reached
//
// A site of two confirms messages while one gateway is away, but its tables take nothing then. So where messages are
// parked, sessions are too: after stallTime, their entries are also written to a table of this gateway alone
// ([Config.Parked]), and count as saved. They are written to the site's table later, by this process or the next one.
// Until then other gateways don't know them. Elsewhere Save waits, and [Durable.Problem] names the sessions.
//
// # Room
//
// When the table is nearly full, the holder with the most gives way: see package share. Its sessions end, first those whose
// clients have never come back. Or it is refused: then a new session ends with its connection, and a session that has grown
// stays in the memory of its gateway. [Durable.Problem] names the last such client.
//
// # Time
//
// Many sites have no time service. So expiry and delays do not use the system clocks of the
// gateways, but a clock of the site that runs while gateways run: see clock.
package session
