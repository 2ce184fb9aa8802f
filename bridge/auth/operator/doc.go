// Package operator authenticates the operators of a site.
//
// The site key lies on every card, so the thief of a card has it. It only lets a gateway take part in the site. An
// operator's [Key] lies on no card. Gateways have the public keys of their operators in the configuration:
//
//	operators in [site] ─▶ PublicKeys ─┬─ Authenticator  orders through the site port
//	                                   └─ Open           rows of tables, such as users
//
// The client of a connection has the public key in its certificate. TLS signs the handshake with it. So a gateway that poses
// as another one can't pass the proof on.
//
// A row is valid for one key of one table of one site. Its revision is the time of the change, so an old row does not replace
// a newer one: see [PublicKeys.Choose].
//
// All signatures are Ed25519 with a context (RFC 8032), so a signature for one purpose is never valid for another.
package operator
