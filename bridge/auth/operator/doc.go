// Package operator authenticates the operators of a site.
//
// The site key is stored on every gateway's disk, so anyone who steals a disk has it. It therefore only
// allows a gateway to take part in the site. An operator's [Key] is never stored on a gateway. Gateways list
// the public keys of their operators in the local config:
//
//	operators in [site] ─▶ PublicKeys ─┬─ Authenticator  admin requests on the site port
//	                                   └─ Open           table rows, such as users
//
// A client presents its public key in its certificate, and TLS signs the handshake with the matching private
// key. A gateway that impersonates another one therefore cannot relay the proof.
//
// A signed row is valid for one key in one table of one site. Its revision is the time of the change, so an
// old row cannot replace a newer one; see [PublicKeys.MayReplace].
//
// All signatures are Ed25519 with a context (RFC 8032), so a signature for one purpose is never valid for another.
package operator
