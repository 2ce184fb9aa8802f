// Package session stores the MQTT sessions of a site. [Store] is its interface, and [Durable] is the main
// implementation.
//
// A client can resume its session on any gateway of the site. A session consists of the client's
// subscriptions, its positions in the logs, its unacknowledged deliveries, and the QoS 2 packet IDs that it
// has not released. The session of an offline client is just a small value in a table, because the messages
// that the client has missed stay in the logs.
//
// Wills are stored here too, since a gateway that dies cannot publish its clients' wills itself.
//
// # Client IDs
//
// Entries are looked up by session key, which scopes a client ID to a user; see [Key]. The caller chooses the
// key, and an entry's key never changes. A second table records one owner for each client ID; see [Registry].
//
// # Moving between gateways
//
// [Durable] writes one entry for each client that has a session or a will. Only a new session must be on disk
// before CONNACK is sent. A client with a stored session does not wait for the write.
//
//	gateway A                    table                      gateway B
//	   │   entry: connected to A   │                           │
//	   ├──────────────────────────▶│                           │  CONNECT
//	   │                           │◀──────── claim ───────────┤
//	   │◀──────────────────────────┤                           │
//	   │  closes its connection    │                           │
//	   ├─────── handover ─────────▶│──────────────────────────▶│  CONNACK
//
// If A has died or does not respond within handoverTimeout, B resumes the most recently written session. B reads
// it from its own disk, since it may not know yet that the write has been acknowledged.
//
// Entries are versioned. [Choose] makes every gateway ignore an entry that reaches the log after a newer one,
// so a gateway that was disconnected cannot overwrite a session with a stale one.
//
// # Gateway failure
//
// Writing every session every few seconds would wear out the flash. However, most clients are idle: they have
// acknowledged every record that the live tails have read (see package fanout). Once per positionsInterval, a
// process therefore writes the sessions of the non-idle clients individually, and then writes the positions
// of its live tails once on behalf of all idle clients.
//
// The table's leader publishes the wills of clients that do not reconnect within [ReconnectGrace]. A will stays
// in its entry until its record is on disk, so another crash may cause it to be published twice. It is discarded only
// if its client is back first; see will.go.
//
// # Unreachable site
//
// Before it resumes a session, a gateway asks the others whether its table is current. If it can't find out, Open returns
// [ErrUnavailable].
//
// While the table accepts no writes, Save blocks, and [Durable.Problem] names the affected sessions.
//
// # Space limits
//
// When the table is nearly full, the principal that uses the most space is evicted or throttled; see package
// quota. Eviction ends its sessions, starting with those whose clients have never reconnected. Throttling
// rejects its writes, so that a new session lasts only as long as its connection, and a session that has
// grown is kept only in its gateway's memory. [Durable.Problem] names the last affected client.
//
// # Time
//
// Many sites have no time service, so expiry and delays do not use the gateways' system clocks. They use a
// site clock that advances only while gateways are running; see the clock type.
package session
